//! The requests in flight. They live in a slab whose entries carry a generation, so that a late
//! reply to a finished request matches nothing.

use super::{
    MemberId, MemberSet, REQUEST_BYTES_MAX, encrypted::ExpectedVersions, io_timeout::RequestTimer,
};
use holdfast_block::{BlockError, Segments, SessionId};
use holdfast_io::{Buf, BufMut};
use holdfast_types::{BlockNo, BlockRange, Lsn};
use holdfast_wire::BlockAuths;
use smallvec::SmallVec;

/// The maximum number of requests in flight per volume, enough for 16 connections at full queue
/// depth. Further requests wait in their sessions.
pub const OPS_MAX: usize = 4096;

const INDEX_BITS: u32 = 16;
const PART_BITS: u32 = 2;
/// The value of a tag's part field that marks a version poll instead of a request.
const POLL: u64 = 3 << INDEX_BITS;
const GENERATION_BITS: u32 = OpTag::BITS - INDEX_BITS - PART_BITS;

/// Identifies a command sent to a member on behalf of a request. It is below 2^[`OpTag::BITS`], so
/// the shard can use the upper bits to identify the volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct OpTag(pub u64);

impl OpTag {
    /// The number of low bits that a tag uses.
    pub const BITS: u32 = 48;

    /// Returns the tag of an engine's `nth` version poll.
    pub(super) fn of_poll(nth: u64) -> Self {
        Self(POLL | (nth % (1 << GENERATION_BITS)) << (INDEX_BITS + PART_BITS))
    }

    /// Returns whether the tag belongs to a version poll (`EngineCommand::ReadAuthMetadata`).
    pub(crate) fn is_poll(self) -> bool {
        self.0 & POLL == POLL
    }

    pub(super) fn id(self) -> OpId {
        OpId {
            index: (self.0 & ((1 << INDEX_BITS) - 1)) as u32,
            generation: (self.0 >> (INDEX_BITS + PART_BITS)) as u32,
        }
    }

    pub(super) fn part(self) -> OpPart {
        match (self.0 >> INDEX_BITS) & ((1 << PART_BITS) - 1) {
            1 => OpPart::Head,
            2 => OpPart::Tail,
            _ => OpPart::Whole,
        }
    }
}

/// Distinguishes the commands of one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OpPart {
    /// The command covers the whole request.
    Whole,
    /// The read of a sub-block write's first block.
    Head,
    /// The read of a sub-block write's last block.
    Tail,
}

impl OpPart {
    pub(super) const ALL: [Self; 3] = [Self::Whole, Self::Head, Self::Tail];
}

/// The index and generation of a slab entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct OpId {
    index: u32,
    generation: u32,
}

impl OpId {
    pub(super) fn tag(self, part: OpPart) -> OpTag {
        let part = match part {
            OpPart::Whole => 0,
            OpPart::Head => 1,
            OpPart::Tail => 2,
        };
        OpTag(
            u64::from(self.index)
                | part << INDEX_BITS
                | u64::from(self.generation) << (INDEX_BITS + PART_BITS),
        )
    }
}

/// A request in flight.
#[derive(Debug)]
pub(super) struct InFlightOp {
    pub(super) session: SessionId,
    /// The frontend's tag for the request.
    pub(super) tag: u64,
    /// The bytes charged against the session's limit.
    pub(super) charge_bytes: usize,
    pub(super) load: super::qos::LoadCharge,
    /// See [`Context::is_continuation`].
    pub(super) is_continuation: bool,
    /// The arrival time and timeout.
    pub(super) wait: RequestTimer,
    /// No reply is due any more. The entry only keeps its blocks locked until the commit.
    pub(super) answered: bool,
    pub(super) kind: InFlightKind,
}

#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "a box would be an allocation for each write")]
pub(super) enum InFlightKind {
    Read(Fetch),
    Status {
        fetch: Fetch,
        one: bool,
    },
    Write(Write),
    /// A flush, which completes when this LSN is committed.
    Flush(Lsn),
}

/// A read from one member, which is retried on other members if it fails or is late.
#[derive(Debug)]
pub(super) struct Fetch {
    pub(super) offset: u64,
    pub(super) len: u64,
    /// The members whose answer is awaited. The first answer supersedes the others.
    pub(super) on: MemberSet,
    /// The members that owe an answer, even a superseded one. None of them can be asked again,
    /// because a stream allows one outstanding request for each tag.
    pub(super) unanswered: MemberSet,
    /// The member that received the latest hedge.
    pub(super) hedge: Option<MemberId>,
    /// When a member was last asked, on the engine's awake clock.
    pub(super) asked_ms: u64,
    /// The members that have failed this read.
    pub(super) tried: MemberSet,
    /// Whether only members that have acknowledged every committed record may be asked.
    pub(super) needs_complete: bool,
    /// A block that a member in `tried` reported as corrupt.
    pub(super) bad: Option<BlockNo>,
    pub(super) expected: ExpectedVersions,
}

