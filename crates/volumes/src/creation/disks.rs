//! Asks nodes about the disks that a new volume could use.

use super::plan::Survey;
use holdfast_cluster::{Cluster, Scope, peer::Topic};
use holdfast_local::space::utilizations;
use holdfast_types::{DiskId, NodeId};
use std::collections::BTreeSet;

/// Adds the states of `nodes` to a survey. This node's failing paths count too.
pub(super) async fn survey(cluster: &Cluster, nodes: Vec<NodeId>, survey: &mut Survey) {
    let scope = Scope::disks(nodes.iter().copied().chain([cluster.me.id]));
    let topics = [Topic::Report, Topic::Vitals, Topic::Faults, Topic::Spaces, Topic::PathFaults];
    let states = cluster.states(&scope, &topics).await;
    survey.asked.extend(nodes);
    survey.healthy.extend(states.usable_disks());
    survey.paths.0.extend(states.broken_paths().0);
    survey.observed.spaces.extend(utilizations(&states.spaces()));
}

/// The disks of `nodes` that can take a replica.
pub(super) async fn healthy_disks(cluster: &Cluster, nodes: Vec<NodeId>) -> BTreeSet<DiskId> {
    let topics = [Topic::Report, Topic::Vitals, Topic::Faults];
    cluster.states(&Scope::disks(nodes), &topics).await.usable_disks()
}
