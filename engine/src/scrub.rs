//! The scrub state machine. It decides which slots of a volume's replicas to compare next, which
//! blocks to repair, and when the scrub is complete. Its driver, a node or the simulator, performs
//! the I/O.
//!
//! A scrub processes the volume one *part* at a time. If a [`Walk`] finds corrupt blocks, they are
//! repaired and *read again*, because a replica reports only one corrupt block per slot and an
//! engine may drop a repair. The scrub is complete when every voting replica has been read in full.
//! If a replica is unavailable, the others are still read, and the scrub resumes later at the first
//! part that the replica missed.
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

/// The maximum number of slots in a part of the head (64 MiB). Replicas apply no records while a
/// part is compared.
pub const PART_SLOTS: u64 = 1024;
/// Parts of a head are halved while they take longer than this, and doubled again when they take
/// less than a quarter of it. Holds thus stay short while disks pace the scrub.
const PART_MS: u64 = 400;
/// A part is not halved below this: 1 MiB.
const PART_SLOTS_MIN: u64 = 16;
/// The size of a snapshot's parts as a multiple of the head's. A snapshot needs no hold and owns
/// few slots.
const SNAPSHOT_PART_FACTOR: u64 = DIGEST_SLOTS / PART_SLOTS;
/// The initial delay before slots are read again. It doubles after each walk without progress.
const RETRY_MS: u64 = 100;
/// The number of consecutive walks that find the same corrupt blocks before the scrub gives up on
/// them. Their delays add up to 13 s, which is enough for a new engine to start.
const FUTILE_MAX: u32 = 7;
/// The number of walks of a part that may miss a replica before the scrub continues without it.
/// Retries are needed because a full log ends a hold early.
const MISSES_MAX: u32 = 3;
/// The maximum number of walks per part, in case a disk corrupts blocks as fast as they are
/// repaired.
const WALKS_MAX: u32 = 8 * SLOT_BLOCKS as u32;

/// The next action that a scrub requires of its driver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScrubStep {
    /// Walk over these slots of the current voters, and call [`Scrub::compared`].
    Compare(Range<u64>),
    /// Have an engine repair these blocks. An empty list means that an engine is needed only so
    /// that lagging replicas catch up.
    Repair(Vec<BlockNo>),
    /// Like `Compare`, with [`Walk::of_snapshot`].
    CompareSnapshot(SnapshotSlots, Range<u64>),
    /// Read each block from every replica, and rewrite its corrupt copies with an intact one.
    RepairSnapshot(SnapshotId, Vec<BlockNo>),
    /// Wait for this many milliseconds.
    Pause(u64),
    /// A replica could not be read, for this reason. Resume the scrub after a long delay.
    Later(String),
    /// Every replica was read.
    Done,
}

/// The results of a scrub, as numbers of blocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScrubTotals {
    /// Blocks that were compared.
    pub blocks: u64,
    /// Blocks that were corrupt on some replica, and intact when they were read again.
    pub repaired: u64,
    /// Blocks that are still corrupt on some replica.
    pub unrepaired: u64,
    /// Copies that pass their checksum but differ from those of other replicas.
    pub different: u64,
}

/// A snapshot to scrub.
#[derive(Clone, Copy, Debug)]
struct ScrubbedSnapshot {
    own: SnapshotSlots,
    lsn: Lsn,
    slots: u64,
}

/// A position in the scrub: a map index and a slot. The head's index follows the last snapshot's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Position {
    map: usize,
    slot: u64,
}

/// The state of the part that is being scrubbed.
#[derive(Clone, Debug, Default)]
struct ScrubPart {
    /// The slots that the next walk covers.
    slots: Range<u64>,
    /// The blocks that the last walk found corrupt.
    bad: BTreeSet<u64>,
    /// Whether the last walk could read each replica.
    answered: Vec<bool>,
    /// The highest block count of any walk of this part.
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
    /// The start of the current part.
    from: Position,
    part: ScrubPart,
    totals: ScrubTotals,
    /// The first part in which a replica could not be read, the totals before that part, and the
    /// error.
    missed: Option<(Position, ScrubTotals, String)>,
    /// Whether the scrub has reached the end once, and is repeating parts only for a replica that
    /// it missed.
    is_retry_pass: bool,
    steps: VecDeque<ScrubStep>,
}