impl Fetch {
    pub(super) fn new(offset: u64, len: u64) -> Self {
        Self {
            offset,
            len,
            on: MemberSet::EMPTY,
            unanswered: MemberSet::EMPTY,
            hedge: None,
            asked_ms: 0,
            tried: MemberSet::EMPTY,
            needs_complete: false,
            bad: None,
            expected: ExpectedVersions::default(),
        }
    }

    pub(super) fn blocks(&self) -> BlockRange {
        BlockRange::covering(self.offset, self.len)
    }
}

/// A write, discard or write-zeroes.
#[derive(Debug)]
pub(super) struct Write {
    pub(super) body: WriteBody,
    /// The authentication metadata of the buffer encrypted last, or of the copy that a repair
    /// without the key has read.
    pub(super) auth_metadata: BlockAuths,
    /// The volume offset of the first byte.
    pub(super) offset: u64,
    /// The length in bytes.
    pub(super) len: u64,
    /// The blocks that the write changes.
    pub(super) range: BlockRange,
    /// The first block that has not been sequenced.
    pub(super) next: BlockNo,
    /// The LSN of the last record sequenced so far.
    pub(super) last: Lsn,
    /// Reads of the partial blocks at the write's edges.
    pub(super) head: Option<Fetch>,
    pub(super) tail: Option<Fetch>,
    /// For a compare-and-write, the expected data and the read to compare it with.
    pub(super) compare: Option<Box<Compare>>,
    /// The number of edge and compare reads that are still outstanding.
    pub(super) reading: u8,
    pub(super) stage: WriteStage,
    pub(super) reserve: SpaceReservation,
    /// The error to report once the sequenced part of the write has committed.
    pub(super) error: Option<BlockError>,
}

/// The comparison step of a compare-and-write.
#[derive(Debug)]
pub(super) struct Compare {
    /// The read of the whole range to be written.
    pub(super) fetch: Fetch,
    pub(super) with: Segments,
}

/// The progress of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WriteStage {
    /// Waiting for an earlier write that it conflicts with.
    Parked,
    /// Reading its partially covered blocks, or the data to compare.
    Reading,
    /// Waiting for members to answer a space reservation.
    Reserving,
    /// Queued for sequencing, which needs capacity in the window and in the members' WALs.
    Ready,
    /// All of the write's records have LSNs.
    Sequenced,
}

#[derive(Debug)]
pub(super) enum WriteBody {
    /// The client's buffers, whose edge blocks may still need to be completed.
    Filling(SmallVec<BufMut, 1>),
    /// Whole blocks, split at multiples of 256 KiB of the volume offset.
    Data(SmallVec<Buf, 1>),
    Discard,
    Zero {
        /// The first and last block, if only part of them is zeroed.
        head: Option<Buf>,
        tail: Option<Buf>,
        keep_allocated: bool,
    },
}

/// The state of a write's space reservation.
#[derive(Debug, Default)]
pub(super) struct SpaceReservation {
    /// Members that have not answered.
    pub(super) asked: MemberSet,
    /// Members that have not answered a reservation for earlier blocks. A member gets one request
    /// at a time, so a member that is also in `asked` gets the new request after it has answered.
    pub(super) owing: MemberSet,
    pub(super) granted: MemberSet,
    pub(super) denied: MemberSet,
    /// The end of the reserved range.
    pub(super) until: BlockNo,
}

impl Write {
    pub(super) fn end(&self) -> BlockNo {
        self.range.end()
    }

    /// Returns whether this is a repair. A client's zero-length write is answered before it gets
    /// here.
    pub(super) fn is_repair(&self) -> bool {
        self.len == 0
    }

    /// Returns whether a snapshot must wait until this write is sequenced, to avoid splitting the
    /// write or voiding its space reservation. A snapshot may split a very long discard or
    /// write-zeroes, because waiting would block all other writes for too long.
    pub(super) fn is_under_way(&self) -> bool {
        let SpaceReservation { asked, granted, until, .. } = self.reserve;
        let is_reserved = until > self.next && !asked.union(granted).is_empty();
        let is_begun = self.last > Lsn::ZERO && self.len <= u64::from(REQUEST_BYTES_MAX);
        match self.stage {
            WriteStage::Reserving => true,
            WriteStage::Ready => is_reserved || is_begun,
            WriteStage::Parked | WriteStage::Reading | WriteStage::Sequenced => false,
        }
    }

