//! Short campaigns of `holdfast-verify --operate` and `--chaos`.

use crate::support::in_scratch;
use holdfast_tests::chaos::{Campaign, FaultKind, OPERATIONS_MIN};
use holdfast_tests::operate::{self, Event, Scenario, Sickness, Totals};

/// Counts the campaign's planned faults by kind.
fn planned(campaign: &Campaign) -> [u64; FaultKind::KINDS.len()] {
    let mut counts = [0; FaultKind::KINDS.len()];
    for phase in (1..=campaign.phases).map(|number| campaign.phase(number)) {
        for fault in phase.faults {
            counts[fault.what.kind()] += 1;
        }
    }
    counts
}

fn survive(scenario: &Scenario) -> Totals {
    let (campaign, mut totals) = (&scenario.campaign, Totals::default());
    in_scratch(|dir| {
        let outcome = operate::run(dir, scenario, &mut totals);
        let outcome = outcome.unwrap_or_else(|error| panic!("{error}\nin {}", dir.display()));
        println!("{outcome}");
        let report = &outcome.report;
        assert!(report.operations() >= campaign.phases * OPERATIONS_MIN, "{outcome}");
        assert!(report.unanswered > 0, "no fault interrupted an operation: {outcome}");
        assert!(outcome.epochs > 1, "the engine never restarted: {outcome}");
        assert!(outcome.blocks_compared > 0, "{outcome}");
        let snapshots = outcome.snapshots;
        assert!(snapshots.degraded > 0, "no snapshot succeeded under a fault: {outcome}");
        assert!(snapshots.verified > 0, "{outcome}");
        for (kind, planned) in FaultKind::KINDS.iter().zip(planned(campaign)) {
            let injected = outcome.fault_counts.get(kind).copied().unwrap_or(0);
            assert_eq!(injected, planned, "{kind}: {outcome}");
        }
    });
    totals
}

/// A campaign with TLS, encryption, small disks that fill up, and kills that lose unflushed data.
fn on_three() -> Campaign {
    let (nodes, phases) = (3, 3);
    Campaign {
        nodes,
        phases,
        tight: true,
        withhold: true,
        block_bytes: 512,
        secure: true,
        ..Campaign::draw(24, 1)
    }
}

/// Five nodes: two more than the volume has replicas, with voters that tolerate two failures.
fn on_five() -> Campaign {
    let (nodes, phases) = (5, 2);
    Campaign { nodes, phases, tight: false, block_bytes: 4096, ..Campaign::draw(52, 1) }
}

#[test]
fn three_nodes_survive_overlapping_faults() {
    survive(&Scenario { campaign: on_three(), ..Scenario::chaos(24, 1) });
}

#[test]
fn two_clusters_and_a_bucket_match_the_model() {
    let events = vec![Event::RecoverWest, Event::Nothing];
    let totals = survive(&Scenario {
        campaign: on_five(),
        events,
        tenants: vec![1, 3],
        sicknesses: Vec::new(),
        steps_min: 7,
        ..Scenario::draw(52, 1)
    });
    println!("{totals}");
    for check in ["volumes compared", "backups compared", "recoveries from an export"] {
        assert!(totals.checks.contains_key(check), "no {check}");
    }
}

#[test]
fn real_processes_pass_a_quiet_fault_and_a_rollback() {
    let events = vec![Event::QuietFaults, Event::RestoredImages];
    let mut scenario =
        Scenario { events, ..Scenario::draw(1, 1) }.holding(vec![Sickness::NewConnections]);
    let mut totals = Totals::default();
    scenario.campaign.nodes = 3;
    in_scratch(|dir| {
        let outcome = operate::run(dir, &scenario, &mut totals);
        outcome.unwrap_or_else(|error| panic!("{error}\nin {}", dir.display()));
    });
    for check in ["reports judged", "volumes judged after a rollback"] {
        assert!(totals.checks.contains_key(check), "no {check}");
    }
}

#[test]
fn the_two_campaigns_have_every_kind_of_fault() {
    let (three, five) = (planned(&on_three()), planned(&on_five()));
    for ((kind, three), five) in FaultKind::KINDS.iter().zip(three).zip(five) {
        println!("{kind:<12} {three:>3} {five:>3}");
        assert!(three + five > 0, "{kind}");
    }
}

#[test]
fn twelve_campaigns_in_a_row_have_every_lasting_fault() {
    let drawn: Vec<_> = (3..15).flat_map(|number| Scenario::draw(9, number).sicknesses).collect();
    for kind in <Sickness as clap::ValueEnum>::value_variants() {
        assert!(drawn.contains(kind), "{kind:?}");
    }
}
