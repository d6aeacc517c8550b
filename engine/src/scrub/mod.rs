//! What a scrub decides: which slots of a volume's replicas are compared next, which blocks are written anew,
//! and when it is done. Whoever drives it, a node or the simulator, carries the questions.
//!
//! It goes through a volume a part at a time. Where a [`Walk`] found bad blocks they are written anew, and *read
//! again*: a replica names only one bad block of a slot, and an engine may drop a repair. A scrub is done when
//! every replica that counts was read everywhere. When one is away the others are read all the same, and the
//! scrub goes on later from where that one was missed first.
//!
//! Snapshots are scrubbed before the head, and each only in the slots that are newer than its
//! parent, so a shared slot is read once. Their damaged blocks are rewritten in place, which also
//! repairs them for the head and keeps them shared.

mod compare;
#[cfg(test)]
mod tests;
mod walk;

pub use compare::{BlockDifference, Comparison};
pub use walk::{
    DIGEST_SLOTS, HOLD_MS, ReplicaPosition, SnapshotSlots, Walk, WalkRequest, WalkResponse,
    WalkResult, WalkStep,
};

use holdfast_types::mutant::{Mutant, active};
use holdfast_types::{BLOCK_BYTES, BlockNo, Lsn, SLOT_BLOCKS, SnapshotId};
use holdfast_wire::snapshot::SnapshotReport;
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::Range,
};

/// Slots that are compared at a time, at most: 64 MiB. Replicas apply nothing meanwhile.
pub const PART_SLOTS: u64 = 1024;
/// Parts of a head are halved while they take longer than this, and doubled again when they take
/// less than a quarter of it. Holds thus stay short while disks pace the scrub.
const PART_MS: u64 = 400;
/// A part is not halved below this: 1 MiB.
const PART_SLOTS_MIN: u64 = 16;
/// A snapshot's parts are this many times as long, because it needs no hold and owns few slots.
const SNAPSHOT_PART_FACTOR: u64 = DIGEST_SLOTS / PART_SLOTS;
/// Before slots are read again; twice as long after each walk that got no further.
const AGAIN_MS: u64 = 100;
/// Walks in a row that find the same bad blocks before those are left alone: 13 s, enough for a new engine.
const FUTILE_MAX: u32 = 7;
/// Walks of a part that miss a replica before the scrub goes on without it. A full log ends a hold early.
const MISSES_MAX: u32 = 3;
/// Walks of a part at most, for a disk that spoils blocks as fast as they are written.
const WALKS_MAX: u32 = 8 * SLOT_BLOCKS as u32;

/// What a scrub wants next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScrubStep {
    /// Walk over these slots of the replicas that count now, and call [`Scrub::compared`].
    Compare(Range<u64>),
    /// Have an engine write these blocks anew. With none, the engine is needed to get replicas level.
    Repair(Vec<BlockNo>),
    /// Like `Compare`, with [`Walk::of_snapshot`].
    CompareSnapshot(SnapshotSlots, Range<u64>),
    /// Read each block from every replica, and rewrite its corrupt copies with an intact one.
    RepairSnapshot(SnapshotId, Vec<BlockNo>),
    /// Wait so many milliseconds.
    Pause(u64),
    /// A replica could not be read, for this reason: go on after a good while.
    Later(String),
    /// Every replica was read.
    Done,
}

/// What a scrub has found, in blocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScrubTotals {
    /// Blocks that were compared.
    pub blocks: u64,
    /// Bad on some replica, and good when they were read again.
    pub repaired: u64,
    /// Bad on some replica, and still so.
    pub unrepaired: u64,
    /// Each in itself intact, and not what other replicas hold.
    pub different: u64,
}

/// A snapshot to scrub.
#[derive(Clone, Copy, Debug)]
struct ScrubbedSnapshot {
    own: SnapshotSlots,
    lsn: Lsn,
    slots: u64,
}

/// A slot of a snapshot, or of the head, whose index follows those of the snapshots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Position {
    map: usize,
    slot: u64,
}

/// The slots that are being worked on.
#[derive(Clone, Debug, Default)]
struct ScrubPart {
    /// Those that the next walk covers.
    slots: Range<u64>,
    /// Blocks that were bad when they were read last.
    bad: BTreeSet<u64>,
    /// The most that one walk has counted.
    blocks: u64,
    different: u64,
    walks: u32,
    futile: u32,
    misses: u32,
}

