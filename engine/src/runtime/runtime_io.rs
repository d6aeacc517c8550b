//! Executes the shard core's I/O on real disks and connections.

use super::{
    devices::DiskBackends,
    driver::ShardState,
    inbound::{self, SourceConnection},
    sets,
};
use crate::{
    core::{EngineCore, MemberId, SnapshotError, SnapshotPoint, StopReason},
    shard::{AttachedVolumeNo, DiskIndex, MemberSpec, ShardIo, ShardObserver},
};
use holdfast_io::{DiskError, IoQueue};
use holdfast_replica::{ConnId, Event, PullId, ReadError, Tag};
use holdfast_types::{BlockNo, Generation, ReplicaId, StripeId};
use holdfast_wire::{
    Frame, FromReplica, Record, ToReplica,
    catchup::{CatchUpRequest, CatchUpResponse, CatchUpSource},
};
use std::rc::Rc;
use tokio::task::spawn_local;

/// The runtime's implementation of `ShardIo`. The core is borrowed for as long as this exists.
pub(super) struct RuntimeIo<'a> {
    pub(super) inner: &'a Rc<ShardState>,
    pub(super) devices: &'a mut DiskBackends,
}

impl ShardObserver for RuntimeIo<'_> {}

impl ShardIo for RuntimeIo<'_> {
    fn flush_streams(&mut self) {
        self.inner.outgoing.flush();
    }

    fn submit(&mut self, disk_index: DiskIndex, queue: &mut IoQueue) {
        match self.devices.get_mut(disk_index) {
            Some(device) => device.disk.submit(queue),
            None => unreachable!("every disk index has a device"),
        }
    }

    fn in_flight(&mut self, disk_index: DiskIndex) -> usize {
        self.devices.get_mut(disk_index).map_or(0, |device| device.disk.in_flight())
    }

    fn free_space(&mut self, disk_index: DiskIndex) -> Option<u64> {
        self.devices.get_mut(disk_index)?.disk.free_space()
    }

    fn send_to_member(
        &mut self,
        attached_volume: AttachedVolumeNo,
        member: MemberId,
        message: ToReplica,
    ) -> Option<Vec<Record>> {
        let frame = Frame::ToReplica(message);
        if let Some(attached) = self.inner.attached.borrow().get(&attached_volume) {
            attached.send(member, &frame);
        }
        match frame {
            Frame::ToReplica(ToReplica::Append(append)) => Some(append.records),
            _ => None,
        }
    }

    fn close_member_stream(
        &mut self,
        attached_volume: AttachedVolumeNo,
        member: MemberId,
        why: String,
    ) {
        if let Some(attached) = self.inner.attached.borrow().get(&attached_volume) {
            attached.close_stream(member, why);
        }
    }

    fn send_to_engine(&mut self, conn: ConnId, message: FromReplica) {
        self.inner.inbound.send(conn, &Frame::FromReplica(message));
    }

    fn send_catch_up_answer(&mut self, conn: ConnId, answer: CatchUpResponse) {
        self.inner.inbound.send(conn, &Frame::Answer(answer));
    }

    fn close(&mut self, conn: ConnId, reason: String) {
        self.inner.inbound.with_link(conn, |link| {
            // The server has released the charge for this connection's replies.
            link.drop_backlog();
            link.finish(reason);
        });
    }

    fn recycle(&mut self, conn: ConnId, records: Vec<Record>) {
        self.inner.inbound.with_link(conn, |link| link.recycle(records));
    }

    fn connect(&mut self, pull: PullId, stripe: StripeId, source: CatchUpSource) {
        let fetching = inbound::fetch(self.inner.clone(), pull, stripe, source);
        let task = spawn_local(fetching).abort_handle();
        self.inner.inbound.pulls.borrow_mut().insert(pull, SourceConnection { link: None, task });
    }

    fn send_to_source(&mut self, pull: PullId, question: CatchUpRequest) {
        let pulls = self.inner.inbound.pulls.borrow();
        if let Some(SourceConnection { link: Some(link), .. }) = pulls.get(&pull) {
            link.push(&Frame::Question(question));
        }
    }

    fn disconnect_source(&mut self, pull: PullId) {
        if let Some(pull) = self.inner.inbound.pulls.borrow_mut().remove(&pull) {
            pull.task.abort();
        }
    }

    fn propose_set(
        &mut self,
        attached_volume: AttachedVolumeNo,
        generation: Generation,
        members: Vec<ReplicaId>,
    ) {
        if let Some(attached) = self.inner.attached.borrow().get(&attached_volume) {
            spawn_local(sets::ask(self.inner.clone(), attached.clone(), generation, members));
        }
    }

    fn dropped(&mut self, attached_volume: AttachedVolumeNo, member: MemberId) {
        let attached = self.inner.attached.borrow().get(&attached_volume).cloned();
        if let Some(attached) = attached {
            attached.forget(member);
            // A new replica on the same node may have been waiting for this member's removal.
            let inner = self.inner.clone();
            spawn_local(async move { inner.follow_replicas(&attached) });
        }
    }

    fn repairing(&mut self, attached_volume: AttachedVolumeNo, block: BlockNo) {
        if let Some(attached) = self.inner.attached.borrow().get(&attached_volume) {
            tracing::warn!(volume = %attached.id(), block = block.get(), "a replica had a corrupt copy of a block; repairing it from another replica");
        }
    }

    fn forged(&mut self, stripe: StripeId, member: Option<MemberSpec>, block: BlockNo) {
        let block = block.get();
        match member {
            Some(MemberSpec { replica, node, .. }) => tracing::error!(
                volume = %stripe, block, %replica, %node,
                "a copy of an encrypted block matches its checksum but fails authentication \
                 (possible tampering); find out who can write to that node's disks"
            ),
            None => tracing::error!(
                volume = %stripe, block,
                "replicas hold different copies of an encrypted block, and the correct one cannot \
                 be determined; remove the replica that was tampered with, or overwrite the block"
            ),
        }
    }

    fn serving(&mut self, attached_volume: AttachedVolumeNo, engine: &EngineCore) {
        tracing::info!(
            volume = %engine.stripe(),
            epoch = engine.epoch().get(),
            lsn = engine.commit_lsn().get(),
            "volume is served"
        );
        self.resized(attached_volume);
        self.inner.announce();
    }

    fn resized(&mut self, attached_volume: AttachedVolumeNo) {
        if let Some(attached) = self.inner.attached.borrow().get(&attached_volume) {
            attached.changed.notify_waiters();
        }
    }

    fn stopped(
        &mut self,
        attached_volume: AttachedVolumeNo,
        engine: &EngineCore,
        reason: StopReason,
    ) {
        let (stripe, epoch) = (engine.stripe(), engine.epoch().get());
        let lsn = engine.commit_lsn().get();
        if reason == StopReason::Detached {
            tracing::info!(volume = %stripe, epoch, lsn, "volume is detached");
        } else {
            tracing::error!(volume = %stripe, epoch, lsn, %reason, "volume is no longer served");
        }
        if let Some(attached) = self.inner.attached.borrow().get(&attached_volume) {
            attached.stop(reason);
        }
        self.inner.announce();
    }

    fn call_completed(&mut self, tag: Tag, answer: Event) {
        if let Some(call) = self.inner.calls.borrow_mut().remove(&tag) {
            // The caller may have stopped waiting.
            let _ = call.send(answer);
        }
    }

    fn snapshot_done(&mut self, tag: Tag, result: Result<SnapshotPoint, SnapshotError>) {
        if let Some(call) = self.inner.snapshot_calls.borrow_mut().remove(&tag) {
            // The caller may have stopped waiting.
            let _ = call.send(result);
        }
    }

    fn disk_failed(&mut self, disk_index: DiskIndex, error: &DiskError) {
        if let Some(device) = self.devices.get_mut(disk_index) {
            tracing::error!(
                disk = %device.id,
                path = %device.label,
                %error,
                "the disk has failed and its replicas are out of service; fix the cause and restart the node, or add another disk"
            );
            self.inner.announce();
        }
    }

    fn read_failed(&mut self, disk_index: DiskIndex, stripe: StripeId, error: &ReadError) {
        if let Some(device) = self.devices.get_mut(disk_index) {
            tracing::error!(disk = %device.id, path = %device.label, volume = %stripe, %error, "read failed");
        }
    }
}
