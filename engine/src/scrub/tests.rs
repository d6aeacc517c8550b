//! Tests of scrubs over three fake replicas, each of which is only a list of corrupt blocks.

use super::*;
use holdfast_replica::SlotDigest;
use holdfast_types::{HistoryId, SlotNo};

const PART_BLOCKS: u64 = PART_SLOTS * SLOT_BLOCKS as u64;
const BLOCKS: u64 = 3 * PART_BLOCKS;

#[derive(Default)]
struct Replicas {
    bad: [BTreeSet<u64>; 3],
    away: Option<usize>,
    /// The replica that lags until an engine is started.
    behind: Option<usize>,
    now_ms: u64,
    compared: Vec<Range<u64>>,
    /// The snapshots that exist. Each owns the slots of `bad_in_snapshots`, and no others.
    snapshots: BTreeSet<SnapshotId>,
    bad_in_snapshots: [BTreeSet<u64>; 3],
    /// The id and the LSN above which each snapshot was compared.
    compared_snapshots: Vec<(SnapshotId, u64)>,
}

fn scrub() -> Scrub {
    Scrub::new(BLOCKS * BLOCK_BYTES as u64, PART_SLOTS, 32 << 20)
}

impl Replicas {
    fn answer(&self, index: usize, question: WalkRequest) -> WalkResponse {
        if self.away == Some(index) {
            return WalkResponse::Failed("away".to_owned());
        }
        if let WalkRequest::SnapshotDigest { of, from, count } = question {
            let blocks = from.first_block().get()..(from.get() + count) * SLOT_BLOCKS as u64;
            return match self.bad_in_snapshots[index].range(blocks).next() {
                _ if !self.snapshots.contains(&of.id) || self.behind == Some(index) => {
                    WalkResponse::NoSnapshot
                }
                Some(block) => WalkResponse::Corrupt(*block),
                None => WalkResponse::Digest(Vec::new()),
            };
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
        self.finish(Walk::new(3, slots))
    }

    fn finish(&mut self, mut walk: Walk) -> WalkResult {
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
                ScrubStep::CompareSnapshot(of, slots) => {
                    self.compared_snapshots.push((of.id, of.above.get()));
                    scrub.compared(&self.finish(Walk::of_snapshot(3, of, slots)), 0);
                }
                ScrubStep::RepairSnapshot(_, blocks) => {
                    for bad in &mut self.bad_in_snapshots {
                        bad.retain(|block| !blocks.contains(&BlockNo::new(*block)));
                    }
                }
                ScrubStep::Pause(ms) => self.now_ms += ms,
                end => return end,
            }
        }
    }
}

#[test]
fn healthy_replicas_are_read_once_at_the_configured_rate() {
    let (mut replicas, mut scrub) = (Replicas::default(), scrub());
    assert_eq!(replicas.run(&mut scrub), ScrubStep::Done);
    assert_eq!(replicas.compared, [0..1024, 1024..2048, 2048..3072]);
    assert_eq!(replicas.now_ms, 6000, "192 MiB are read at 32 MiB/s");
    assert_eq!(scrub.totals(), ScrubTotals { blocks: BLOCKS, ..ScrubTotals::default() });
}

#[test]
fn one_scrub_repairs_a_completely_corrupt_part() {
    let (mut replicas, mut scrub) = (Replicas::default(), scrub());
    replicas.bad[1].extend(0..PART_BLOCKS + 5);
    assert_eq!(replicas.run(&mut scrub), ScrubStep::Done);
    assert_eq!(replicas.bad[1].len(), 0);
    let corrupt = PART_BLOCKS + 5;
    assert_eq!(
        scrub.totals(),
        ScrubTotals { blocks: BLOCKS, repaired: corrupt, ..ScrubTotals::default() }
    );
}

#[test]
fn a_block_that_is_corrupt_on_every_replica_counts_as_unrepaired() {
    let (mut replicas, mut scrub) = (Replicas::default(), scrub());
    replicas.bad = [[40].into(), [40, 90].into(), [40].into()];
    assert_eq!(replicas.run(&mut scrub), ScrubStep::Done);
    assert_eq!((scrub.totals().repaired, scrub.totals().unrepaired), (1, 1));
}