/// The state machine that scrubs one volume, one part at a time.
#[derive(Clone, Debug)]
pub struct Scrub {
    snapshots: Vec<ScrubbedSnapshot>,
    slots: u64,
    part_slots: u64,
    /// The current length of a part of the head, at most `part_slots`.
    head_part_slots: u64,
    bytes_per_s: u64,
    /// Where the part begins.
    from: Position,
    part: ScrubPart,
    totals: ScrubTotals,
    /// The first part in which a replica was missed, the tally before it, and why.
    missed: Option<(Position, ScrubTotals, String)>,
    /// It has been to the end once, and reads only for the sake of a replica that it missed.
    makes_up: bool,
    steps: VecDeque<ScrubStep>,
}

impl Scrub {
    /// A scrub of a volume of that size, in parts of `part_slots` (up to [`PART_SLOTS`]), that reads
    /// `bytes_per_s` of each replica at most.
    #[must_use]
    pub fn new(size_bytes: u64, part_slots: u64, bytes_per_s: u64) -> Self {
        let mut scrub = Self {
            snapshots: Vec::new(),
            slots: size_bytes.div_ceil((SLOT_BLOCKS * BLOCK_BYTES) as u64),
            part_slots: part_slots.clamp(1, PART_SLOTS),
            head_part_slots: part_slots.clamp(1, PART_SLOTS),
            bytes_per_s: bytes_per_s.max(1),
            from: Position::default(),
            part: ScrubPart::default(),
            totals: ScrubTotals::default(),
            missed: None,
            makes_up: false,
            steps: VecDeque::new(),
        };
        scrub.go_to(Position::default());
        scrub
    }

    /// Adds the snapshots that the volume's replicas list. Call it before the first step.
    #[must_use]
    pub fn with_snapshots(mut self, reports: impl IntoIterator<Item = SnapshotReport>) -> Self {
        let mut reports: Vec<_> = reports.into_iter().collect();
        // Only a replica that has applied a snapshot knows its parent.
        reports.sort_by_key(|report| (report.lsn, report.id, !report.applied));
        reports.dedup_by_key(|report| report.id);
        let lsns: BTreeMap<_, _> = reports.iter().map(|report| (report.id, report.lsn)).collect();
        let scrubbed = |report: &SnapshotReport| {
            let parent = report.parent.and_then(|parent| lsns.get(&parent));
            ScrubbedSnapshot {
                own: SnapshotSlots { id: report.id, above: parent.copied().unwrap_or(Lsn::ZERO) },
                lsn: report.lsn,
                slots: report.blocks.div_ceil(SLOT_BLOCKS as u64),
            }
        };
        self.snapshots = reports.iter().map(scrubbed).collect();
        self.go_to(Position::default());
        self
    }

    /// What it has found so far.
    #[must_use]
    pub fn totals(&self) -> ScrubTotals {
        self.totals
    }

    /// How much of the volume lies behind it; at the end, how much before the place where it has to go on.
    #[must_use]
    pub fn percent(&self) -> u8 {
        let missed = self.missed.as_ref().filter(|_| self.from == self.end());
        let Position { map, slot } = missed.map_or(self.from, |(from, ..)| *from);
        // All snapshots together weigh as much as the head.
        let of_map = slot * 100 / self.slots_of(map).max(1);
        (match self.snapshots.len() as u64 {
            0 => of_map,
            count if map as u64 == count => 50 + of_map / 2,
            count => (map as u64 * 100 + of_map) / (2 * count),
        }) as u8
    }

    /// What comes next, once the step before is carried out.
    pub fn step(&mut self) -> ScrubStep {
        if let Some(step) = self.steps.pop_front() {
            return step;
        }
        let is_at_end = self.from == self.end();
        if let Some((from, before, _)) = self.missed.take_if(|_| is_at_end) {
            // The rest is counted again.
            self.totals = ScrubTotals { repaired: self.totals.repaired, ..before };
            self.makes_up = true;
            self.go_to(from);
        }
        match self.snapshots.get(self.from.map) {
            Some(snapshot) => ScrubStep::CompareSnapshot(snapshot.own, self.part.slots.clone()),
            None if self.from == self.end() => ScrubStep::Done,
            None => ScrubStep::Compare(self.part.slots.clone()),
        }
    }

