//! Finds the nodes that respond but must get no work, and the engines that keep clients waiting on them.
//!
//! A slow start alone causes no failover, because a new engine would only repeat it.

use holdfast_cluster::{BrokenPaths, NodeStates, peer::EngineReport};
use holdfast_meta::{Catalogue, StripeRef, Volume, repair_controller::ObservedState};
use holdfast_types::{NodeId, StripeId};

/// The volumes whose engines the planner considers, which it does with their first stripes.
pub(super) fn volumes_of<'a>(stripes: &[StripeRef<'a>]) -> impl Iterator<Item = &'a Volume> {
    stripes.iter().filter(|it| it.id.is_first()).map(|it| it.volume)
}

/// Whether `node` applies no changes of the catalogue. No other fault keeps an engine from starting.
fn misses_changes(states: &NodeStates, node: NodeId) -> bool {
    states.unfit(node).is_some_and(|it| it.stops_catalogue())
}

/// Whether `node` runs the engine of `stripe` only because it has missed the end of its attachment.
pub(super) fn is_left_over(
    states: &NodeStates,
    catalogue: &Catalogue,
    (node, stripe): (NodeId, StripeId),
) -> bool {
    misses_changes(states, node)
        && catalogue.volume(stripe.volume()).and_then(|it| catalogue.engine_node(it)) != Some(node)
}

/// Keeps the planner from sending engines and new replicas to an unfit node, or behind broken paths.
pub(super) fn avoid_unfit_nodes(
    (states, paths): (&NodeStates, &BrokenPaths),
    catalogue: &Catalogue,
    stripes: &[StripeRef<'_>],
    observed: &mut ObservedState,
) {
    let answering = || states.reports().map(|(node, _)| node);
    observed.unfit_nodes = answering().filter(|it| states.unfit(*it).is_some()).collect();
    let is_doubtful = |node: &NodeId| misses_changes(states, *node) || paths.lost_peers(*node) > 0;
    let doubtful: Vec<NodeId> = answering().filter(is_doubtful).collect();
    let is_up = |node: NodeId| states.report(node).is_some();
    let volumes = stripes.chunk_by(|a, b| a.volume.id == b.volume.id).map(|it| it[0].volume);
    for volume in volumes.take_while(|_| !doubtful.is_empty()) {
        let is_cut_off = |node| paths.cut_off(catalogue, (volume.id, node), is_up);
        // A volume without an engine has nothing to lose on the only nodes that are left.
        let has_choice = volume.attached.is_none()
            || observed.served.contains_key(&volume.id.first_stripe())
            || catalogue.next_engine_node(volume, |it| is_up(it) && !is_cut_off(it)).is_some();
        let barred = doubtful
            .iter()
            .filter(|it| misses_changes(states, **it) || has_choice && is_cut_off(**it));
        observed.unfit_hosts.extend(barred.map(|node| (volume.id, *node)));
    }
    observed.broken_paths.clone_from(&paths.0);
    let mut sick = paths.culprits();
    sick.extend(&observed.unfit_nodes);
    let drives = catalogue.drives().filter(|drive| sick.contains(&drive.node));
    observed.avoided_drives.extend(drives.map(|drive| drive.id));
}

/// Whether a relayed volume waits for its engine to start, or to enforce a reservation.
pub(super) fn awaits_engine(states: &NodeStates, catalogue: &Catalogue, volume: &Volume) -> bool {
    let Some(report) = volume.attached.and_then(|it| states.report(it.node)) else { return false };
    // The engine of an earlier attachment may still be running.
    let since = volume.attachment_generation.map(|it| it.since);
    let serves = |it: &EngineReport| it.serving && since.is_none_or(|since| it.epoch > since);
    let is_ready = volume.stripes().all(|stripe| report.engine(stripe.id).is_some_and(serves))
        && catalogue.enforces(volume.id, catalogue.reservations(volume.id).fence);
    !is_ready && volume.has_remote_clients()
}

/// Whether the engine's node has missed a further user of the volume, and has no clients of its own. A
/// failover would cut those off, because the node would not learn that it has to relay.
pub(super) fn must_yield(states: &NodeStates, volume: &Volume) -> bool {
    let Some(report) = volume.attached.and_then(|it| states.report(it.node)) else { return false };
    report.stale_volume(volume.id).is_some_and(|it| !it.has_clients)
        && !report.missed_users(volume).is_empty()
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
        match !misses_changes(states, node) && volume.stripes().all(has_quorum) {
            true => has_able = true,
            false => unable.push(node),
        }
    }
    (has_able && unable.contains(&volume.attached?.node)).then_some(unable)
}
