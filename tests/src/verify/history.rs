//! Tracks the values that each sector may hold, and the rules that eliminate them.
//!
//! A sector is a register. A write that was issued but not answered may have
//! happened or not; two that overlapped in time may have happened in either
//! order. So a sector has a *set* of possible values, each with the time it was
//! issued and its *bound*: the time by which it has happened or never will (its
//! answer, or the crash that its server died in).
//!
//! Rules, all of them of the form "U can no longer be read":
//! 1. A write W that is known to have happened kills every U whose bound is
//!    before W was issued.
//! 2. A read R that returned V kills every U ≠ V whose bound is before R was
//!    issued: U was over before R began, so V came after U. V is then known to
//!    have happened, by the time R was answered.
//!
//! A read may return any value that was alive when it was issued, or was written while it ran. By
//! rule 2, a sector never reverts to an older value, even after a crash.
//!
//! Times are ticks of the history's own counter. The issue time is taken before a request is sent,
//! and the bound after its reply has arrived. A recorded interval therefore contains the real one,
//! and a correct server never causes a violation.

use super::instant::{Candidate, PointInTime};
use super::pattern::SectorContent;
use smallvec::SmallVec;
use std::collections::{BTreeMap, HashMap};
use std::ops::Range;

/// A point of the history's clock.
pub type Tick = u64;
const NEVER: Tick = Tick::MAX;

/// What a sector holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Content {
    /// Zeroes, because the sector was never written, was discarded, or was zeroed.
    Zero,
    /// What operation `.0` wrote.
    Written(u64),
}

/// A value that a sector may hold.
#[derive(Clone, Copy, Debug)]
struct Value {
    content: Content,
    /// The operation; unique also among those that write zeroes.
    op: u64,
    issued: Tick,
    bound: Tick,
    happened: bool,
    died: Tick,
}

impl Value {
    fn alive(&self) -> bool {
        self.died == NEVER
    }
}

type Sector = SmallVec<Value, 2>;

/// A read that returned a value that the history does not allow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The sector's number.
    pub sector: u64,
    /// The content that was read.
    pub found: SectorContent,
    /// The contents that the history allows.
    pub allowed: Vec<Content>,
}

/// Tracks the values that each sector of a volume may legally hold, and checks reads against them.
#[derive(Debug)]
pub struct History {
    sectors: Vec<Sector>,
    clock: Tick,
    /// Writes that are not answered, with their sectors.
    open: HashMap<u64, Range<u64>>,
    /// The open writes whose connection was lost, each with the time of the loss and its client.
    lost: Vec<(u64, Tick, u64)>,
    /// Issue times of the reads that are not answered, and how many have each.
    reads: BTreeMap<Tick, u32>,
}

impl History {
    /// A volume of `sectors` that reads as zeroes.
    #[must_use]
    pub fn new(sectors: u64) -> History {
        let zero: Sector = SmallVec::from([Value {
            content: Content::Zero,
            op: 0,
            issued: 0,
            bound: 0,
            happened: true,
            died: NEVER,
        }]);
        History {
            sectors: vec![zero; sectors as usize],
            clock: 0,
            open: HashMap::new(),
            lost: Vec::new(),
            reads: BTreeMap::new(),
        }
    }

