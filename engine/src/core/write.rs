//! Sequencing: splits a write whose data is complete into log records and assigns their LSNs.
//!
//! A record needs capacity in the engine's window, and both WAL space and free slots on a commit
//! quorum of at least the volume's minimum. These are checked first, so that once a record has an
//! LSN, only the failure of a member can prevent its acknowledgement.

use super::ops::{OpId, Write, WriteBody, WriteStage};
use super::{
    CommandBuffer, EncryptionState, Lifecycle, LinkState, Log, MemberSet, Members, ReplicaSet,
    Requests, VolumeSettings,
};
use super::{Time, space::ReserveRequest, split};
use holdfast_io::{Buf, BufPool};
use holdfast_types::{BLOCK_BYTES, BlockRange, block_crc};
use holdfast_wire::{BlockCrcs, Credits, RecordOp};

/// A long write yields to the next write whenever it reaches a multiple of this block number, so
/// that zeroing a whole volume does not block other writes.
const YIELD_BLOCKS: u64 = (4 << 20) / BLOCK_BYTES as u64;

/// The outcome of an attempt to sequence a write.
enum SequenceOutcome {
    /// Every record of the write has an LSN.
    Done,
    /// The write used up its share, or yields to a snapshot, and moves to the back of the queue.
    Yielded,
    /// The write waits for earlier discards to commit, or for a member with space to return. It
    /// lets the writes behind it pass.
    Deferred,
    /// The write must wait, and blocks the writes behind it.
    Stalled,
    /// The write needs members to reserve space for it.
    NeedsReservation(ReserveRequest),
    /// The write has already ended.
    Gone,
}

/// A write's next record, and where its data comes from.
pub(super) struct NextRecord {
    range: BlockRange,
    data: RecordSource,
}

#[derive(Clone, Copy)]
enum RecordSource {
    Payload,
    /// Zeroes within one slot, with a partially zeroed block at one end or at both.
    Edges,
    Zeroes,
    None,
}

impl NextRecord {
    pub(super) fn next(write: &Write, discard_slots: u64) -> Self {
        let (next, end) = (write.next, write.end());
        match &write.body {
            WriteBody::Filling(_) => {
                unreachable!("the payload is frozen before the write is sequenced")
            }
            WriteBody::Data(_) => {
                Self { range: split::write(next, end), data: RecordSource::Payload }
            }
            WriteBody::Discard => {
                Self { range: split::discard(next, end, discard_slots), data: RecordSource::None }
            }
            WriteBody::Zero { head, tail, keep_allocated } => {
                let slot = split::zeroed_slot(next, end);
                let has_edge = head.is_some() && next == write.range.start
                    || tail.is_some() && slot.end() == end;
                let end = if tail.is_some() { split::last_zeroed_slot(end) } else { end };
                match (has_edge, keep_allocated) {
                    (true, _) => Self { range: slot, data: RecordSource::Edges },
                    (false, true) => {
                        Self { range: split::write(next, end), data: RecordSource::Zeroes }
                    }
                    (false, false) => Self {
                        range: split::discard(next, end, discard_slots),
                        data: RecordSource::None,
                    },
                }
            }
        }
    }

    /// Returns the space credits that the record consumes on a replica.
    pub(super) fn cost(&self) -> Credits {
        match self.data {
            RecordSource::None => Credits::of_discard(self.range),
            RecordSource::Payload | RecordSource::Edges | RecordSource::Zeroes => {
                Credits::of_write(self.range)
            }
        }
    }

