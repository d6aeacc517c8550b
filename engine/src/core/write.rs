//! A write's way to its LSNs once its data is whole: room in the window, space on a
//! commit quorum. An LSN is given only when nothing but the loss of a quorum can keep
//! its record from being committed.

use super::ops::{Body, OpId, Stage, Write};
use super::{Log, MemberSet, Members, Output, ReplicaSet, Requests, Secrecy, State, Volume};
use super::{cut, space::Question};
use holdfast_io::Buf;
use holdfast_types::{BLOCK_BYTES, BlockNo, BlockRange, block_crc};
use holdfast_wire::{BlockCrcs, Credits, RecordOp};

/// Blocks of a write that get LSNs before it lets the next write have some: zeroes
/// over a whole volume must not hold up everyone else's.
const SHARE_BLOCKS: u64 = (4 << 20) / BLOCK_BYTES as u64;

/// What became of an attempt to sequence.
enum Progress {
    /// All of it has LSNs.
    Done,
    /// It had its share; others come first.
    Shared,
    /// It must wait, and so must what is behind it.
    Stalled,
    /// It waits for members to say whether there is space.
    Asks(Question),
    /// It has ended meanwhile.
    Gone,
}

/// A write's next record, and where its data comes from.
struct Cut {
    range: BlockRange,
    data: Source,
}

#[derive(Clone, Copy)]
enum Source {
    Payload,
    HeadEdge,
    TailEdge,
    Zeroes,
    None,
}

impl Cut {
    fn next(write: &Write, discard_slots: u64) -> Self {
        let (next, end) = (write.next, write.end());
        let one = BlockRange::new(next, 1);
        match &write.body {
            Body::Filling(_) => unreachable!("frozen before it is ready"),
            Body::Data(_) => Self { range: cut::write(next, end), data: Source::Payload },
            Body::Discard => {
                Self { range: cut::discard(next, end, discard_slots), data: Source::None }
            }
            Body::Zero { head: Some(_), .. } if next == write.range.start => {
                Self { range: one, data: Source::HeadEdge }
            }
            Body::Zero { tail, keep_allocated, .. } => {
                let end = if tail.is_some() { BlockNo::new(end.get() - 1) } else { end };
                match (next < end, keep_allocated) {
                    (false, _) => Self { range: one, data: Source::TailEdge },
                    (true, true) => Self { range: cut::write(next, end), data: Source::Zeroes },
                    (true, false) => {
                        Self { range: cut::discard(next, end, discard_slots), data: Source::None }
                    }
                }
            }
        }
    }

    /// What a replica must be able to take.
    fn cost(&self) -> Credits {
        match self.data {
            Source::None => Credits::of_discard(self.range),
            Source::Payload | Source::HeadEdge | Source::TailEdge | Source::Zeroes => {
                Credits::of_write(self.range)
            }
        }
    }

    fn payload(&self, write: &Write) -> Option<Buf> {
        match (self.data, &write.body) {
            (Source::Payload, Body::Data(pieces)) => {
                let (piece, at) = cut::place(write.range.start, self.range.start);
                let bytes = self.range.bytes() as usize;
                let piece = &pieces[piece];
                Some(if at == 0 && bytes == piece.len() {
                    piece.clone()
                } else {
                    piece.slice(at..at + bytes)
                })
            }
            (Source::HeadEdge, Body::Zero { head, .. }) => head.clone(),
            (Source::TailEdge, Body::Zero { tail, .. }) => tail.clone(),
            (Source::Zeroes, _) => Some(Buf::zeroes(self.range.bytes() as usize)),
            _ => None,
        }
    }
}

/// Gives out LSNs.
pub(super) struct Sequencer<'a> {
    pub(super) volume: &'a Volume,
    pub(super) state: &'a State,
    pub(super) set: &'a ReplicaSet,
    pub(super) log: &'a mut Log,
    pub(super) members: &'a mut Members,
    pub(super) secrecy: &'a mut Secrecy,
    pub(super) requests: &'a mut Requests,
    pub(super) out: &'a mut Output,
}

