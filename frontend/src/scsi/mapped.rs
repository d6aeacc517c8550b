//! A cache of the byte ranges (runs) that GET LBA STATUS found mapped. Only a discard unmaps them.
//!
//! QEMU queries the status before each read that its last answer does not cover. For a query inside
//! a cached run, the device is therefore asked about the range after the run, and the answer covers
//! both. Runs thus grow and merge until QEMU no longer needs to ask.

use holdfast_block::Extent;
use std::{collections::BTreeMap, ops::Range};

/// The limit on cached runs per initiator, which take about 200 KiB.
const RUNS_MAX: usize = 4096;
/// A query looks ahead by this multiple of its run's length.
const GROWTH: u64 = 4;
/// The cap on a query's lookahead. It costs a few microseconds and one or two block map leaves.
const GROWTH_BYTES_MAX: u64 = 2 << 20;

/// A cache of byte ranges known to be mapped, valid until the next discard.
#[derive(Debug, Default)]
pub(super) struct MappedCache {
    /// The device's discard count for which the runs are valid.
    discards: Option<u64>,
    /// The runs by start offset. They neither overlap nor adjoin.
    runs: BTreeMap<u64, MappedRun>,
}

#[derive(Clone, Copy, Debug)]
struct MappedRun {
    end: u64,
    /// A hole followed the run when it was last queried.
    ends_at_hole: bool,
}

/// A GET LBA STATUS query in flight.
#[derive(Clone, Debug)]
pub(super) struct StatusQuery {
    /// The requested offset. The range from here to `asked` was known to be mapped on arrival.
    from: u64,
    /// The non-empty range to query on the device.
    pub(super) asked: Range<u64>,
    discards: Option<u64>,
}

impl MappedCache {
    /// Plans a query for `bytes` bytes at offset `from`. `last` is the unit's last block.
    pub(super) fn plan_query(
        &mut self,
        from: u64,
        bytes: u64,
        last: Range<u64>,
        discards: Option<u64>,
    ) -> StatusQuery {
        self.follow(discards);
        let (start, bytes) = match self.run_at(from) {
            None => (from, bytes),
            Some((_, run)) if run.ends_at_hole => (run.end, bytes),
            Some((start, run)) => {
                (run.end, bytes.max(GROWTH_BYTES_MAX.min(GROWTH.saturating_mul(run.end - start))))
            }
        };
        // Always query the device, so that a device that has lost its volume fails instead of
        // answering from the cache.
        let start = start.min(last.start);
        StatusQuery { from, asked: start..last.end.min(start + bytes), discards }
    }

    /// Combines the device's extents with the cached prefix, and updates the cache.
    pub(super) fn answer(
        &mut self,
        query: &StatusQuery,
        mut extents: Vec<Extent>,
        discards: Option<u64>,
    ) -> Vec<Extent> {
        self.follow(discards);
        let known = query.asked.start - query.from;
        match extents.first_mut() {
            Some(first) if first.allocated => first.len += known,
            _ if known > 0 => extents.insert(0, Extent { len: known, allocated: true }),
            _ => return extents,
        }
        if discards.is_some() && discards == query.discards {
            let run =
                MappedRun { end: query.from + extents[0].len, ends_at_hole: extents.len() > 1 };
            let end = self.learn(query.from, run);
            if let [only] = &mut extents[..] {
                only.len = end - query.from;
            }
        }
        extents
    }

    fn follow(&mut self, discards: Option<u64>) {
        if std::mem::replace(&mut self.discards, discards) != discards {
            self.runs.clear();
        }
    }

    /// Returns the run that contains offset `at` or ends exactly there.
    fn run_at(&self, at: u64) -> Option<(u64, MappedRun)> {
        let (start, run) = self.runs.range(..=at).next_back()?;
        (at <= run.end).then_some((*start, *run))
    }

    /// Merges a run with those that it overlaps or adjoins, and returns the end of the result.
    fn learn(&mut self, start: u64, mut new: MappedRun) -> u64 {
        let start = self.run_at(start).map_or(start, |(start, _)| start);
        for (_, old) in self.runs.extract_if(start..=new.end, |_, _| true) {
            if old.end > new.end {
                new = old;
            }
        }
        if self.runs.len() < RUNS_MAX {
            self.runs.insert(start, new);
        }
        new.end
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BLOCK: u64 = 4096;

    /// A logical unit with an initiator that sends random queries.
    struct TestUnit {
        blocks: Vec<bool>,
        discards: Option<u64>,
        mapped: MappedCache,
        random: u64,
    }

    impl TestUnit {
        fn full(blocks: usize, discards: Option<u64>) -> Self {
            Self { blocks: vec![true; blocks], discards, mapped: MappedCache::default(), random: 1 }
        }

        fn any(&mut self) -> usize {
            self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (self.random >> 33) as usize % self.blocks.len()
        }

        fn discard(&mut self, block: usize) {
            self.blocks[block] = false;
            self.discards = self.discards.map(|count| count + 1);
        }

        /// Returns the reported mapping state of each block, starting at `block`.
        fn ask(&mut self, block: usize, meanwhile: impl FnOnce(&mut Self)) -> Vec<bool> {
            let size = self.blocks.len() as u64 * BLOCK;
            let query = self.mapped.plan_query(
                block as u64 * BLOCK,
                16 * BLOCK,
                size - BLOCK..size,
                self.discards,
            );
            let seen = &self.blocks
                [(query.asked.start / BLOCK) as usize..(query.asked.end / BLOCK) as usize];
            assert!((1..=GROWTH_BYTES_MAX / BLOCK).contains(&(seen.len() as u64)));
            let extent = |run: &[bool]| Extent { len: run.len() as u64 * BLOCK, allocated: run[0] };
            let extents = seen.chunk_by(PartialEq::eq).map(extent).collect();
            meanwhile(self);
            let answer = self.mapped.answer(&query, extents, self.discards);
            answer.iter().flat_map(|it| vec![it.allocated; (it.len / BLOCK) as usize]).collect()
        }
    }

    #[test]
    fn an_initiator_that_caches_one_answer_soon_stops_querying() {
        let (mut rig, mut known, mut questions) = (TestUnit::full(1 << 16, Some(0)), 0..0, 0);
        for _ in 0..100_000 {
            let block = rig.any();
            if !known.contains(&block) {
                known = block..block + rig.ask(block, |_| ()).len();
                questions += 1;
            }
        }
        assert!(questions < 2000, "{questions}");
    }

    #[test]
    fn answers_stay_correct_under_writes_and_discards() {
        for discards in [Some(0), None] {
            let mut rig = TestUnit::full(500, discards);
            for round in 0..20_000 {
                let (block, written, discarded) = (rig.any(), rig.any(), rig.any());
                rig.blocks[written] = true;
                if round % 97 == 0 {
                    rig.discard(discarded);
                }
                let truth = rig.blocks[block..].to_vec();
                let reported = rig.ask(block, |rig| {
                    if round % 89 == 0 {
                        rig.discard(block)
                    }
                });
                assert!(!reported.is_empty() && truth.starts_with(&reported), "round {round}");
            }
        }
    }

    #[test]
    fn the_number_of_cached_runs_is_bounded() {
        let mut rig = TestUnit::full(4 * RUNS_MAX, Some(0));
        (0..2 * RUNS_MAX).for_each(|nth| rig.discard(2 * nth));
        (0..4 * RUNS_MAX).for_each(|block| drop(rig.ask(block, |_| ())));
        assert_eq!(rig.mapped.runs.len(), RUNS_MAX);
    }
}
