//! Finds the nodes that respond but must get no work, and the engines that keep clients waiting on them.
//!
//! A slow start alone causes no failover, because a new engine would only repeat it.

use crate::cluster::{BrokenPaths, NodeStates};
use holdfast_meta::{Catalogue, StripeRef, Volume, repair_controller::ObservedState};
use holdfast_types::NodeId;
use std::collections::BTreeSet;

/// The volumes whose engines the planner considers, which it does with their first stripes.
pub(super) fn volumes_of<'a>(stripes: &[StripeRef<'a>]) -> impl Iterator<Item = &'a Volume> {
    stripes.iter().filter(|it| it.id.is_first()).map(|it| it.volume)
}

/// Keeps the planner from sending engines and new replicas to an unfit node, or behind broken paths.
pub(super) fn avoid_unfit_nodes(
    (states, paths): (&NodeStates, &BrokenPaths),
    catalogue: &Catalogue,
    stripes: &[StripeRef<'_>],
    observed: &mut ObservedState,
) {
    let answering = || states.reports().map(|(node, _)| node);
    let unfit: BTreeSet<NodeId> = answering().filter(|it| states.unfit(*it).is_some()).collect();
    let mut doubtful = unfit.clone();
    doubtful.extend(answering().filter(|node| paths.lost_peers(*node) > 0));
    if doubtful.is_empty() {
        return;
    }
    let is_up = |node: NodeId| states.report(node).is_some();
    for volume in stripes.chunk_by(|a, b| a.volume.id == b.volume.id).map(|it| it[0].volume) {
        let is_sick =
            |node| unfit.contains(&node) || paths.cut_off(catalogue, (volume.id, node), is_up);
        let has_choice = volume.attached.is_none()
            || observed.served.contains_key(&volume.id.first_stripe())
            || catalogue.next_engine_node(volume, |node| is_up(node) && !is_sick(node)).is_some();
        // A volume without an engine has nothing to lose on the only nodes that are left, provided
        // that they learn of it.
        let is_barred = |node: &NodeId| match has_choice {
            true => is_sick(*node),
            false => states.unfit(*node).is_some_and(|it| it.stops_catalogue()),
        };
        let barred = doubtful.iter().copied().filter(is_barred);
        observed.unfit_hosts.extend(barred.map(|node| (volume.id, node)));
    }
    // One broken link does not show which of its ends is sick.
    let mut sick = paths.suspects();
    sick.retain(|node| paths.lost_peers(*node) > 1);
    sick.extend(unfit);
    let drives = catalogue.drives().filter(|drive| sick.contains(&drive.node));
    observed.avoided_drives.extend(drives.map(|drive| drive.id));
}

/// Whether a relayed volume waits for its engine to start, or to enforce a reservation.
pub(super) fn awaits_engine(states: &NodeStates, catalogue: &Catalogue, volume: &Volume) -> bool {
    let Some(report) = volume.attached.and_then(|it| states.report(it.node)) else { return false };
    let is_ready =
        volume.stripes().all(|stripe| report.engine(stripe.id).is_some_and(|it| it.serving))
            && catalogue.enforces(volume.id, catalogue.reservations(volume.id).fence);
    !is_ready && volume.has_remote_clients()
}

/// Returns the nodes that cannot run the volume's engine, if its own node is among them and
/// another node can.
pub(super) fn unable_nodes(
    (states, paths): (&NodeStates, &BrokenPaths),
    volume: &Volume,
) -> Option<Vec<NodeId>> {
    let (mut has_able, mut unable) = (false, Vec::new());
    for (&node, state) in &states.known {
        let Some(vitals) = &state.vitals else { continue };
        let reaches = |peer: NodeId| {
            states.report(peer).is_some()
                && !paths.0.contains(&(node, peer))
                && vitals.unreachable.iter().all(|it| it.0 != peer)
        };
        let has_quorum = |stripe: StripeRef<'_>| {
            let voters = &stripe.set.members;
            2 * voters.iter().filter(|it| reaches(it.node)).count() > voters.len()
        };
        match state.unfit().is_none() && volume.stripes().all(has_quorum) {
            true => has_able = true,
            false => unable.push(node),
        }
    }
    (has_able && unable.contains(&volume.attached?.node)).then_some(unable)
}
