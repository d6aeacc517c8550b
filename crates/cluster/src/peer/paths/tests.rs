//! The paths from one of three voters to the other two.

use super::*;

const ME: NodeId = NodeId::from_u128(1);
const A: NodeId = NodeId::from_u128(2);
const B: NodeId = NodeId::from_u128(3);
const LOST: Outcome = Outcome {
    large: None,
    small: None,
    detour: None,
    cannot_connect: false,
    cannot_resolve: false,
};
const WORKS: Outcome = Outcome { large: Some(ReturnPath::Works), ..LOST };
const ONLY_SMALL: Outcome = Outcome { small: Some(ReturnPath::Works), ..LOST };

fn begin(table: &mut PathTable) -> Vec<Probe> {
    table.begin_round([(A, "a".to_owned()), (B, "b".to_owned())].into(), vec![ME, A, B])
}

fn run(table: &mut PathTable, rounds: u32, to_a: Outcome, to_b: Outcome) {
    for _ in 0..rounds {
        begin(table);
        table.record(A, to_a);
        table.record(B, to_b);
    }
}

#[test]
fn a_path_that_loses_large_packets_is_reported_until_it_recovers() {
    let table = &mut PathTable::new(ME);
    run(table, LASTING_ROUNDS - 1, ONLY_SMALL, WORKS);
    assert!(!table.faults()[0].is_lasting);
    run(table, 1, ONLY_SMALL, WORKS);
    let fault =
        PathFault { to: A, symptom: Symptom::DropsLargePackets, is_lasting: true, detour: None };
    assert_eq!(table.faults(), [fault]);
    table.record(A, WORKS);
    assert!(table.faults().is_empty());
}

#[test]
fn a_path_is_at_fault_only_while_its_peer_is_running() {
    let table = &mut PathTable::new(ME);
    run(table, 100, LOST, WORKS);
    assert!(table.faults().is_empty());
    for round in 1..=LASTING_ROUNDS {
        table.probed_by(A);
        run(table, 1, LOST, WORKS);
        assert_eq!(table.faults()[0].is_lasting, round == LASTING_ROUNDS);
    }
    run(table, SILENT_ROUNDS, LOST, WORKS);
    assert!(table.faults().is_empty());
}

#[test]
fn a_detour_is_used_once_it_has_worked_and_until_the_path_recovers() {
    let (table, via_b) = (&mut PathTable::new(ME), Some((B, "b".to_owned())));
    run(table, 1, LOST, WORKS);
    assert_eq!(begin(table)[0].detour, via_b);
    assert_eq!(table.detour(A, "a"), None);
    run(table, 1, Outcome { detour: Some(B), ..LOST }, WORKS);
    assert_eq!(table.detour(A, "a"), via_b);
    assert_eq!(table.detour(A, "moved"), None);
    assert_eq!(table.probed_by(A), ReturnPath::Fails);
    run(table, 1, WORKS, WORKS);
    assert_eq!(table.detour(A, "a"), None);
}

#[test]
fn only_a_working_majority_isolates_a_node() {
    let table = &mut PathTable::new(ME);
    run(table, 1, ONLY_SMALL, WORKS);
    assert_eq!(table.probed_by(A), ReturnPath::Isolated);
    run(table, 1, ONLY_SMALL, ONLY_SMALL);
    assert_eq!(table.probed_by(A), ReturnPath::Fails, "this node reaches no majority itself");

    let isolated = Outcome { large: Some(ReturnPath::Isolated), ..LOST };
    run(table, 100, isolated, WORKS);
    run(table, ISOLATED_ROUNDS - 1, isolated, isolated);
    assert!(!table.is_isolated());
    run(table, 1, isolated, isolated);
    assert!(table.is_isolated());
    run(table, 1, isolated, LOST);
    assert!(!table.is_isolated(), "the last other voter needs this node");
}

#[test]
fn a_path_that_blocks_new_connections_is_no_mtu_fault_and_forwards_nothing() {
    let table = &mut PathTable::new(ME);
    run(table, 1, Outcome { cannot_connect: true, ..ONLY_SMALL }, WORKS);
    assert_eq!(table.faults()[0].symptom, Symptom::BlocksNewConnections);
    assert_eq!(table.working_address(A), None);
    assert!((0..THOROUGH_EVERY).all(|_| begin(table)[0].is_thorough));
    assert_eq!((0..THOROUGH_EVERY).filter(|_| begin(table)[1].is_thorough).count(), 1);
}

#[test]
fn a_failed_lookup_is_a_fault_only_while_the_peer_is_running() {
    let table = &mut PathTable::new(ME);
    let unresolved = Outcome { cannot_connect: true, cannot_resolve: true, ..LOST };
    for small in [ONLY_SMALL.small, None] {
        run(table, 1, Outcome { small, ..unresolved }, WORKS);
        assert_eq!(table.faults()[0].symptom, Symptom::Unresolved);
    }
    run(table, SILENT_ROUNDS, unresolved, WORKS);
    assert!(table.faults().is_empty());
}

#[test]
fn a_round_in_which_either_end_runs_late_is_no_evidence() {
    let isolated = Outcome { large: Some(ReturnPath::Isolated), ..LOST };
    let failed = Outcome { small: isolated.large, ..LOST };
    for late in [ME, A] {
        let table = &mut PathTable::new(ME);
        for _ in 0..100 {
            table.record_late(late);
            run(table, 1, failed, isolated);
        }
        assert!(!table.faults()[0].is_lasting && !table.is_isolated());
        assert_eq!(table.probed_by(A), ReturnPath::Fails);
        run(table, LASTING_ROUNDS, failed, isolated);
        assert!(table.faults()[0].is_lasting && table.is_isolated());
    }
}
