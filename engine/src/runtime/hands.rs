//! Carries out what the shard's core wants, on disks and connections.

use super::{
    devices::Devices,
    driver::Inner,
    inbound::{self, Pull},
    sets,
    yielding::Yielding,
};
use crate::{
    core::{EngineCore, MemberId, StopReason},
    shard::{MemberSpec, Outlet, PlaceNo, SeatNo, Witness},
};
use holdfast_io::{DiskError, IoQueue};
use holdfast_replica::{ConnId, Event, PullId, ReadError, Tag};
use holdfast_types::{BlockNo, Generation, ReplicaId, VolumeId};
use holdfast_wire::{
    Frame, FromReplica, Record, ToReplica,
    catchup::{Answer, Question, Source},
};
use std::rc::Rc;
use tokio::task::spawn_local;

/// The runtime's implementation of `Outlet`. The core is borrowed for as long as this exists.
pub(super) struct Hands<'a> {
    pub(super) inner: &'a Rc<Inner>,
    pub(super) devices: &'a mut Devices,
}

impl Witness for Hands<'_> {}

impl Outlet for Hands<'_> {
    fn send_gathered(&mut self) {
        self.inner.outgoing.flush();
    }

    fn submit(&mut self, place: PlaceNo, queue: &mut IoQueue) {
        match self.devices.get_mut(place) {
            Some(device) => device.disk.submit(queue),
            None => unreachable!("each place has its device"),
        }
    }

    fn room(&mut self, place: PlaceNo) -> Option<u64> {
        self.devices.get_mut(place)?.disk.room()
    }

    fn send_to_member(
        &mut self,
        seat: SeatNo,
        member: MemberId,
        message: ToReplica,
    ) -> Option<Vec<Record>> {
        let frame = Frame::ToReplica(message);
        if let Some(attached) = self.inner.attached.borrow().get(&seat) {
            attached.send(member, &frame);
        }
        match frame {
            Frame::ToReplica(ToReplica::Append(append)) => Some(append.records),
            _ => None,
        }
    }

    fn cut(&mut self, seat: SeatNo, member: MemberId, why: String) {
        if let Some(attached) = self.inner.attached.borrow().get(&seat) {
            attached.cut(member, why);
        }
    }

    fn send_to_engine(&mut self, conn: ConnId, message: FromReplica) {
        self.inner.inbound.send(conn, &Frame::FromReplica(message));
    }

    fn answer(&mut self, conn: ConnId, answer: Answer) {
        self.inner.inbound.send(conn, &Frame::Answer(answer));
    }

    fn close(&mut self, conn: ConnId, reason: String) {
        self.inner.inbound.with_link(conn, |link| link.finish(reason));
    }

    fn recycle(&mut self, conn: ConnId, records: Vec<Record>) {
        self.inner.inbound.with_link(conn, |link| link.recycle(records));
    }

    fn connect(&mut self, pull: PullId, volume: VolumeId, source: Source) {
        let fetching = inbound::fetch(self.inner.clone(), pull, volume, source);
        let task = spawn_local(fetching).abort_handle();
        self.inner
            .inbound
            .pulls
            .borrow_mut()
            .insert(pull, Pull { yielding: Yielding::default(), link: None, task });
    }

    fn ask(&mut self, pull: PullId, question: Question) {
        let pulls = self.inner.inbound.pulls.borrow();
        let Some(Pull { link: Some(link), yielding, .. }) = pulls.get(&pull) else { return };
        let (pause, frame) = (yielding.before(&question), Frame::Question(question));
        if pause.is_zero() {
            return link.push(&frame);
        }
        let (link, agenda) = (link.clone(), self.inner.agenda.clone());
        spawn_local(async move {
            tokio::time::sleep(pause).await;
            link.push(&frame);
            agenda.wake();
        });
    }

    fn hang_up(&mut self, pull: PullId) {
        if let Some(pull) = self.inner.inbound.pulls.borrow_mut().remove(&pull) {
            pull.task.abort();
        }
    }

    fn propose_set(&mut self, seat: SeatNo, generation: Generation, members: Vec<ReplicaId>) {
        if let Some(attached) = self.inner.attached.borrow().get(&seat) {
            spawn_local(sets::ask(self.inner.clone(), attached.clone(), generation, members));
        }
    }

    fn dropped(&mut self, seat: SeatNo, member: MemberId) {
        let attached = self.inner.attached.borrow().get(&seat).cloned();
        if let Some(attached) = attached {
            attached.forget(member);
            // Another copy on the same node may have waited for that.
            let inner = self.inner.clone();
            spawn_local(async move { inner.follow_replicas(&attached) });
        }
    }

    fn mends(&mut self, seat: SeatNo, block: BlockNo) {
        if let Some(attached) = self.inner.attached.borrow().get(&seat) {
            tracing::warn!(volume = %attached.id(), block = block.get(), "a replica had a corrupt copy of a block; repairing it from another replica");
        }
    }

    fn forged(&mut self, volume: VolumeId, member: Option<MemberSpec>, block: BlockNo) {
        let block = block.get();
        match member {
            Some(MemberSpec { replica, node, .. }) => tracing::error!(
                %volume, block, %replica, %node,
                "a copy of an encrypted block matches its checksum but fails authentication \
                 (possible tampering); find out who can write to that node's disks"
            ),
            None => tracing::error!(
                %volume, block,
                "replicas hold different copies of an encrypted block, and the correct one cannot \
                 be determined; remove the replica that was tampered with, or overwrite the block"
            ),
        }
    }

    fn serving(&mut self, seat: SeatNo, engine: &EngineCore) {
        tracing::info!(
            volume = %engine.volume(),
            epoch = engine.epoch().get(),
            lsn = engine.commit_lsn().get(),
            "volume is served"
        );
        self.resized(seat);
        self.inner.announce();
    }

    fn resized(&mut self, seat: SeatNo) {
        if let Some(attached) = self.inner.attached.borrow().get(&seat) {
            attached.changed.notify_waiters();
        }
    }

    fn stopped(&mut self, seat: SeatNo, engine: &EngineCore, reason: StopReason) {
        let (volume, epoch) = (engine.volume(), engine.epoch().get());
        let lsn = engine.commit_lsn().get();
        if reason == StopReason::Detached {
            tracing::info!(%volume, epoch, lsn, "volume is detached");
        } else {
            tracing::error!(%volume, epoch, lsn, %reason, "volume is no longer served");
        }
        if let Some(attached) = self.inner.attached.borrow().get(&seat) {
            attached.stop(reason);
        }
        self.inner.announce();
    }

    fn called(&mut self, tag: Tag, answer: Event) {
        if let Some(call) = self.inner.calls.borrow_mut().remove(&tag) {
            // Whoever called may have stopped waiting.
            let _ = call.send(answer);
        }
    }

    fn disk_failed(&mut self, place: PlaceNo, error: &DiskError) {
        if let Some(device) = self.devices.get_mut(place) {
            tracing::error!(
                disk = %device.id,
                path = %device.label,
                %error,
                "the disk has failed and its replicas are out of service; fix the cause and restart the node, or add another disk"
            );
            self.inner.announce();
        }
    }

    fn read_failed(&mut self, place: PlaceNo, volume: VolumeId, error: &ReadError) {
        if let Some(device) = self.devices.get_mut(place) {
            tracing::error!(disk = %device.id, path = %device.label, %volume, %error, "read failed");
        }
    }
}
