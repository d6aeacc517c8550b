//! The stream to a remote member, which is reconnected whenever it ends.

use super::{attached::Attached, backoff::Backoff, driver::Inner};
use crate::core::MemberId;
use holdfast_link::Link;
use holdfast_types::{NodeId, ReplicaId};
use holdfast_wire::{Frame, FromReplica, Kinds, peer::Purpose};
use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    time::Duration,
};
use tokio::time::sleep;

/// The time that a stream gets to send its queued frames after the engine has stopped.
const FINISH_MAX: Duration = Duration::from_secs(2);

/// One remote member of an attached volume.
pub(super) struct Remote {
    pub(super) member: MemberId,
    node: NodeId,
    replica: ReplicaId,
    pub(super) link: RefCell<Option<Rc<Link>>>,
    /// The reason why the last stream or connection attempt failed.
    error: RefCell<Option<String>>,
    /// The member was removed from the volume, and its identifier may have been reused.
    parted: Cell<bool>,
}

impl Remote {
    pub(super) fn new(member: MemberId, node: NodeId, replica: ReplicaId) -> Self {
        let (link, error, parted) = (RefCell::default(), RefCell::default(), Cell::default());
        Self { member, node, replica, link, error, parted }
    }

    /// Closes the stream permanently. No further message from it reaches the engine.
    pub(super) fn part(&self) {
        self.parted.set(true);
        if let Some(link) = &*self.link.borrow() {
            link.kill("the replica no longer belongs to the volume".to_owned());
        }
    }

    pub(super) fn has_parted(&self) -> bool {
        self.parted.get()
    }

    pub(super) fn queued_bytes(&self) -> usize {
        self.link.borrow().as_ref().map_or(0, |link| link.queued_bytes())
    }

    pub(super) fn error(&self) -> Option<String> {
        self.error.borrow().clone()
    }
}

/// Keeps a stream to a member open until the engine has stopped, or has no such member any more.
pub(super) async fn keep(inner: Rc<Inner>, attached: Rc<Attached>, remote: Rc<Remote>) {
    let (seat, member) = (attached.seat(), remote.member);
    let purpose = Purpose::Stream { volume: attached.id(), replica: remote.replica };
    let mut backoff = Backoff::default();
    while !attached.is_stopped() && !remote.has_parted() {
        let connected = tokio::select! {
            connected = inner.connect(remote.node, purpose) => connected,
            () = attached.done_with(&remote) => return,
        };
        let why = match connected {
            Err(error) => error.to_string(),
            Ok(stream) => {
                let (pool, now_ms) = (inner.pool.clone(), inner.clock.now_ms());
                let outgoing = inner.outgoing.clone();
                let link = Link::new(stream, pool, Kinds::FROM_REPLICA, outgoing, now_ms);
                *remote.link.borrow_mut() = Some(link.clone());
                inner.core.borrow_mut().member_up(seat, member, now_ms);
                let take = |frame| {
                    let Frame::FromReplica(message) = frame else {
                        unreachable!("the link takes no other kinds");
                    };
                    if matches!(message, FromReplica::Promised(Ok(_))) {
                        backoff = Backoff::default();
                        remote.error.take();
                    }
                    inner.core.borrow_mut().member_says(seat, member, message)
                };
                let gone = async {
                    attached.stopped().await;
                    sleep(FINISH_MAX).await;
                };
                let why = tokio::select! {
                    why = link.run(take) => why,
                    () = gone => return,
                };
                remote.link.take();
                if attached.is_stopped() || remote.has_parted() {
                    return;
                }
                inner.core.borrow_mut().member_down(seat, member);
                tracing::warn!(
                    volume = %attached.id(), replica = %remote.replica, node = %remote.node, why,
                    "the stream to a replica ended"
                );
                why
            }
        };
        *remote.error.borrow_mut() = Some(why);
        tokio::select! {
            () = backoff.wait() => {}
            () = attached.done_with(&remote) => return,
        }
    }
}
