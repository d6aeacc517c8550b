//! The stream to a remote member, which is reconnected whenever it ends.

use super::{
    attached::VolumeRuntime,
    backoff::{has_waited, peer_backoff},
    driver::ShardState,
};
use crate::core::MemberId;
use holdfast_link::Link;
use holdfast_types::{NodeId, ReplicaId};
use holdfast_wire::{Frame, FromReplica, KindSet, peer::HelloPurpose};
use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    time::Duration,
};
use tokio::{
    task::spawn_local,
    time::{sleep, timeout},
};

/// The time that a replica gets to read the last frames after the engine has stopped. A detach
/// waits for that so that the next engine need not wait out the lease. The limit is therefore only
/// a quarter of the default lease, which is also all that a hung follower adds to a detach.
const FINISH_MAX: Duration = Duration::from_millis(250);
/// A replica's node can act on a deletion or a move this much earlier than the engine's node.
const REMOVAL_LAG_MAX: Duration = Duration::from_secs(3);

/// One remote member of an attached volume.
pub(super) struct RemoteMember {
    pub(super) member: MemberId,
    node: NodeId,
    replica: ReplicaId,
    pub(super) link: RefCell<Option<Rc<Link>>>,
    /// The reason why the last stream or connection attempt failed.
    error: RefCell<Option<String>>,
    /// The member was removed from the volume, and its identifier may have been reused.
    removed: Cell<bool>,
}

impl RemoteMember {
    pub(super) fn new(member: MemberId, node: NodeId, replica: ReplicaId) -> Self {
        let (link, error, removed) = (RefCell::default(), RefCell::default(), Cell::default());
        Self { member, node, replica, link, error, removed }
    }

    /// Closes the stream permanently. No further message from it reaches the engine.
    pub(super) fn close_permanently(&self) {
        self.removed.set(true);
        if let Some(link) = &*self.link.borrow() {
            link.kill("the replica no longer belongs to the volume".to_owned());
        }
    }

    pub(super) fn is_removed(&self) -> bool {
        self.removed.get()
    }

    pub(super) fn queued_bytes(&self) -> usize {
        self.link.borrow().as_ref().map_or(0, |link| link.queued_bytes())
    }

    pub(super) fn error(&self) -> Option<String> {
        self.error.borrow().clone()
    }
}

/// Warns that a stream has ended, unless the engine was about to stop or to drop the member.
async fn warn_if_needed(attached: Rc<VolumeRuntime>, remote: Rc<RemoteMember>, why: String) {
    if timeout(REMOVAL_LAG_MAX, attached.done_with(&remote)).await.is_err() {
        tracing::warn!(
            volume = %attached.id(), replica = %remote.replica, node = %remote.node, why,
            "the stream to a replica was interrupted"
        );
    }
}

/// Keeps a stream to a member open until the engine has stopped, or has no such member any more.
pub(super) async fn maintain_stream(
    inner: Rc<ShardState>,
    attached: Rc<VolumeRuntime>,
    remote: Rc<RemoteMember>,
) {
    let (attached_volume, member) = (attached.attached_volume(), remote.member);
    let purpose = HelloPurpose::Stream { stripe: attached.id(), replica: remote.replica };
    let mut backoff = peer_backoff();
    while !attached.is_stopped() && !remote.is_removed() {
        let connected = tokio::select! {
            connected = inner.connect(remote.node, purpose) => connected,
            () = attached.done_with(&remote) => return,
        };
        let why = match connected {
            Err(error) if has_waited(&error) => {
                *remote.error.borrow_mut() = Some(error.to_string());
                continue;
            }
            Err(error) => error.to_string(),
            Ok(stream) => {
                let (pool, now_ms) = (inner.pool.clone(), inner.clock.now_ms());
                let outgoing = inner.outgoing.clone();
                let link = Link::new(stream, pool, KindSet::FROM_REPLICA, outgoing);
                *remote.link.borrow_mut() = Some(link.clone());
                inner.core.borrow_mut().member_up(attached_volume, member, now_ms);
                let take = |frame| {
                    let Frame::FromReplica(message) = frame else {
                        unreachable!("the link filters frame kinds");
                    };
                    if matches!(message, FromReplica::Promised(Ok(_))) {
                        backoff.reset();
                        remote.error.take();
                    }
                    inner.core.borrow_mut().deliver_member_message(attached_volume, member, message)
                };
                let gone = async {
                    attached.stopped().await;
                    sleep(FINISH_MAX).await;
                };
                let run = async {
                    let why = link.run(take).await;
                    remote.link.take();
                    if attached.is_stopped() {
                        link.linger().await;
                    }
                    why
                };
                let _open = attached.open_streams.subscribe();
                let why = tokio::select! {
                    why = run => why,
                    () = gone => return,
                };
                if attached.is_stopped() || remote.is_removed() {
                    return;
                }
                inner.core.borrow_mut().member_down(attached_volume, member);
                tracing::info!(
                    volume = %attached.id(), replica = %remote.replica, node = %remote.node, why,
                    "the stream to a replica ended"
                );
                if !inner.has_announced_stop(remote.node) {
                    spawn_local(warn_if_needed(attached.clone(), remote.clone(), why.clone()));
                }
                why
            }
        };
        *remote.error.borrow_mut() = Some(why);
        tokio::select! {
            () = sleep(backoff.next_delay()) => {}
            () = attached.done_with(&remote) => return,
        }
    }
}
