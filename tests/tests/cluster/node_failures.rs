//! Nodes die and return; the volume moves.

use crate::on_cluster;
use holdfast_tests::cluster::Setup;
use holdfast_tests::verify::Load;
use holdfast_tests::verify::faults::{self, Fault, FaultImpact, OPERATIONS_MIN};

fn survive(seed: u64, these: &[Fault]) -> Vec<FaultImpact> {
    on_cluster(Setup::three(), |cluster, dir| {
        let load = Load { seed, ..Load::default() };
        let outcome = faults::run_alone(cluster, load, these);
        let (report, seen) = outcome
            .unwrap_or_else(|error| panic!("{error}\nin {}\n{}", dir.display(), cluster.logs()));
        println!("{report}");
        let verdict = report.verdict(OPERATIONS_MIN * these.len() as u64);
        assert!(verdict.is_ok(), "{verdict:?}\nin {}\n{}", dir.display(), cluster.logs());
        for one in &seen {
            assert!(one.operations >= OPERATIONS_MIN && one.blocks_compared > 0, "{one}");
        }
        seen
    })
}

#[test]
fn a_replicas_node_dies_and_returns() {
    survive(1, &[Fault::KillReplica, Fault::KillReplica, Fault::PauseReplica]);
}

#[test]
fn a_replica_that_stays_away_is_taken_out_and_comes_back() {
    survive(2, &[Fault::KillReplicaForLong]);
}

#[test]
fn the_engines_node_dies_and_returns() {
    survive(3, &[Fault::KillEngine, Fault::RestartEngine, Fault::KillEngine]);
}

#[test]
fn the_volume_is_attached_elsewhere() {
    survive(4, &[Fault::Move, Fault::LoseEngine, Fault::Move]);
}

#[test]
fn an_engine_that_is_gone_is_replaced_while_clients_wait() {
    for one in survive(7, &[Fault::MoveEngine, Fault::LoseMovedEngine]) {
        assert_eq!((one.unanswered, one.errors), (0, 0), "{one}");
    }
}

/// Clients stay connected to one node, which relays their I/O while the engine moves away and back.
#[test]
fn the_engine_moves_and_clients_stay() {
    let moves = [
        Fault::MoveEngine,
        Fault::KillMovedEngine,
        Fault::StopMovedEngine,
        Fault::MoveEngine,
        Fault::MoveEngine,
    ];
    for one in survive(6, &moves) {
        assert_eq!((one.unanswered, one.errors), (0, 0), "{one}");
    }
}

#[test]
fn all_nodes_die_at_once() {
    survive(5, &[Fault::KillAll, Fault::KillAll]);
}
