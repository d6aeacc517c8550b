//! What a scrub decides: which slots of a volume's replicas are compared next, which blocks are written anew,
//! and when it is done. Whoever drives it, a node or the simulator, carries the questions.
//!
//! It goes through a volume a part at a time. Where a [`Walk`] found bad blocks they are written anew, and *read
//! again*: a replica names only one bad block of a slot, and an engine may drop a repair. A scrub is done when
//! every replica that counts was read everywhere. When one is away the others are read all the same, and the
//! scrub goes on later from where that one was missed first.

mod compare;
#[cfg(test)]
mod tests;
mod walk;

pub use compare::{BlockDifference, Comparison};
pub use walk::{
    DIGEST_SLOTS, HOLD_MS, ReplicaPosition, Walk, WalkRequest, WalkResponse, WalkResult, WalkStep,
};

use holdfast_types::mutant::{Mutant, active};
use holdfast_types::{BLOCK_BYTES, BlockNo, SLOT_BLOCKS};
use std::{
    collections::{BTreeSet, VecDeque},
    ops::Range,
};

/// Slots that are compared at a time, at most: 64 MiB. Replicas apply nothing meanwhile.
pub const PART_SLOTS: u64 = 1024;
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
    slots: u64,
    part_slots: u64,
    bytes_per_s: u64,
    /// Where the part begins.
    from: u64,
    part: ScrubPart,
    totals: ScrubTotals,
    /// The first part in which a replica was missed, the tally before it, and why.
    missed: Option<(u64, ScrubTotals, String)>,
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
            slots: size_bytes.div_ceil((SLOT_BLOCKS * BLOCK_BYTES) as u64),
            part_slots: part_slots.clamp(1, PART_SLOTS),
            bytes_per_s: bytes_per_s.max(1),
            from: 0,
            part: ScrubPart::default(),
            totals: ScrubTotals::default(),
            missed: None,
            makes_up: false,
            steps: VecDeque::new(),
        };
        scrub.go_to(0);
        scrub
    }

    /// What it has found so far.
    #[must_use]
    pub fn totals(&self) -> ScrubTotals {
        self.totals
    }

    /// How much of the volume lies behind it; at the end, how much before the place where it has to go on.
    #[must_use]
    pub fn percent(&self) -> u8 {
        let missed = self.missed.as_ref().filter(|_| self.from == self.slots);
        (missed.map_or(self.from, |(from, ..)| *from) * 100 / self.slots.max(1)) as u8
    }

    /// What comes next, once the step before is carried out.
    pub fn step(&mut self) -> ScrubStep {
        if let Some(step) = self.steps.pop_front() {
            return step;
        }
        if let Some((from, before, _)) = self.missed.take_if(|_| self.from == self.slots) {
            // The rest is counted again.
            self.totals = ScrubTotals { repaired: self.totals.repaired, ..before };
            self.makes_up = true;
            self.go_to(from);
        }
        if self.from < self.slots {
            ScrubStep::Compare(self.part.slots.clone())
        } else {
            ScrubStep::Done
        }
    }

    /// What came of [`ScrubStep::Compare`], and how long that took.
    pub fn compared(&mut self, walked: &WalkResult, took_ms: u64) {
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
        if mends || waits && walked.behind {
            self.steps
                .push_back(ScrubStep::Repair(part.bad.iter().copied().map(BlockNo::new).collect()));
        }
        let least_ms = (found.blocks * BLOCK_BYTES as u64 * 1000).div_ceil(self.bytes_per_s);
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
            _ => self.end_part(),
        }
    }

    fn end_part(&mut self) {
        self.totals.blocks += self.part.blocks;
        self.totals.different += self.part.different;
        self.totals.unrepaired += self.part.bad.len() as u64;
        let in_vain = self.makes_up && self.missed.is_some();
        self.go_to(if in_vain { self.slots } else { self.slots.min(self.from + self.part_slots) });
        if let Some((_, _, why)) = self.missed.as_ref().filter(|_| self.from == self.slots) {
            self.steps.push_back(ScrubStep::Later(why.clone()));
        }
    }

    fn go_to(&mut self, from: u64) {
        self.from = from;
        self.part = ScrubPart {
            slots: from..self.slots.min(from + self.part_slots),
            ..ScrubPart::default()
        };
    }
}