#[test]
fn an_absent_replica_is_scrubbed_when_it_returns_and_delays_no_other() {
    let (mut replicas, mut scrub) = (Replicas { away: Some(2), ..Replicas::default() }, scrub());
    replicas.bad = [[BLOCKS - 1].into(), [].into(), [3].into()];
    let later = ScrubStep::Later("away".to_owned());
    assert_eq!(replicas.run(&mut scrub), later);
    assert!(replicas.bad[0].is_empty());
    replicas.compared.clear();
    assert_eq!(replicas.run(&mut scrub), later);
    assert!(
        replicas.compared.iter().all(|slots| slots.start == 0),
        "the scrub does not restart from the beginning"
    );
    replicas.away = None;
    assert_eq!(replicas.run(&mut scrub), ScrubStep::Done);
    assert_eq!(
        scrub.totals(),
        ScrubTotals { blocks: BLOCKS, repaired: 2, ..ScrubTotals::default() }
    );
}

#[test]
fn a_corrupt_block_does_not_count_as_repaired_when_its_replica_leaves_again() {
    let (mut replicas, mut scrub) = (Replicas::default(), scrub());
    replicas.bad[2].insert(3);
    for away in [Some(2), None, Some(2)] {
        replicas.away = away;
        scrub.compared(&replicas.walk(0..PART_SLOTS), 0);
    }
    assert_eq!(scrub.totals().repaired, 0);
}

#[test]
fn a_replica_that_is_behind_gets_an_engine_and_is_read() {
    let (mut replicas, mut scrub) = (Replicas { behind: Some(1), ..Replicas::default() }, scrub());
    replicas.bad[1].insert(3);
    assert_eq!(replicas.run(&mut scrub), ScrubStep::Done);
    assert_eq!(scrub.totals().repaired, 1);
}

fn id(lsn: u64) -> SnapshotId {
    SnapshotId::from_u128(lsn.into())
}

/// A scrub of the snapshots at LSNs 10, 20 and 30, of which the first is the parent of the others.
/// Two replicas list them, and one of those has applied none.
fn scrub_with_snapshots() -> Scrub {
    let report = |lsn, applied| SnapshotReport {
        id: id(lsn),
        lsn: Lsn::new(lsn),
        history: HistoryId::from_u128(1),
        blocks: BLOCKS,
        label: Vec::new(),
        parent: (applied && lsn > 10).then(|| id(10)),
        applied,
    };
    let listed = [false, true].map(|applied| [10, 20, 30].map(|lsn| report(lsn, applied)));
    scrub().with_snapshots(listed.into_iter().flatten())
}

#[test]
fn each_snapshot_is_read_once_above_its_parent_and_then_the_head() {
    let mut replicas = Replicas { snapshots: [10, 20, 30].map(id).into(), ..Replicas::default() };
    let mut scrub = scrub_with_snapshots();
    assert_eq!(scrub.percent(), 0);
    assert_eq!(replicas.run(&mut scrub), ScrubStep::Done);
    assert_eq!(replicas.compared_snapshots, [(id(10), 0), (id(20), 10), (id(30), 10)]);
    assert_eq!((replicas.compared.len(), scrub.percent()), (3, 100));
}

#[test]
fn the_children_of_a_deleted_snapshot_are_read_with_the_slots_that_they_inherit() {
    let mut replicas = Replicas { snapshots: [20, 30].map(id).into(), ..Replicas::default() };
    assert_eq!(replicas.run(&mut scrub_with_snapshots()), ScrubStep::Done);
    assert_eq!(replicas.compared_snapshots, [(id(10), 0), (id(20), 0), (id(30), 0)]);
}

#[test]
fn a_snapshot_is_repaired_in_place_also_on_a_replica_that_lacked_it() {
    let snapshots = [10, 20, 30].map(id).into();
    let mut replicas = Replicas { snapshots, behind: Some(1), ..Replicas::default() };
    replicas.bad_in_snapshots[1].extend([3, 4, BLOCKS - 1]);
    let mut scrub = scrub_with_snapshots();
    assert_eq!(replicas.run(&mut scrub), ScrubStep::Done);
    assert!(replicas.bad_in_snapshots[1].is_empty());
    assert_eq!((scrub.totals().repaired, scrub.totals().unrepaired), (3, 0));
}