impl Sequencer<'_> {
    /// Gives LSNs to the writes that are ready, as far as window and space allow. It breaks off when
    /// members have to be asked for space, and goes on with the next write when it is called again.
    #[must_use]
    pub(super) fn sequence(&mut self) -> Option<Question> {
        if !self.state.serves() || self.set.is_short_of_copies() {
            return None;
        }
        while let Some(id) = self.requests.queues.ready.front().copied() {
            let progress = self.sequence_one(id);
            if let Progress::Stalled = progress {
                return None;
            }
            self.requests.queues.ready.pop_front();
            match progress {
                Progress::Shared => self.requests.queues.ready.push_back(id),
                Progress::Asks(question) => return Some(question),
                Progress::Done | Progress::Stalled | Progress::Gone => {}
            }
        }
        None
    }

    /// Gives the size that is wanted an LSN.
    pub(super) fn sequence_size(&mut self) {
        if self.state.serves()
            && self.log.size().is_to_grow()
            && self.log.takes(0)
            && self.set.quorums().commits(self.members.streaming())
        {
            self.log.append_size(self.volume.epoch);
        }
    }

    fn sequence_one(&mut self, id: OpId) -> Progress {
        loop {
            let Some(write) = self.requests.ops.write(id) else { return Progress::Gone };
            if write.next == write.end() {
                self.sequenced(id);
                return Progress::Done;
            }
            let cut = Cut::next(write, self.secrecy.discard_slots());
            let cost = cut.cost();
            if !self.log.takes(cost.wal_bytes) {
                return Progress::Stalled;
            }
            let (streaming, spent) = (self.members.streaming(), self.log.window().spent());
            let logs = self.members.which(|m| m.limit.less(spent).wal_bytes >= cost.wal_bytes);
            if !self.set.quorums().commits(streaming.and(logs)) {
                return Progress::Stalled;
            }
            let (granted, denied) = match cut.range.end() <= write.reserve.until {
                true => (write.reserve.granted, write.reserve.denied),
                false => (MemberSet::EMPTY, MemberSet::EMPTY),
            };
            let space = self.members.which(|m| m.limit.less(spent).slots >= cost.slots);
            let space = space.union(granted);
            if !self.set.quorums().commits(streaming.and(logs).and(space)) {
                let short = streaming.and(self.set.quorums().voters()).without(space);
                if short.without(denied).is_empty()
                    && self.set.quorums().commits(streaming.and(space))
                {
                    // A quorum has slots, and some of it no room in the log: that comes by itself,
                    // while those that said that they have no slots would say so again.
                    return Progress::Stalled;
                }
                let Some(write) = self.requests.ops.write_mut(id) else { return Progress::Gone };
                return Progress::Asks(Question::of(id, write, cut.range, short, granted));
            }
            self.set_against(cost, granted);
            self.give_lsn(id, &cut);
            // By the place, not by what this call gave: it may stall at any record. At
            // the end it goes on, so that it is answered in the order of LSNs.
            let next = cut.range.end();
            let ends = self.requests.ops.write(id).is_none_or(|write| write.end() == next);
            if !ends && next.get().is_multiple_of(SHARE_BLOCKS) {
                return Progress::Shared;
            }
        }
    }

    /// The next record costs members that set space aside for it no further slots.
    fn set_against(&mut self, cost: Credits, granted: MemberSet) {
        for id in granted.iter() {
            if let Some(member) = self.members.get_mut(id) {
                member.limit.slots = member.limit.slots.saturating_add(cost.slots);
            }
        }
    }

    fn give_lsn(&mut self, id: OpId, cut: &Cut) {
        let Some(write) = self.requests.ops.write_mut(id) else { return };
        let range = cut.range;
        let op = match cut.payload(write) {
            Some(data) if self.secrecy.is_encrypted() => {
                let (data, stamps) = self.secrecy.encrypt(&self.volume.pool, write, range, data);
                let crcs: BlockCrcs = data.chunks_exact(BLOCK_BYTES).map(block_crc).collect();
                RecordOp::Write { range, data, crcs: crcs.with_stamps(stamps) }
            }
            Some(data) => {
                let crcs = match cut.data {
                    Source::Zeroes => {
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
        write.stage = Stage::Sequenced;
        // The records hold the data now; the buffers go with them.
        match &mut write.body {
            Body::Data(pieces) => pieces.clear(),
            Body::Zero { head, tail, .. } => (*head, *tail) = (None, None),
            Body::Filling(_) | Body::Discard => {}
        }
        let last = write.last;
        self.requests.queues.committing.push_back((last, id));
    }
}
