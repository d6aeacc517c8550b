//! Runs of bytes that GET LBA STATUS has found mapped. They stay so until something is discarded.
//!
//! QEMU asks before each read unless its last answer covers that read. So a question within a run looks
//! behind that run, and is told of both: runs grow together, and the questions end.

use holdfast_block::Extent;
use std::{collections::BTreeMap, ops::Range};

/// Runs that are remembered for one initiator, in some 200 KiB.
const RUNS_MAX: usize = 4096;
/// A question looks so many times as far as its run is long,
const GROWTH: u64 = 4;
/// up to this: a few microseconds, and one or two leaves of a map.
const GROWTH_BYTES_MAX: u64 = 2 << 20;

/// A cache of byte ranges known to be mapped, valid until the next discard.
#[derive(Debug, Default)]
pub(super) struct MappedCache {
    /// The device's count at which all this is true.
    discards: Option<u64>,
    /// By their first bytes. No two touch.
    runs: BTreeMap<u64, MappedRun>,
}

#[derive(Clone, Copy, Debug)]
struct MappedRun {
    end: u64,
    /// At the last look.
    ends_at_hole: bool,
}

/// A question under way.
#[derive(Clone, Debug)]
pub(super) struct StatusQuery {
    /// From here up to `asked`, all was mapped when it came.
    from: u64,
    /// What the device is asked; never empty.
    pub(super) asked: Range<u64>,
    discards: Option<u64>,
}

impl MappedCache {
    /// For a question about `bytes` from byte `from` on. `last` is the unit's last block.
    pub(super) fn look(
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
        // The device is always asked: one that has lost its volume must not be answered for.
        let start = start.min(last.start);
        StatusQuery { from, asked: start..last.end.min(start + bytes), discards }
    }

    /// The answer to the question, from that of the device.
    pub(super) fn answer(
        &mut self,
        look: &StatusQuery,
        mut extents: Vec<Extent>,
        discards: Option<u64>,
    ) -> Vec<Extent> {
        self.follow(discards);
        let known = look.asked.start - look.from;
        match extents.first_mut() {
            Some(first) if first.allocated => first.len += known,
            _ if known > 0 => extents.insert(0, Extent { len: known, allocated: true }),
            _ => return extents,
        }
        if discards.is_some() && discards == look.discards {
            let run =
                MappedRun { end: look.from + extents[0].len, ends_at_hole: extents.len() > 1 };
            let end = self.learn(look.from, run);
            if let [only] = &mut extents[..] {
                only.len = end - look.from;
            }
        }
        extents
    }

    fn follow(&mut self, discards: Option<u64>) {
        if std::mem::replace(&mut self.discards, discards) != discards {
            self.runs.clear();
        }
    }

    /// The run that has this byte, or ends before it.
    fn run_at(&self, at: u64) -> Option<(u64, MappedRun)> {
        let (start, run) = self.runs.range(..=at).next_back()?;
        (at <= run.end).then_some((*start, *run))
    }

    /// Joins it with those that it touches; returns where that ends.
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

    /// A unit, and an initiator that asks at random.
    struct Rig {
        blocks: Vec<bool>,
        discards: Option<u64>,
        mapped: MappedCache,
        random: u64,
    }

    impl Rig {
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

        /// What is said of the blocks from `block` on.
        fn ask(&mut self, block: usize, meanwhile: impl FnOnce(&mut Self)) -> Vec<bool> {
            let size = self.blocks.len() as u64 * BLOCK;
            let look = self.mapped.look(
                block as u64 * BLOCK,
                16 * BLOCK,
                size - BLOCK..size,
                self.discards,
            );
            let seen = &self.blocks
                [(look.asked.start / BLOCK) as usize..(look.asked.end / BLOCK) as usize];
            assert!((1..=GROWTH_BYTES_MAX / BLOCK).contains(&(seen.len() as u64)));
            let extent = |run: &[bool]| Extent { len: run.len() as u64 * BLOCK, allocated: run[0] };
            let extents = seen.chunk_by(PartialEq::eq).map(extent).collect();
            meanwhile(self);
            let answer = self.mapped.answer(&look, extents, self.discards);
            answer.iter().flat_map(|it| vec![it.allocated; (it.len / BLOCK) as usize]).collect()
        }
    }

    #[test]
    fn who_remembers_one_answer_soon_asks_no_more() {
        let (mut rig, mut known, mut questions) = (Rig::full(1 << 16, Some(0)), 0..0, 0);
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
    fn answers_are_true_whatever_is_written_and_discarded() {
        for discards in [Some(0), None] {
            let mut rig = Rig::full(500, discards);
            for round in 0..20_000 {
                let (block, written, discarded) = (rig.any(), rig.any(), rig.any());
                rig.blocks[written] = true;
                if round % 97 == 0 {
                    rig.discard(discarded);
                }
                let truth = rig.blocks[block..].to_vec();
                let said = rig.ask(block, |rig| {
                    if round % 89 == 0 {
                        rig.discard(block)
                    }
                });
                assert!(!said.is_empty() && truth.starts_with(&said), "round {round}");
            }
        }
    }

    #[test]
    fn many_holes_take_no_more_memory() {
        let mut rig = Rig::full(4 * RUNS_MAX, Some(0));
        (0..2 * RUNS_MAX).for_each(|nth| rig.discard(2 * nth));
        (0..4 * RUNS_MAX).for_each(|block| drop(rig.ask(block, |_| ())));
        assert_eq!(rig.mapped.runs.len(), RUNS_MAX);
    }
}