    /// What came of [`ScrubStep::Compare`], and how long that took.
    pub fn compared(&mut self, walked: &WalkResult, took_ms: u64) {
        let snapshot = self.snapshots.get(self.from.map).copied();
        if let Some(deleted) = snapshot.filter(|_| walked.deleted) {
            // Its children have inherited the slots that are not scrubbed yet.
            for child in self.snapshots.iter_mut().filter(|it| it.own.above == deleted.lsn) {
                child.own.above = deleted.own.above;
            }
            return self.go_to(Position { slot: deleted.slots, ..self.from });
        }
        let (found, part) = (&walked.found, &mut self.part);
        let unread = walked.errors.iter().flatten().next();
        let unread = unread.filter(|_| !active(Mutant::ScrubSkipsAbsent));
        part.walks += 1;
        part.blocks = part.blocks.max(found.blocks);
        part.different = part.different.max(found.intact_differences());
        part.futile = if found.unreadable == part.bad { part.futile + 1 } else { 0 };
        // A block is not good just because its replica has fallen silent.
        if unread.is_none() || part.misses > 0 {
            self.totals.repaired += part.bad.difference(&found.unreadable).count() as u64;
        }
        part.bad.clone_from(&found.unreadable);
        part.misses += u32::from(unread.is_some());

        let mends = !part.bad.is_empty() && part.futile < FUTILE_MAX && part.walks < WALKS_MAX;
        let waits = unread.is_some() && self.missed.is_none() && part.misses < MISSES_MAX;
        let mut bad: Vec<_> = part.bad.iter().copied().map(BlockNo::new).collect();
        if let Some(snapshot) = snapshot {
            let step = ScrubStep::RepairSnapshot(snapshot.own.id, std::mem::take(&mut bad));
            self.steps.extend(mends.then_some(step));
        }
        if mends && snapshot.is_none() || waits && walked.behind {
            self.steps.push_back(ScrubStep::Repair(bad));
        }
        let least_ms = found.blocks * BLOCK_BYTES as u64 * 1000 / self.bytes_per_s;
        let again = waits || mends && !active(Mutant::ScrubTrustsRepair);
        let again_ms = if again { AGAIN_MS << part.futile } else { 0 };
        let pause_ms = least_ms.saturating_sub(took_ms).max(again_ms);
        self.steps.extend((pause_ms > 0).then_some(ScrubStep::Pause(pause_ms)));
        if waits {
            return;
        }
        if let Some(why) = unread {
            self.missed.get_or_insert_with(|| (self.from, self.totals, why.clone()));
        }
        match (part.bad.first(), part.bad.last()) {
            (Some(first), Some(last)) if again => {
                part.slots = first / SLOT_BLOCKS as u64..last / SLOT_BLOCKS as u64 + 1;
            }
            _ => self.end_part(took_ms),
        }
    }

    fn end_part(&mut self, took_ms: u64) {
        self.totals.blocks += self.part.blocks;
        self.totals.different += self.part.different;
        self.totals.unrepaired += self.part.bad.len() as u64;
        let in_vain = self.makes_up && self.missed.is_some();
        let next =
            Position { slot: self.from.slot + self.part_slots_of(self.from.map), ..self.from };
        if self.from.map == self.snapshots.len() && took_ms > PART_MS {
            self.head_part_slots =
                (self.head_part_slots / 2).max(PART_SLOTS_MIN).min(self.part_slots);
        } else if took_ms < PART_MS / 4 {
            self.head_part_slots = (self.head_part_slots * 2).min(self.part_slots);
        }
        self.go_to(if in_vain { self.end() } else { next });
        if let Some((_, _, why)) = self.missed.as_ref().filter(|_| self.from == self.end()) {
            self.steps.push_back(ScrubStep::Later(why.clone()));
        }
    }

    /// Starts the part at `from`, or the next map if that is beyond the end of a snapshot.
    fn go_to(&mut self, mut from: Position) {
        while from.map < self.snapshots.len() && from.slot >= self.slots_of(from.map) {
            from = Position { map: from.map + 1, slot: 0 };
        }
        let end = self.slots_of(from.map);
        self.from = Position { slot: from.slot.min(end), ..from };
        let slots = self.from.slot..end.min(self.from.slot + self.part_slots_of(from.map));
        self.part = ScrubPart { slots, ..ScrubPart::default() };
    }

    fn end(&self) -> Position {
        Position { map: self.snapshots.len(), slot: self.slots }
    }

    fn slots_of(&self, map: usize) -> u64 {
        self.snapshots.get(map).map_or(self.slots, |snapshot| snapshot.slots)
    }

    fn part_slots_of(&self, map: usize) -> u64 {
        match map < self.snapshots.len() {
            true => self.part_slots * SNAPSHOT_PART_FACTOR,
            false => self.head_part_slots,
        }
    }
}
