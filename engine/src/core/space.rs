//! Reserves space for a write when the members' credits do not cover it.
//!
//! Credits are a conservative estimate, so the engine asks the members that are short to check the
//! exact need and reserve it. The write proceeds once a commit quorum has space, and fails with
//! `NoSpace` if no quorum can have it, not even with the voters that are about to return.

use super::ops::{
    InFlightKind, InFlightOp, OpId, OpPart, SpaceReservation, Write, WriteBody, WriteStage,
};
use super::{
    CommandBuffer, EngineCommand, LinkState, Log, MemberId, MemberSet, Members, OpTag, ReplicaSet,
    Requests, Responder, Time, split,
};
use holdfast_block::BlockError;
use holdfast_types::{BLOCK_BYTES, BlockRange, Lsn};
use holdfast_wire::Credits;
use std::time::Duration;

/// The maximum number of blocks in one reservation, equal to the largest client write.
pub const RESERVE_BLOCKS_MAX: u64 = (32 << 20) / BLOCK_BYTES as u64;

/// A reservation request to send to members.
#[must_use]
pub(super) struct ReserveRequest {
    tag: OpTag,
    range: BlockRange,
    members: MemberSet,
}

impl ReserveRequest {
    /// Builds the request for the members that lack slots for the `next` record, and marks the
    /// write as waiting for them.
    pub(super) fn of(
        id: OpId,
        write: &mut Write,
        next: BlockRange,
        short: MemberSet,
        granted: MemberSet,
    ) -> Self {
        let before = std::mem::take(&mut write.reserve);
        // If some members have granted the previous request, its range still covers this record.
        let same = !granted.is_empty();
        let until = match &write.body {
            _ if same => before.until,
            // The slots between those of the edges are discarded and need no space.
            WriteBody::Zero { keep_allocated: false, .. } => next.end(),
            _ => split::within(write.next, write.end(), RESERVE_BLOCKS_MAX),
        };
        let range = BlockRange::new(write.next, until.get() - write.next.get());
        let tag = id.tag(OpPart::Whole);
        write.stage = WriteStage::Reserving;
        let open = before.asked.union(before.owing);
        let (asked, owing) = match same {
            true => (short.union(before.asked), before.owing),
            false => (short, open),
        };
        let denied = MemberSet::EMPTY;
        write.reserve = SpaceReservation { asked, owing, granted, denied, until };
        Self { tag, range, members: short.without(open) }
    }

    /// Sends the request. `spent` is the total cost of the records sequenced so far. Each member
    /// asked is treated as having no free slots until it reports credits again.
    pub(super) fn ask(self, spent: Credits, members: &mut Members, out: &mut CommandBuffer) {
        for id in self.members.iter() {
            if let Some(member) = members.get_mut(id) {
                member.limit.slots = spent.slots;
                member.reserving += 1;
            }
            out.push(EngineCommand::Reserve { member: id, tag: self.tag, range: self.range });
        }
    }
}

impl Members {
    /// Records that a member has answered a [`ReserveRequest`].
    pub(super) fn reserved(&mut self, id: MemberId) {
        if let Some(member) = self.get_mut(id) {
            member.reserving = member.reserving.saturating_sub(1);
        }
    }

    /// Returns whether the members that have not `denied` space form a quorum only together with
    /// some that have just left. File systems treat `NoSpace` as final, so a write outwaits a reconnect.
    #[cold]
    pub(super) fn may_bring_space(&self, denied: MemberSet, set: &ReplicaSet, time: &Time) -> bool {
        let is_recent = |since| {
            time.now.is_some_and(|now| now.saturating_duration_since(since) < set.shrink_after())
        };
        let returning = self.which(|member| {
            member.absent_since.is_some_and(is_recent)
                && !member.is(LinkState::Lost)
                && !member.is_full_for(Duration::ZERO)
        });
        let willing = self.streaming().without(denied);
        !set.acknowledges(willing) && set.acknowledges(willing.union(returning.without(denied)))
    }
}

/// Decides from the members' replies whether a write proceeds or fails.
pub(super) struct SpaceReserver<'a> {
    pub(super) time: &'a Time,
    pub(super) log: &'a Log,
    pub(super) members: &'a Members,
    pub(super) set: &'a ReplicaSet,
    pub(super) requests: &'a mut Requests,
    pub(super) out: &'a mut CommandBuffer,
}

impl SpaceReserver<'_> {
    /// Handles a member's reply. Returns a further request if one was waiting for this reply.
    #[must_use]
    pub(super) fn reserved(
        &mut self,
        member: MemberId,
        tag: OpTag,
        granted: bool,
    ) -> Option<ReserveRequest> {
        let id = tag.id();
        let write = self.requests.ops.write_mut(id)?;
        if write.reserve.owing.contains(member) {
            write.reserve.owing.remove(member);
            if !write.reserve.asked.contains(member) {
                return None;
            }
            if write.stage == WriteStage::Reserving {
                let (start, until) = (write.next, write.reserve.until);
                let range = BlockRange::new(start, until.get() - start.get());
                return Some(ReserveRequest {
                    tag,
                    range,
                    members: MemberSet::from_iter([member]),
                });
            }
            write.reserve.asked.remove(member);
            return None;
        }
        if !write.reserve.asked.contains(member) {
            return None;
        }
        write.reserve.asked.remove(member);
        if granted {
            write.reserve.granted.insert(member);
        } else {
            write.reserve.denied.insert(member);
        }
        self.settle_reserve(id);
        None
    }

    /// Cancels the pending and granted reservations of a member that has become unavailable.
    pub(super) fn cancel_reservations_of(&mut self, member: MemberId) {
        let waiting = |op: &InFlightOp| match &op.kind {
            InFlightKind::Write(write) => {
                let SpaceReservation { asked, owing, granted, .. } = &write.reserve;
                asked.union(*owing).union(*granted).contains(member)
            }
            _ => false,
        };
        let ids: Vec<OpId> =
            self.requests.ops.iter().filter(|(_, op)| waiting(op)).map(|(id, _)| id).collect();
        for id in ids {
            if let Some(write) = self.requests.ops.write_mut(id) {
                write.reserve.asked.remove(member);
                write.reserve.owing.remove(member);
                write.reserve.granted.remove(member);
            }
            self.settle_reserve(id);
        }
    }

    fn settle_reserve(&mut self, id: OpId) {
        let streaming = self.members.streaming();
        let Some(write) = self.requests.ops.write_mut(id) else { return };
        if write.stage != WriteStage::Reserving {
            return;
        }
        let reserve = &write.reserve;
        if self.set.acknowledges(streaming.without(reserve.asked).without(reserve.denied)) {
            write.stage = WriteStage::Ready;
            self.requests.queues.ready.push_back(id);
        } else if !reserve.denied.is_empty()
            && !self.set.acknowledges(streaming.without(reserve.denied))
            && !self.members.may_bring_space(reserve.denied, self.set, self.time)
        {
            let untouched = write.last == Lsn::ZERO;
            self.requests.unreserve(id, self.out);
            if untouched {
                self.responder().finish(id, Err(BlockError::NoSpace));
            } else {
                self.responder().cut_short(id, BlockError::NoSpace);
            }
        } else if reserve.asked.is_empty() {
            // Members are unavailable. Wait for a quorum like any other write.
            write.stage = WriteStage::Ready;
            self.requests.queues.ready.push_back(id);
        }
    }

    fn responder(&mut self) -> Responder<'_> {
        let Self { time, log, requests, out, .. } = self;
        Responder { time, log, requests, out }
    }
}
