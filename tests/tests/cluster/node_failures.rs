//! Nodes die and return; the volume moves.

use crate::support::demo_cluster;
use holdfast_tests::cluster::Setup;
use holdfast_tests::verify::Load;
use holdfast_tests::verify::faults::{self, Fault, FaultImpact, OPERATIONS_MIN};

fn survive_on(setup: Setup, load: Load, these: &[Fault]) -> Vec<FaultImpact> {
    let cluster = demo_cluster(setup);
    let (report, seen) = faults::run_blocking(&cluster, load, these).unwrap();
    println!("{report}");
    report.verdict(OPERATIONS_MIN * these.len() as u64).unwrap();
    if these.contains(&Fault::ReplaceNode) {
        cluster.until_status_is_healthy(0);
    }
    seen
}

fn survive(seed: u64, these: &[Fault]) -> Vec<FaultImpact> {
    let seen = survive_on(Setup::three(), Load { seed, ..Load::default() }, these);
    for one in &seen {
        assert!(one.operations >= OPERATIONS_MIN && one.blocks_compared > 0, "{one}");
    }
    seen
}

#[test]
fn a_replicas_node_dies_and_returns() {
    survive(1, &[Fault::KillReplica, Fault::KillReplicaForLong, Fault::PauseReplica]);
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

/// Without a common order of the overlapping writes, the replicas would diverge.
#[test]
fn many_writers_overlap_on_single_blocks_and_across_slots() {
    for (seed, area, single_blocks) in [(11, 256 << 10, true), (12, 2 << 20, false)] {
        let load = Load { seed, area, single_blocks, depth: 32, moves: true, ..Load::default() };
        survive_on(Setup::three(), load, &[Fault::KillReplica, Fault::KillEngine]);
    }
}

#[test]
fn the_replica_of_a_lost_node_is_rebuilt_elsewhere() {
    let setup = Setup { nodes: 4, ..Setup::five_that_heal_soon() };
    let seen = survive_on(setup, Load { seed: 15, ..Load::default() }, &[Fault::ReplaceReplica; 2]);
    assert!(seen.iter().all(|one| one.errors == 0 && one.blocks_compared > 0), "{seen:?}");
}

/// Clients notice nothing, unless they were connected to the node that is killed.
#[test]
fn nodes_and_disks_are_replaced_and_restarted_in_turn() {
    let work = [Fault::ReplaceNode, Fault::ExchangeDisk, Fault::Service];
    let load = Load { seed: 17, ..Load::default() };
    for one in survive_on(Setup::five_that_heal_soon(), load, &work) {
        assert!(one.fault == Fault::ReplaceNode || one.unanswered == 0, "{one}");
    }
}
