//! The state of all unfinished requests of a volume.

use super::ops::{OpId, OpPart, OpTable, WriteBody, WriteStage};
use super::{
    Barrier, CommandBuffer, EngineCommand, conflict::Conflicts, hedge::Hedges,
    io_timeout::TimeoutTimer, repair::RepairQueue,
};
use super::{Members, qos::Throttle, queues::Queues, sessions::SessionQueues, stats::VolumeStats};
use holdfast_types::BlockRange;
use smallvec::SmallVec;
use std::time::Instant;

#[derive(Debug, Default)]
pub(super) struct Requests {
    pub(super) sessions: SessionQueues,
    pub(super) throttle: Throttle,
    pub(super) ops: OpTable,
    pub(super) conflicts: Conflicts,
    pub(super) queues: Queues,
    pub(super) hedges: Hedges,
    pub(super) repairs: RepairQueue,
    pub(super) timeout_timer: TimeoutTimer,
    pub(super) stats: VolumeStats,
    pub(super) barrier: Barrier,
}

impl Requests {
    /// Returns the number of requests that are started or queued.
    pub(super) fn in_flight(&self) -> usize {
        self.ops.len() + self.sessions.waiting()
    }

    /// Accounts for the time since the last turn, and reports the load when that is due. An idle
    /// engine reports nothing.
    pub(super) fn measure_load(
        &mut self,
        now: Instant,
        members: &Members,
        out: &mut CommandBuffer,
    ) {
        if self.throttle.tick(now, self.sessions.waiting(), &mut self.stats) && self.in_flight() > 0
        {
            let overflow = &self.hedges.overflow;
            self.throttle.report(
                members,
                (overflow.readers(members), overflow.is_measuring()),
                now,
                out,
            );
        }
    }

    /// Returns whether a client waits for a reply. Repairs and timed-out writes do not count.
    pub(super) fn has_client_requests(&self) -> bool {
        self.sessions.waiting() > 0 || self.ops.iter().any(|(_, op)| !op.answered)
    }

    /// Returns the position in the ready queue of the next write from `from` on that may be sequenced.
    pub(super) fn next_ready(&self, from: usize) -> Option<usize> {
        (from..self.queues.ready.len()).find(|at| !self.is_held_back(self.queues.ready[*at]))
    }

    /// Returns whether a snapshot or a pause keeps a write from being sequenced.
    pub(super) fn is_held_back(&self, id: OpId) -> bool {
        self.barrier.holds_writes && self.ops.write(id).is_some_and(|write| !write.is_under_way())
    }

    pub(super) fn are_drained(&self) -> bool {
        self.ops.is_empty() && self.sessions.backlog_is_empty()
    }

    /// Returns whether no request is queued inside the engine, so that all in flight wait for
    /// members.
    pub(super) fn nothing_queued(&self) -> bool {
        self.queues.are_empty() && !self.has_unsequenced()
    }

    /// Returns whether a write may become ready, or is ready, without a new request or reservation.
    pub(super) fn has_unsequenced(&self) -> bool {
        !(self.queues.ready.is_empty()
            && self.conflicts.is_empty()
            && self.sessions.backlog_is_empty()
            && self.repairs.is_empty())
    }

    /// Freezes a write whose data is complete, and queues it for sequencing.
    pub(super) fn make_ready(&mut self, id: OpId) {
        let Some(write) = self.ops.write_mut(id) else { return };
        if let WriteBody::Filling(pieces) = &mut write.body {
            let mut frozen = SmallVec::with_capacity(pieces.len());
            std::mem::take(pieces).into_iter().for_each(|piece| frozen.push(piece.freeze()));
            write.body = WriteBody::Data(frozen);
        }
        write.stage = WriteStage::Ready;
        self.queues.ready.push_back(id);
    }

    /// Releases the space reserved for the write's unsequenced blocks.
    pub(super) fn unreserve(&mut self, id: OpId, out: &mut CommandBuffer) {
        let Some(write) = self.ops.write_mut(id) else { return };
        let reserve = std::mem::take(&mut write.reserve);
        if reserve.until > write.next {
            let range = BlockRange::new(write.next, reserve.until.get() - write.next.get());
            for member in reserve.asked.union(reserve.granted).iter() {
                let tag = id.tag(OpPart::Whole);
                out.push(EngineCommand::Unreserve { member, tag, range });
            }
        }
    }
}