    /// Returns whether the write reads existing data.
    pub(super) fn reads(&self) -> bool {
        self.head.is_some() || self.tail.is_some() || self.compare.is_some()
    }

    /// Whether `range` touches a block that this write reads before it writes it.
    fn reads_within(&self, range: BlockRange) -> bool {
        let hit =
            |fetch: &Option<Fetch>| fetch.as_ref().is_some_and(|f| f.blocks().overlaps(range));
        let compares = self.compare.is_some() && self.range.overlaps(range);
        compares || hit(&self.head) || hit(&self.tail)
    }

    /// Whether either write reads a block that the other modifies. If so, the later write must wait
    /// until the earlier write commits.
    pub(super) fn conflicts(&self, other: &Self) -> bool {
        self.reads_within(other.range) || other.reads_within(self.range)
    }
}

/// The slab of requests in flight.
#[derive(Debug, Default)]
pub(super) struct OpTable {
    slots: Vec<(u32, Option<InFlightOp>)>,
    free: Vec<u32>,
}

impl OpTable {
    pub(super) fn len(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(super) fn insert(&mut self, op: InFlightOp) -> OpId {
        if let Some(index) = self.free.pop() {
            let slot = &mut self.slots[index as usize];
            slot.1 = Some(op);
            return OpId { index, generation: slot.0 };
        }
        let index = self.slots.len() as u32;
        assert!(index < 1 << INDEX_BITS, "too many requests in flight");
        self.slots.push((0, Some(op)));
        OpId { index, generation: 0 }
    }

    pub(super) fn get(&self, id: OpId) -> Option<&InFlightOp> {
        match self.slots.get(id.index as usize) {
            Some((generation, Some(op))) if *generation == id.generation => Some(op),
            _ => None,
        }
    }

    pub(super) fn get_mut(&mut self, id: OpId) -> Option<&mut InFlightOp> {
        match self.slots.get_mut(id.index as usize) {
            Some((generation, Some(op))) if *generation == id.generation => Some(op),
            _ => None,
        }
    }

    pub(super) fn write(&self, id: OpId) -> Option<&Write> {
        match self.get(id) {
            Some(InFlightOp { kind: InFlightKind::Write(write), .. }) => Some(write),
            _ => None,
        }
    }

    pub(super) fn write_mut(&mut self, id: OpId) -> Option<&mut Write> {
        match self.get_mut(id) {
            Some(InFlightOp { kind: InFlightKind::Write(write), .. }) => Some(write),
            _ => None,
        }
    }

    pub(super) fn remove(&mut self, id: OpId) -> Option<InFlightOp> {
        let slot = self.slots.get_mut(id.index as usize)?;
        if slot.0 != id.generation {
            return None;
        }
        let op = slot.1.take()?;
        slot.0 = (slot.0 + 1) & ((1 << GENERATION_BITS) - 1);
        self.free.push(id.index);
        Some(op)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (OpId, &InFlightOp)> {
        self.slots.iter().enumerate().filter_map(|(index, (generation, op))| {
            let id = OpId { index: index as u32, generation: *generation };
            op.as_ref().map(|op| (id, op))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_block::Context;

    fn op(tag: u64) -> InFlightOp {
        let kind = InFlightKind::Flush(Lsn::ZERO);
        let arrived = std::time::Instant::now();
        let wait = Context::new(arrived, None).into();
        InFlightOp {
            session: SessionId(1),
            tag,
            charge_bytes: 0,
            load: Default::default(),
            is_continuation: false,
            wait,
            answered: false,
            kind,
        }
    }

    #[test]
    fn a_tag_identifies_its_op_and_does_not_match_a_reused_entry() {
        let mut ops = OpTable::default();
        ops.insert(op(1));
        let second = ops.insert(op(2));
        let tag = second.tag(OpPart::Tail);
        assert_eq!((tag.id(), tag.part()), (second, OpPart::Tail));
        assert!(tag.0 < 1 << OpTag::BITS);
        assert_eq!(ops.remove(second).map(|op| op.tag), Some(2));
        let third = ops.insert(op(3));
        assert_eq!(third.index, second.index);
        assert!(ops.get(tag.id()).is_none() && ops.remove(second).is_none());
        assert_eq!(ops.len(), 2);
    }
}
