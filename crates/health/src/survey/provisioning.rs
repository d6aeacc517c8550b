//! Finds the spread groups, local replicas and reservations that are not met (ADR 0111).

use holdfast_cluster::{
    Cluster, REPORT_MAX,
    peer::{PeerQuery, PeerResponse, ReservedQuery, SpaceQuery, SpaceResponse, TaskKind},
};
use holdfast_meta::{Catalogue, FeatureLevel, Volume, placement, planner::Rule};
use holdfast_types::{DriveId, NodeId, VolumeId};
use std::collections::{BTreeMap, BTreeSet};

/// The reserved bytes that each drive lacks.
pub(super) async fn shortfalls(cluster: &Cluster) -> BTreeMap<DriveId, u64> {
    let (catalogue, mut found) = (cluster.catalogue(), BTreeMap::new());
    let reserving = catalogue.drives().filter(|it| catalogue.reserved_bytes(it.id) > 0);
    let nodes: BTreeSet<_> = reserving.map(|it| it.node).collect();
    if nodes.is_empty() {
        return found;
    }
    let query = PeerQuery::SharedSpace(SpaceQuery::Reserved(ReservedQuery::Shortfalls));
    for answer in cluster.query_each(Vec::from_iter(nodes), query, REPORT_MAX).await.into_values() {
        if let Ok(PeerResponse::SharedSpace(SpaceResponse::Shortfalls(parts))) = answer {
            for (part, bytes) in parts.into_iter().filter(|it| it.1 > 0) {
                *found.entry(part.drive()).or_default() += bytes;
            }
        }
    }
    found
}

/// A task for each volume that is not where it should be, with its state.
pub(super) fn unmet(catalogue: &Catalogue) -> Vec<(VolumeId, TaskKind, String)> {
    // Nodes of earlier releases copy the tasks, and cannot decode these kinds.
    if catalogue.feature_level() < FeatureLevel::V8 {
        return Vec::new();
    }
    let mut unmet = placement::unmet(catalogue);
    // A shared node implies a shared zone.
    unmet.dedup_by(|later, earlier| later.0.id == earlier.0.id && later.1 == Rule::GroupZones);
    let tasks = unmet.into_iter().filter_map(|(volume, rule, could_spread)| {
        let (kind, state) = describe(catalogue, volume, rule, could_spread)?;
        Some((volume.id, kind, state))
    });
    tasks.collect()
}

fn describe(
    catalogue: &Catalogue,
    volume: &Volume,
    rule: Rule,
    could_spread: bool,
) -> Option<(TaskKind, String)> {
    if rule == Rule::Locality {
        let node = catalogue.node(catalogue.local_replica_node(volume)?)?;
        let kind = if node.is_compute { "compute node" } else { "node" };
        return Some((TaskKind::Locality, format!("it is used on {kind} {}", node.name)));
    }
    let (group, is_node) = (volume.active_group()?, rule == Rule::GroupNodes);
    let place = |id: NodeId| catalogue.node(id).map(|it| if is_node { &it.name } else { &it.zone });
    let own: BTreeSet<_> = volume.copies().filter_map(|it| place(it.node)).collect();
    let mut others = catalogue.spread_group(group.clone()).filter(|it| it.id != volume.id);
    let (other, shared) = others.find_map(|other| {
        let shared = other.copies().filter_map(|it| place(it.node)).find(|it| own.contains(it))?;
        Some((&other.name, shared))
    })?;
    // A group with more members than nodes has to share some, so that is only a note.
    let kind = if could_spread && volume.settings.replicas == 1 {
        TaskKind::SharedNode
    } else {
        TaskKind::SpreadGroup
    };
    let what = if is_node { "node" } else { "zone" };
    Some((kind, format!("it shares {what} {shared} with volume {other} of group {group}")))
}
