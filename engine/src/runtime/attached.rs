//! The runtime's view of an attached volume.

use super::{IoTotals, MemberStatus, VolumeStatus, remote::RemoteMember};
use crate::{
    core::{EngineCore, MemberId, StopReason},
    shard::{AttachedVolumeNo, ReplicaList, RequestQueue, ShardCore},
};
use holdfast_link::Link;
use holdfast_types::{Epoch, StripeId};
use holdfast_wire::{Frame, ToReplica};
use std::{
    cell::{Cell, RefCell},
    rc::Rc,
};
use tokio::sync::{Notify, watch};

/// The streams to a volume's remote members, and the state changes that tasks wait for.
pub(super) struct VolumeRuntime {
    pub(super) request_queue: Rc<RequestQueue>,
    pub(super) epoch: Epoch,
    /// Members on other nodes or shards.
    remotes: RefCell<Vec<Rc<RemoteMember>>>,
    /// The latest replica list seen in the catalogue.
    pub(super) replicas: RefCell<Option<ReplicaList>>,
    stopped: RefCell<Option<StopReason>>,
    /// Notified when the volume starts serving, is resized, drops a member or stops.
    pub(super) changed: Notify,
    /// Each open stream holds a receiver.
    pub(super) open_streams: watch::Sender<()>,
    /// The engine's totals at the last [`super::Shard::take_volume_loads`].
    pub(super) sampled: Cell<IoTotals>,
}

impl VolumeRuntime {
    pub(super) fn new(request_queue: Rc<RequestQueue>, epoch: Epoch) -> Self {
        let (remotes, replicas, stopped) =
            (RefCell::default(), RefCell::default(), RefCell::default());
        Self {
            request_queue,
            epoch,
            remotes,
            replicas,
            stopped,
            changed: Notify::new(),
            open_streams: watch::Sender::new(()),
            sampled: Cell::default(),
        }
    }

    pub(super) fn id(&self) -> StripeId {
        self.request_queue.stripe()
    }

    pub(super) fn attached_volume(&self) -> AttachedVolumeNo {
        self.request_queue.attached_volume()
    }

    fn remote(&self, member: MemberId) -> Option<Rc<RemoteMember>> {
        self.remotes.borrow().iter().find(|remote| remote.member == member).cloned()
    }

    /// Adds a remote member.
    pub(super) fn add(&self, remote: Rc<RemoteMember>) {
        self.remotes.borrow_mut().push(remote);
    }

    /// Removes a member that no longer belongs to the volume.
    pub(super) fn forget(&self, member: MemberId) {
        if let Some(remote) = self.remote(member) {
            remote.close_permanently();
            self.remotes.borrow_mut().retain(|remote| remote.member != member);
            self.changed.notify_waiters();
        }
    }

    /// Queues a frame, which is sent with the turn's other output.
    pub(super) fn send(&self, member: MemberId, frame: &Frame) {
        self.with_link(member, |link| {
            // The window is charged for queued appends only while their stream session lasts.
            if matches!(frame, Frame::ToReplica(ToReplica::Fence(..))) {
                link.drop_backlog();
            }
            link.push(frame);
        });
    }

    /// Ends the stream to a member.
    pub(super) fn close_stream(&self, member: MemberId, why: String) {
        self.with_link(member, |link| link.kill(why));
    }

    fn with_link(&self, member: MemberId, what: impl FnOnce(&Rc<Link>)) {
        if let Some(remote) = self.remote(member)
            && let Some(link) = &*remote.link.borrow()
        {
            what(link);
        }
    }

    /// Records that the engine has stopped. Each stream closes once its queue has been sent.
    pub(super) fn stop(&self, reason: StopReason) {
        *self.stopped.borrow_mut() = Some(reason);
        for remote in &*self.remotes.borrow() {
            if let Some(link) = &*remote.link.borrow() {
                link.finish("the engine stopped".to_owned());
            }
        }
        self.changed.notify_waiters();
    }

    pub(super) fn stop_reason(&self) -> Option<StopReason> {
        self.stopped.borrow().clone()
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.stopped.borrow().is_some()
    }

    /// Returns when the engine has stopped.
    pub(super) async fn stopped(&self) {
        while !self.is_stopped() {
            self.changed.notified().await;
        }
    }

    /// Resolves when the engine has stopped or has dropped this member.
    pub(super) async fn done_with(&self, remote: &RemoteMember) {
        while !self.is_stopped() && !remote.is_removed() {
            self.changed.notified().await;
        }
    }

    pub(super) fn status(
        &self,
        shard: usize,
        core: &mut ShardCore,
        now_ms: u64,
    ) -> Option<VolumeStatus> {
        core.update_leases(self.attached_volume());
        let engine = core.engine(self.attached_volume())?;
        Some(VolumeStatus {
            volume: self.id(),
            shard,
            state: engine.state(),
            stopped: self.stop_reason(),
            epoch: self.epoch,
            commit_lsn: engine.commit_lsn(),
            last_lsn: engine.last_lsn(),
            in_flight: engine.in_flight() + self.request_queue.waiting(),
            sessions: self.request_queue.sessions(),
            generation: engine.generation(),
            blocks: self.request_queue.blocks(),
            // A new client must be admitted, or its request would never come.
            has_lease: engine.has_lease(now_ms) || engine.resumes_on_demand(),
            has_quorum: engine.has_quorum() || engine.resumes_on_demand(),
            members: self.members(core, engine, now_ms),
            counters: engine.counters(),
            latencies: *engine.latencies(),
        })
    }

    fn members(&self, core: &ShardCore, engine: &EngineCore, now_ms: u64) -> Vec<MemberStatus> {
        let member = |view: crate::core::MemberView| {
            let spec = core.member(self.attached_volume(), view.member)?;
            let remote = self.remote(view.member);
            let refused = view.refused.map(|refusal| refusal.to_string());
            Some(MemberStatus {
                replica: spec.replica,
                node: spec.node,
                disk: spec.disk,
                voter: view.voter,
                state: (&view).into(),
                matched: view.matched,
                lag: view.lag,
                lease_ms: remote.as_ref().map(|_| view.lease_until_ms.saturating_sub(now_ms)),
                queued_bytes: remote.as_ref().map_or(0, |remote| remote.queued_bytes()),
                error: refused.or_else(|| remote.and_then(|remote| remote.error())),
            })
        };
        engine.status().filter_map(member).collect()
    }
}