    fn payload(&self, write: &Write, pool: &BufPool) -> Option<Buf> {
        match (self.data, &write.body) {
            (RecordSource::Payload, WriteBody::Data(pieces)) => {
                let (piece, at) = split::locate_block(write.range.start, self.range.start);
                let bytes = self.range.bytes() as usize;
                let piece = &pieces[piece];
                Some(if at == 0 && bytes == piece.len() {
                    piece.clone()
                } else {
                    piece.slice(at..at + bytes)
                })
            }
            (RecordSource::Edges, WriteBody::Zero { head, tail, .. }) => {
                let bytes = self.range.bytes() as usize;
                let mut data = pool.alloc(bytes);
                data.fill(0);
                if let Some(head) = head.as_ref().filter(|_| self.range.start == write.range.start)
                {
                    data[..BLOCK_BYTES].copy_from_slice(head);
                }
                if let Some(tail) = tail.as_ref().filter(|_| self.range.end() == write.end()) {
                    data[bytes - BLOCK_BYTES..].copy_from_slice(tail);
                }
                Some(data.freeze())
            }
            (RecordSource::Zeroes, _) => Some(Buf::zeroes(self.range.bytes() as usize)),
            _ => None,
        }
    }
}

/// Assigns LSNs to writes and resizes.
pub(super) struct Sequencer<'a> {
    pub(super) volume: &'a VolumeSettings,
    pub(super) state: &'a Lifecycle,
    pub(super) time: &'a Time,
    pub(super) set: &'a ReplicaSet,
    pub(super) log: &'a mut Log,
    pub(super) members: &'a mut Members,
    pub(super) encryption: &'a mut EncryptionState,
    pub(super) requests: &'a mut Requests,
    pub(super) out: &'a mut CommandBuffer,
}

