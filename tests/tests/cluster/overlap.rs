//! Many writers overlap on a few blocks. Without a common write order, the replicas would diverge.

use crate::on_cluster;
use holdfast_tests::cluster::Setup;
use holdfast_tests::verify::Load;
use holdfast_tests::verify::faults::{self, Fault, OPERATIONS_MIN};
use std::time::Duration;

fn overlap(load: Load) {
    on_cluster(Setup::three(), |cluster, dir| {
        let sequence = [Fault::KillReplica, Fault::KillEngine];
        let (report, _) = faults::run_alone(cluster, load, &sequence)
            .unwrap_or_else(|error| panic!("{error}\nin {}", dir.display()));
        println!("{report}");
        let verdict = report.verdict(OPERATIONS_MIN * sequence.len() as u64);
        assert!(verdict.is_ok(), "{verdict:?}\nin {}\n{}", dir.display(), cluster.logs());
    });
}

const MANY: Load = Load {
    seed: 11,
    connections: 4,
    depth: 32,
    discard: true,
    hang: Duration::from_secs(30),
    moves: true,
    identifies: false,
    area: 256 << 10,
    single_blocks: true,
    rest: std::time::Duration::ZERO,
};

#[test]
fn single_blocks() {
    overlap(MANY);
}

#[test]
fn sizes_that_cross_blocks_and_slots() {
    overlap(Load { seed: 12, area: 2 << 20, single_blocks: false, ..MANY });
}
