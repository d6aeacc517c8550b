//! What a snapshot may contain.
//!
//! A snapshot is a read of the whole volume that takes effect at one instant while its command runs.
//! Each sector must therefore hold a value that a read could have returned, and there must be an
//! instant at which all those values had been issued and none had been overwritten.

use super::SECTOR_BYTES;
use super::history::{Content, Tick};
use super::pattern::{self, SectorContent};

/// A value that a sector may have held, with bounds on when it did.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate {
    pub(super) content: Content,
    pub(super) issued: Tick,
    pub(super) overwritten: Tick,
}

/// The values that each sector may have had at some instant of an interval.
#[derive(Debug, Default)]
pub struct PointInTime {
    pub(super) seed: u64,
    /// The candidates of all sectors, in sector order.
    pub(super) candidates: Vec<Candidate>,
    /// The index of each sector's first candidate, and then the number of candidates.
    pub(super) starts: Vec<usize>,
}

/// The comparison of one snapshot with a [`PointInTime`].
#[derive(Debug)]
pub struct Check<'a> {
    expected: &'a PointInTime,
    /// The newest write that was found, and its sector.
    not_before: (Tick, u64),
    /// The earliest overwrite of a value that was found, and its sector.
    not_after: (Tick, u64),
}

impl PointInTime {
    /// Starts a comparison.
    #[must_use]
    pub fn check(&self) -> Check<'_> {
        Check { expected: self, not_before: (0, 0), not_after: (Tick::MAX, 0) }
    }
}

impl Check<'_> {
    /// Compares the sectors in `data`, which start at sector `first`.
    ///
    /// # Errors
    /// A sector holds an impossible value, or is from another instant than an earlier one.
    pub fn sectors(&mut self, first: u64, data: &[u8]) -> Result<(), String> {
        let PointInTime { seed, candidates, starts } = self.expected;
        for (sector, bytes) in (first..).zip(data.chunks_exact(SECTOR_BYTES)) {
            let found = pattern::identify(*seed, sector, bytes);
            let allowed = &candidates[starts[sector as usize]..starts[sector as usize + 1]];
            let matching = allowed.iter().filter(|candidate| match candidate.content {
                Content::Zero => found == SectorContent::Zero,
                Content::Written(op) => found == SectorContent::Written(op),
            });
            // Several operations may have left zeroes, so merge the lifetimes of all matches.
            let lifetime = matching.map(|it| (it.issued, it.overwritten));
            let Some((issued, overwritten)) = lifetime.reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)))
            else {
                return Err(format!(
                    "sector {sector} holds {found:?}, but may hold only {allowed:?}"
                ));
            };
            self.not_before = self.not_before.max((issued, sector));
            self.not_after = self.not_after.min((overwritten, sector));
            if self.not_before.0 > self.not_after.0 {
                let (new, old) = (self.not_before.1, self.not_after.1);
                return Err(format!(
                    "sector {new} has a write that began after sector {old} was overwritten"
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::history::History;
    use super::*;

    #[test]
    fn only_the_states_between_the_writes_of_the_interval_pass() {
        let mut history = History::new(2);
        let write = |history: &mut History, op: u64, sector: u64| {
            history.begin_write(op, sector..sector + 1, Content::Written(op));
            history.end_write(op);
        };
        write(&mut history, 1, 0);
        let began = history.begin_read();
        write(&mut history, 2, 0);
        write(&mut history, 3, 1);
        let expected = history.end_point_in_time(began, 7);
        let passes = |ops: [u64; 2]| {
            let mut data = [0; 2 * SECTOR_BYTES];
            for (sector, bytes) in
                data.chunks_mut(SECTOR_BYTES).enumerate().filter(|(at, _)| ops[*at] > 0)
            {
                pattern::fill(7, ops[sector], sector as u64, bytes);
            }
            expected.check().sectors(0, &data).is_ok()
        };
        assert!(passes([1, 0]) && passes([2, 0]) && passes([2, 3]));
        assert!(!passes([0, 0]), "an acknowledged write is missing");
        assert!(!passes([4, 3]), "a later write is present");
        assert!(!passes([1, 3]), "the writes are out of order");
    }
}