impl Sequencer<'_> {
    /// Sequences ready writes as far as the window and free space allow.
    ///
    /// It returns early with a `ReserveRequest` if members must be asked to reserve space. The next
    /// call continues with the following write.
    #[must_use]
    pub(super) fn sequence(&mut self) -> Option<ReserveRequest> {
        if !self.state.serves() {
            return None;
        }
        // Deferred writes keep their places at the front of the queue, so that none starves.
        let mut from = 0;
        while let Some(at) = self.requests.next_ready(from) {
            let id = self.requests.queues.ready[at];
            let progress = self.sequence_one(id);
            if let SequenceOutcome::Stalled = progress {
                return None;
            }
            if let SequenceOutcome::Deferred = progress {
                from = at + 1;
                continue;
            }
            self.requests.queues.ready.remove(at);
            match progress {
                SequenceOutcome::Yielded => self.requests.queues.ready.push_back(id),
                SequenceOutcome::NeedsReservation(request) => return Some(request),
                SequenceOutcome::Done
                | SequenceOutcome::Deferred
                | SequenceOutcome::Stalled
                | SequenceOutcome::Gone => {}
            }
        }
        None
    }

    /// Appends a resize record if the volume is to grow and a quorum is streaming.
    pub(super) fn sequence_size(&mut self) {
        if self.state.serves()
            && self.log.size().needs_resize()
            && self.log.has_capacity_for(0)
            && self.set.quorums().commits(self.members.streaming())
        {
            self.log.append_size(self.volume.epoch);
        }
    }

    fn sequence_one(&mut self, id: OpId) -> SequenceOutcome {
        loop {
            let Some(write) = self.requests.ops.write(id) else { return SequenceOutcome::Gone };
            if write.next == write.end() {
                self.sequenced(id);
                return SequenceOutcome::Done;
            }
            if self.requests.is_held_back(id) {
                return SequenceOutcome::Yielded;
            }
            let record = NextRecord::next(write, self.encryption.discard_slots());
            if matches!(record.data, RecordSource::None) && !self.log.has_capacity_for_discard() {
                return SequenceOutcome::Deferred;
            }
            let cost = record.cost();
            if !self.log.has_capacity_for(cost.wal_bytes) {
                return SequenceOutcome::Stalled;
            }
            let spent = self.log.window().spent();
            let [streaming, wal_space, space, settled] = self.members.which_each(|m| {
                let left = m.limit.less(spent);
                [
                    m.is(LinkState::Streaming),
                    left.wal_bytes >= cost.wal_bytes,
                    left.slots >= cost.slots,
                    m.unreserved <= m.matched,
                ]
            });
            let (granted, denied) = match record.range.end() <= write.reserve.until {
                true => (write.reserve.granted, write.reserve.denied),
                false => (MemberSet::EMPTY, MemberSet::EMPTY),
            };
            let space = space.union(granted);
            if !self.set.acknowledges(streaming.and(wal_space).and(space)) {
                if !self.set.acknowledges(streaming.and(wal_space)) {
                    return SequenceOutcome::Stalled;
                }
                let short = streaming.and(self.set.quorums().voters()).without(space);
                if short.without(denied).is_empty() && self.set.acknowledges(streaming.and(space)) {
                    // A quorum has free slots, but some of its members lack WAL space, which frees
                    // up without intervention. Asking the members that denied slots again would not
                    // help.
                    return SequenceOutcome::Stalled;
                }
                if self.members.may_bring_space(denied, self.set, self.time) {
                    return SequenceOutcome::Deferred;
                }
                let Some(write) = self.requests.ops.write_mut(id) else {
                    return SequenceOutcome::Gone;
                };
                return SequenceOutcome::NeedsReservation(ReserveRequest::of(
                    id,
                    write,
                    record.range,
                    short,
                    granted,
                ));
            }
            // A member may still refuse an earlier record for which it promised no slots, and then
            // cannot accept this one either. If the quorum depends on such a member, wait until it
            // has acknowledged that record.
            let certain = space.and(settled);
            if certain != space && cost.slots > 0 && !self.set.acknowledges(streaming.and(certain))
            {
                return SequenceOutcome::Stalled;
            }
            self.credit_reserved_slots(cost, granted);
            self.assign_lsn(id, &record);
            for id in streaming.without(space).iter() {
                if let Some(member) = self.members.get_mut(id) {
                    member.unreserved = self.log.last();
                }
            }
            // Yield by block position, not by the amount sequenced in this call, because a call can
            // stall at any record. Never yield after the last record, so that writes are queued for
            // their replies in LSN order.
            let next = record.range.end();
            let ends = self.requests.ops.write(id).is_none_or(|write| write.end() == next);
            if !ends && next.get().is_multiple_of(YIELD_BLOCKS) {
                return SequenceOutcome::Yielded;
            }
        }
    }

    /// Raises the slot limit of the members that reserved space for the next record, so that it is
    /// not charged to them twice.
    fn credit_reserved_slots(&mut self, cost: Credits, granted: MemberSet) {
        for id in granted.iter() {
            if let Some(member) = self.members.get_mut(id) {
                member.limit.slots = member.limit.slots.saturating_add(cost.slots);
            }
        }
    }

    fn assign_lsn(&mut self, id: OpId, record: &NextRecord) {
        let Some(write) = self.requests.ops.write_mut(id) else { return };
        let range = record.range;
        let op = match record.payload(write, &self.volume.pool) {
            Some(data) if self.encryption.is_encrypted() => {
                let (data, auths) = self.encryption.encrypt(&self.volume.pool, write, range, data);
                let crcs: BlockCrcs = data.chunks_exact(BLOCK_BYTES).map(block_crc).collect();
                RecordOp::Write { range, data, crcs: crcs.with_auth(auths) }
            }
            Some(data) => {
                let crcs = match record.data {
                    RecordSource::Zeroes => {
                        BlockCrcs::from_elem(self.volume.zero_crc, range.count as usize)
                    }
                    _ => data.chunks_exact(BLOCK_BYTES).map(block_crc).collect(),
                };
                RecordOp::Write { range, data, crcs }
            }
            None => RecordOp::Discard { range },
        };
        write.next = range.end();
        write.last = self.log.append(self.volume.epoch, op);
    }

    fn sequenced(&mut self, id: OpId) {
        self.requests.unreserve(id, self.out);
        let Some(write) = self.requests.ops.write_mut(id) else { return };
        write.stage = WriteStage::Sequenced;
        // The records now own the data. Drop these references so the buffers are freed with them.
        match &mut write.body {
            WriteBody::Data(pieces) => pieces.clear(),
            WriteBody::Zero { head, tail, .. } => (*head, *tail) = (None, None),
            WriteBody::Filling(_) | WriteBody::Discard => {}
        }
        let last = write.last;
        self.requests.queues.committing.push_back((last, id));
    }
}
