//! Tests of the rule for failing paths.

use super::{DB, assert_problems, conditions::unprobed, healthy, node, silence};
use crate::diagnostics::diagnosis::{Conditions, Evidence};
use holdfast_api::types::{Cause::NetworkPartition, HealthState, Severity};
use holdfast_cluster::peer::{PathFault, Symptom};

/// Adds a fault that has just begun.
pub(super) fn fail(
    evidence: &mut Evidence,
    from: u128,
    to: u128,
    drops_only_large: bool,
) -> &mut PathFault {
    let faults = &mut evidence.nodes.get_mut(&node(from)).unwrap().path_faults;
    let symptom = if drops_only_large { Symptom::DropsLargePackets } else { Symptom::Cut };
    faults.push(PathFault { to: node(to), symptom, is_lasting: false, detour: None });
    faults.last_mut().unwrap()
}

#[test]
fn a_wrong_mtu_is_blamed_on_the_node_that_all_failing_paths_share() {
    for mut evidence in [healthy(), unprobed()] {
        fail(&mut evidence, 1, 2, true);
        assert_problems(&evidence, &[]);
        fail(&mut evidence, 1, 3, true).is_lasting = true;
        // The reports of the healthy nodes may be too large to arrive.
        (2..=3).for_each(|number| silence(&mut evidence, number));
        let explanation = assert_problems(&evidence, &[(NetworkPartition, "node1")]);
        assert!(explanation.findings[0].remedy.contains("MTU"));
        assert!(explanation.findings[0].remedy.contains("congested"));
    }
}

#[test]
fn a_node_behind_a_firewall_blames_itself_and_not_the_quorum() {
    let mut evidence = Evidence { stale: Some("no leader".to_owned()), ..unprobed() };
    (2..=3).for_each(|from| fail(&mut evidence, from, 1, false).is_lasting = true);
    assert_problems(&evidence, &[(NetworkPartition, "node1")]);
}

#[test]
fn a_node_that_is_cut_off_does_not_judge_an_engine_that_may_have_moved() {
    let mut evidence = Evidence { me: node(2), ..unprobed() };
    [1, 3].into_iter().for_each(|from| fail(&mut evidence, from, 2, false).is_lasting = true);
    evidence.volumes[0].not_serving = Some("is being attached".to_owned());
    assert_eq!(Conditions::of(&evidence).state(DB), HealthState::InDanger);
    evidence.stale = Some("no leader".to_owned());
    assert_eq!(Conditions::of(&evidence).state(DB), HealthState::Unknown);
}

#[test]
fn a_missing_dns_record_is_not_blamed_on_a_firewall() {
    let mut evidence = unprobed();
    for from in [1, 3] {
        let fault = fail(&mut evidence, from, 2, false);
        (fault.symptom, fault.is_lasting) = (Symptom::Unresolved, true);
    }
    let explanation = assert_problems(&evidence, &[(NetworkPartition, "node2")]);
    let finding = &explanation.findings[0];
    assert!(finding.summary.contains("DNS") && !finding.remedy.contains("firewall"));
}

#[test]
fn a_node_that_has_just_found_a_detour_does_not_blame_the_quorum() {
    let mut evidence = Evidence { stale: Some("no leader".to_owned()), ..unprobed() };
    fail(&mut evidence, 1, 2, false).detour = Some(node(3));
    assert_problems(&evidence, &[]);
}

#[test]
fn a_path_for_which_clients_wait_is_critical_and_shows_the_wait() {
    let mut evidence = healthy();
    (2..=3).for_each(|to| fail(&mut evidence, 1, to, true).is_lasting = true);
    evidence.long_waits.insert(DB.first_stripe(), vec![(node(1), 15_000)]);
    let explanation = assert_problems(&evidence, &[(NetworkPartition, "node1")]);
    let finding = &explanation.findings[0];
    assert_eq!(finding.severity, Severity::Critical);
    assert!(format!("{finding:?}").contains("oldest request on node1"), "{finding:?}");
    assert!(finding.remedy.contains("volume move db"), "{finding:?}");
}

#[test]
fn a_partitioned_engine_whose_waits_are_unknown_is_not_healthy() {
    let mut evidence = Evidence { me: node(2), unknown_waits: vec![node(1)], ..unprobed() };
    assert_eq!(Conditions::of(&evidence).unhealthy().count(), 0);
    (2..=3).for_each(|to| fail(&mut evidence, 1, to, true).is_lasting = true);
    assert_eq!(Conditions::of(&evidence).unhealthy().count(), 1);
}

#[test]
fn a_partitioned_relay_whose_waits_are_unknown_is_not_healthy() {
    let mut evidence = Evidence { me: node(2), unknown_waits: vec![node(3)], ..unprobed() };
    (1..=2).for_each(|to| fail(&mut evidence, 3, to, true).is_lasting = true);
    assert_eq!(Conditions::of(&evidence).unhealthy().count(), 0);
    evidence.volumes[0].relays.push(node(3));
    assert_eq!(Conditions::of(&evidence).unhealthy().count(), 1);
}

#[test]
fn an_engine_behind_a_firewall_may_still_be_serving() {
    let mut evidence = Evidence { me: node(2), ..unprobed() };
    (2..=3).for_each(|from| fail(&mut evidence, from, 1, false).is_lasting = true);
    silence(&mut evidence, 1);
    evidence.volumes[0].not_serving = Some("unreachable".to_owned());
    let found = Conditions::of(&evidence);
    let condition = found.of_volume(DB).find(|it| it.summary.contains("unknown whether")).unwrap();
    assert!(condition.remedy.contains("only if the clients on node1 hang"), "{condition:?}");
}
