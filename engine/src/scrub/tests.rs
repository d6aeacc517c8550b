//! Scrubs of three replicas that are nothing but lists of their bad blocks.

use super::*;
use holdfast_replica::SlotDigest;
use holdfast_types::{Lsn, SlotNo};

const PART_BLOCKS: u64 = PART_SLOTS * SLOT_BLOCKS as u64;
const BLOCKS: u64 = 3 * PART_BLOCKS;

#[derive(Default)]
struct Replicas {
    bad: [BTreeSet<u64>; 3],
    away: Option<usize>,
    /// Until there is an engine.
    behind: Option<usize>,
    now_ms: u64,
    compared: Vec<Range<u64>>,
}

fn scrub() -> Scrub {
    Scrub::new(BLOCKS * BLOCK_BYTES as u64, PART_SLOTS, 32 << 20)
}

impl Replicas {
    fn answer(&self, index: usize, question: WalkRequest) -> WalkResponse {
        if self.away == Some(index) {
            return WalkResponse::Failed("away".to_owned());
        }
        let WalkRequest::Digest { from, count, .. } = question else {
            let commit = Lsn::new(if self.behind == Some(index) { 1 } else { 2 });
            return WalkResponse::Held(ReplicaPosition {
                blocks: BLOCKS,
                commit,
                ..ReplicaPosition::default()
            });
        };
        let first = from.first_block().get();
        let full = |slot| SlotDigest { slot: SlotNo::new(slot), mask: !0, crcs: [7; SLOT_BLOCKS] };
        match self.bad[index].range(first..first + count * SLOT_BLOCKS as u64).next() {
            Some(block) => WalkResponse::Corrupt(*block),
            None => WalkResponse::Digest((from.get()..from.get() + count).map(full).collect()),
        }
    }

    fn walk(&mut self, slots: Range<u64>) -> WalkResult {
        self.compared.push(slots.clone());
        let mut walk = Walk::new(3, slots);
        loop {
            match walk.step(self.now_ms) {
                WalkStep::Ask(questions) => {
                    for (index, question) in questions {
                        walk.answered(index, self.answer(index, question));
                    }
                }
                WalkStep::AskEngine => walk.committed(None, self.now_ms),
                WalkStep::Pause(ms) => self.now_ms += ms,
                WalkStep::Done(walked) => return walked,
            }
        }
    }

    fn run(&mut self, scrub: &mut Scrub) -> ScrubStep {
        loop {
            match scrub.step() {
                ScrubStep::Compare(slots) => scrub.compared(&self.walk(slots), 0),
                ScrubStep::Repair(blocks) => {
                    self.behind = None;
                    for block in blocks.iter().map(|block| block.get()) {
                        if self.bad.iter().any(|bad| !bad.contains(&block)) {
                            self.bad.iter_mut().for_each(|bad| _ = bad.remove(&block));
                        }
                    }
                }
                ScrubStep::Pause(ms) => self.now_ms += ms,
                end => return end,
            }
        }
    }
}

#[test]
fn sound_replicas_are_read_once_at_the_rate_that_was_set() {
    let (mut replicas, mut scrub) = (Replicas::default(), scrub());
    assert_eq!(replicas.run(&mut scrub), ScrubStep::Done);
    assert_eq!(replicas.compared, [0..1024, 1024..2048, 2048..3072]);
    assert_eq!(replicas.now_ms, 6000, "192 MiB at 32 a second");
    assert_eq!(scrub.totals(), ScrubTotals { blocks: BLOCKS, ..ScrubTotals::default() });
}

#[test]
fn a_part_without_one_good_block_is_mended_by_one_scrub() {
    let (mut replicas, mut scrub) = (Replicas::default(), scrub());
    replicas.bad[1].extend(0..PART_BLOCKS + 5);
    assert_eq!(replicas.run(&mut scrub), ScrubStep::Done);
    assert_eq!(replicas.bad[1].len(), 0);
    let mended = PART_BLOCKS + 5;
    assert_eq!(
        scrub.totals(),
        ScrubTotals { blocks: BLOCKS, repaired: mended, ..ScrubTotals::default() }
    );
}

#[test]
fn a_block_that_is_bad_everywhere_is_not_called_mended() {
    let (mut replicas, mut scrub) = (Replicas::default(), scrub());
    replicas.bad = [[40].into(), [40, 90].into(), [40].into()];
    assert_eq!(replicas.run(&mut scrub), ScrubStep::Done);
    assert_eq!((scrub.totals().repaired, scrub.totals().unrepaired), (1, 1));
}

#[test]
fn a_replica_that_is_away_is_read_when_it_is_back_and_the_others_at_once() {
    let (mut replicas, mut scrub) = (Replicas { away: Some(2), ..Replicas::default() }, scrub());
    replicas.bad = [[BLOCKS - 1].into(), [].into(), [3].into()];
    let later = ScrubStep::Later("away".to_owned());
    assert_eq!(replicas.run(&mut scrub), later);
    assert!(replicas.bad[0].is_empty());
    replicas.compared.clear();
    assert_eq!(replicas.run(&mut scrub), later);
    assert!(replicas.compared.iter().all(|slots| slots.start == 0), "not all over again");
    replicas.away = None;
    assert_eq!(replicas.run(&mut scrub), ScrubStep::Done);
    assert_eq!(
        scrub.totals(),
        ScrubTotals { blocks: BLOCKS, repaired: 2, ..ScrubTotals::default() }
    );
}

#[test]
fn a_replica_that_is_behind_gets_an_engine_and_is_read() {
    let (mut replicas, mut scrub) = (Replicas { behind: Some(1), ..Replicas::default() }, scrub());
    replicas.bad[1].insert(3);
    assert_eq!(replicas.run(&mut scrub), ScrubStep::Done);
    assert_eq!(scrub.totals().repaired, 1);
}