    /// Returns the number of sectors.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.sectors.len() as u64
    }

    /// Returns whether the volume has no sectors.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.sectors.is_empty()
    }

    /// Returns the number of unanswered writes.
    #[must_use]
    pub fn open_writes(&self) -> usize {
        self.open.len()
    }

    fn tick(&mut self) -> Tick {
        self.clock += 1;
        self.clock
    }

    /// Records that write `op` is about to be sent. Operations have unique numbers, starting at 1.
    pub fn begin_write(&mut self, op: u64, range: Range<u64>, content: Content) {
        let issued = self.tick();
        let oldest_read = self.oldest_read();
        let new = Value { content, op, issued, bound: NEVER, happened: false, died: NEVER };
        for sector in self.slice(&range) {
            sector.retain(|value| value.died > oldest_read);
            sector.push(new);
        }
        let before = self.open.insert(op, range);
        assert!(before.is_none(), "operation numbers are not used twice");
    }

    /// Operation `op` was acknowledged.
    pub fn end_write(&mut self, op: u64) {
        let now = self.tick();
        let Some(range) = self.open.remove(&op) else {
            unreachable!("operation {op} was acknowledged, but it is not open");
        };
        for sector in self.slice(&range) {
            let Some(index) = sector.iter().position(|value| value.op == op) else { continue };
            let value = &mut sector[index];
            value.happened = true;
            value.bound = value.bound.min(now);
            let issued = value.issued;
            kill(sector, now, |other| other.bound < issued);
        }
    }

    /// Records that `op` failed. It may have taken partial effect, but has no further effect.
    pub fn refused(&mut self, op: u64) {
        let now = self.tick();
        let Some(range) = self.open.remove(&op) else {
            unreachable!("operation {op} was refused, but it is not open");
        };
        self.bound(op, &range, now);
    }

    /// A read is about to be sent; returns its time of issue.
    pub fn begin_read(&mut self) -> Tick {
        let issued = self.tick();
        *self.reads.entry(issued).or_default() += 1;
        issued
    }

    /// Checks the reply to the read issued at `issued`. `found` holds the sectors from `first` on,
    /// and is empty if the read got no reply.
    pub fn end_read(
        &mut self,
        issued: Tick,
        first: u64,
        found: &[SectorContent],
    ) -> Vec<Violation> {
        let now = self.tick();
        let mut violations = Vec::new();
        for (at, found) in (first..).zip(found) {
            let sector = &mut self.sectors[at as usize];
            if let Err(allowed) = observe(sector, issued, now, *found) {
                violations.push(Violation { sector: at, found: *found, allowed });
            }
        }
        if let Some(count) = self.reads.get_mut(&issued) {
            *count -= 1;
            if *count == 0 {
                self.reads.remove(&issued);
            }
        }
        violations
    }

    /// Ends the read issued at `issued`, which stands for the creation of a snapshot, and returns
    /// what that snapshot may contain. `seed` is the seed of the data.
    pub fn end_point_in_time(&mut self, issued: Tick, seed: u64) -> PointInTime {
        let mut point = PointInTime { seed, candidates: Vec::new(), starts: vec![0] };
        for sector in &self.sectors {
            let alive = sector.iter().filter(|value| value.died > issued);
            point.candidates.extend(alive.map(|value| Candidate {
                content: value.content,
                issued: value.issued,
                overwritten: value.died,
            }));
            point.starts.push(point.candidates.len());
        }
        self.end_read(issued, 0, &[]);
        point
    }

    /// The server died: every write that is open has happened by now or never will.
    pub fn crashed(&mut self) {
        let now = self.tick();
        self.lost.clear();
        for (op, range) in std::mem::take(&mut self.open) {
            self.bound(op, &range, now);
        }
    }

    /// A connection is about to be opened; returns the time.
    pub fn connecting(&mut self) -> Tick {
        self.tick()
    }

    /// The connection of operation `op` was lost before its answer. It may still happen.
    pub fn lost(&mut self, op: u64, client: u64) {
        let now = self.tick();
        if self.open.contains_key(&op) {
            self.lost.push((op, now, client));
        }
    }

    /// Records that a write was acknowledged on a connection that was opened at `opened`. Each
    /// write on a connection that `client` lost before then was either sequenced earlier or
    /// dropped, so it has taken effect by now or never will.
    pub fn settled(&mut self, opened: Tick, client: u64) {
        let now = self.tick();
        let over: Vec<_> =
            self.lost.extract_if(.., |(_, at, by)| *at < opened && *by == client).collect();
        for (op, ..) in over {
            if let Some(range) = self.open.remove(&op) {
                self.bound(op, &range, now);
            }
        }
    }

    fn bound(&mut self, op: u64, range: &Range<u64>, now: Tick) {
        for sector in self.slice(range) {
            for value in sector.iter_mut().filter(|value| value.op == op) {
                value.bound = value.bound.min(now);
            }
        }
    }

    fn oldest_read(&self) -> Tick {
        // With no read in flight, all dead values can be dropped.
        self.reads.first_key_value().map_or(NEVER - 1, |(tick, _)| *tick)
    }

    fn slice(&mut self, range: &Range<u64>) -> &mut [Sector] {
        &mut self.sectors[range.start as usize..range.end as usize]
    }
}

fn kill(sector: &mut Sector, now: Tick, dead: impl Fn(&Value) -> bool) {
    for value in sector.iter_mut().filter(|value| value.alive()) {
        if dead(value) {
            value.died = now;
        }
    }
}

/// Applies rule 2, or returns the allowed contents if `found` is not among them.
fn observe(
    sector: &mut Sector,
    issued: Tick,
    now: Tick,
    found: SectorContent,
) -> Result<(), Vec<Content>> {
    let content = match found {
        SectorContent::Zero => Some(Content::Zero),
        SectorContent::Written(op) => Some(Content::Written(op)),
        SectorContent::Misplaced { .. } | SectorContent::Torn(_) | SectorContent::Foreign => None,
    };
    // A value is allowed if it was alive at any time during the read.
    let matches = |value: &Value| value.died > issued && Some(value.content) == content;
    let mut matching = sector.iter().enumerate().filter(|(_, value)| matches(value));
    let Some((index, _)) = matching.next() else {
        let alive = sector.iter().filter(|value| value.died > issued);
        return Err(alive.map(|value| value.content).collect());
    };
    let only = matching.next().is_none();
    kill(sector, now, |other| Some(other.content) != content && other.bound < issued);
    if only {
        // Several operations may have left zeroes, so only a unique match is known to have
        // happened.
        let value = &mut sector[index];
        value.happened = true;
        value.bound = value.bound.min(now);
        let (op, first) = (value.op, value.issued);
        kill(sector, now, |other| other.op != op && other.bound < first);
    }
    Ok(())
}

#[cfg(test)]
#[path = "history_tests.rs"]
mod tests;