impl Scrub {
    /// Creates a scrub that works in parts of `part_slots` (up to [`PART_SLOTS`]), and reads at
    /// most `bytes_per_s` from each replica.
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
            is_retry_pass: false,
            steps: VecDeque::new(),
        };
        scrub.go_to(Position::default());
        scrub
    }

    /// Adds the snapshots that the volume's replicas list. Call it before the first step.
    #[must_use]
    pub fn with_snapshots(mut self, reports: impl IntoIterator<Item = SnapshotReport>) -> Self {
        let mut reports: Vec<_> = reports.into_iter().collect();
        // Keep one report per snapshot. Prefer a replica that has applied the snapshot, because
        // only such a replica knows its parent.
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

    /// Returns the results so far.
    #[must_use]
    pub fn totals(&self) -> ScrubTotals {
        self.totals
    }

    /// Returns the progress as a percentage. If the scrub has reached the end but missed a replica,
    /// this is the position from which it will resume.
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

    /// Returns the next step. The driver must have completed the previous one.
    pub fn step(&mut self) -> ScrubStep {
        if let Some(step) = self.steps.pop_front() {
            return step;
        }
        let is_at_end = self.from == self.end();
        if let Some((from, before, _)) = self.missed.take_if(|_| is_at_end) {
            // Restore the earlier totals, because the remaining parts are counted again.
            self.totals = ScrubTotals { repaired: self.totals.repaired, ..before };
            self.is_retry_pass = true;
            self.go_to(from);
        }
        match self.snapshots.get(self.from.map) {
            Some(snapshot) => ScrubStep::CompareSnapshot(snapshot.own, self.part.slots.clone()),
            None if self.from == self.end() => ScrubStep::Done,
            None => ScrubStep::Compare(self.part.slots.clone()),
        }
    }

    /// Records the result and the duration of a [`ScrubStep::Compare`].
    pub fn compared(&mut self, walked: &WalkResult, took_ms: u64) {
        let snapshot = self.snapshots.get(self.from.map).copied();
        if let Some(deleted) = snapshot.filter(|_| walked.deleted) {
            // The deleted snapshot's children have inherited its unscrubbed slots. Extend their LSN
            // ranges to cover those slots, and skip the rest of this snapshot.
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
        // A block does not count as repaired merely because its replica has stopped answering.
        let answered: Vec<bool> = walked.errors.iter().map(Option::is_none).collect();
        if part.answered.iter().zip(&answered).all(|(before, now)| !before || *now) {
            self.totals.repaired += part.bad.difference(&found.unreadable).count() as u64;
        }
        part.answered = answered;
        part.bad.clone_from(&found.unreadable);
        part.misses += u32::from(unread.is_some());

        let repairs = !part.bad.is_empty() && part.futile < FUTILE_MAX && part.walks < WALKS_MAX;
        let waits = unread.is_some() && self.missed.is_none() && part.misses < MISSES_MAX;
        let mut bad: Vec<_> = part.bad.iter().copied().map(BlockNo::new).collect();
        if let Some(snapshot) = snapshot {
            let step = ScrubStep::RepairSnapshot(snapshot.own.id, std::mem::take(&mut bad));
            self.steps.extend(repairs.then_some(step));
        }
        if repairs && snapshot.is_none() || waits && walked.behind {
            self.steps.push_back(ScrubStep::Repair(bad));
        }
        let least_ms = found.blocks * BLOCK_BYTES as u64 * 1000 / self.bytes_per_s;
        let again = waits || repairs && !active(Mutant::ScrubTrustsRepair);
        let again_ms = if again { RETRY_MS << part.futile } else { 0 };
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
        let missed_again = self.is_retry_pass && self.missed.is_some();
        let next =
            Position { slot: self.from.slot + self.part_slots_of(self.from.map), ..self.from };
        if self.from.map == self.snapshots.len() && took_ms > PART_MS {
            self.head_part_slots =
                (self.head_part_slots / 2).max(PART_SLOTS_MIN).min(self.part_slots);
        } else if took_ms < PART_MS / 4 {
            self.head_part_slots = (self.head_part_slots * 2).min(self.part_slots);
        }
        self.go_to(if missed_again { self.end() } else { next });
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
