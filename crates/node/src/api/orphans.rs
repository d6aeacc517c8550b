//! Lists and adopts orphans: volumes that have replicas on disk but are missing from the catalogue.
//! Either the catalogue has lost their creation, or a restored disk their deletion.

use super::errors;
use crate::{
    clock::now_ms,
    cluster::{PROPOSE_MAX, name_of},
    context::NodeContext,
    peer::{OrphanReplica, PeerQuery, PeerResponse},
};
use holdfast_api::types::{ErrorBody, ErrorCode, StrayVolume};
use holdfast_meta::{Command, Incarnation, LifecyclePhase, Rejected, ReplicaMember as Copy};
use holdfast_types::{BLOCK_BYTES, Epoch, NodeId, VolumeId};
use std::{collections::BTreeMap, collections::BTreeSet, time::Duration};
use tokio::task::JoinSet;

const QUERY_TIMEOUT: Duration = Duration::from_millis(1500);

/// The orphaned replicas of each volume, with their nodes.
type OrphansByVolume = BTreeMap<VolumeId, Vec<(NodeId, OrphanReplica)>>;

/// Collects the orphaned replicas of all reachable nodes.
async fn collect(context: &NodeContext) -> OrphansByVolume {
    let mut asked = JoinSet::new();
    let nodes: Vec<NodeId> =
        context.cluster.catalogue().storage_nodes().map(|node| node.id).collect();
    for node in nodes {
        let context = context.clone();
        asked.spawn(async move {
            (node, context.cluster.query(node, PeerQuery::Orphans, QUERY_TIMEOUT).await)
        });
    }
    let mut found = OrphansByVolume::new();
    while let Some(answered) = asked.join_next().await {
        // Earlier releases do not support this query.
        if let Ok((node, Ok(PeerResponse::Orphans(orphans)))) = answered {
            for orphan in orphans {
                found.entry(orphan.label.volume.volume()).or_default().push((node, orphan));
            }
        }
    }
    for orphans in found.values_mut() {
        // Within each stripe, the replica with the most recent label comes first.
        orphans.sort_by_key(|(node, OrphanReplica { label: report, .. })| {
            let rank = report.replica_label.as_ref().map(|replica_label| replica_label.rank());
            (report.volume, std::cmp::Reverse((rank, report.promised)), *node)
        });
    }
    found
}

pub(super) async fn list(context: &NodeContext) -> Vec<StrayVolume> {
    let shown = |(id, orphans): (VolumeId, Vec<(NodeId, OrphanReplica)>)| {
        let best = orphans.first().map(|(_, orphan)| &orphan.label);
        let replica_label = best.and_then(|report| report.replica_label.as_ref());
        let logged = best.map_or(0, |report| report.blocks * BLOCK_BYTES as u64);
        let (mut nodes, mut seen) =
            (Vec::from_iter(orphans.iter().map(|(node, _)| *node)), BTreeSet::new());
        nodes.retain(|node| seen.insert(*node));
        StrayVolume {
            id: id.to_string(),
            name: replica_label.map(|replica_label| replica_label.name.to_string()),
            size_bytes: replica_label
                .map_or(logged, |replica_label| replica_label.size_bytes.max(logged)),
            replicas: replica_label.map(|replica_label| replica_label.replicas),
            nodes: nodes.into_iter().map(|node| name_of(&context.cluster, node)).collect(),
        }
    };
    collect(context).await.into_iter().map(shown).collect()
}

/// Adopts an orphan by its id, or by its name if that is unique. Returns the adopted volume's name.
pub(super) async fn adopt(context: &NodeContext, which: &str) -> Result<String, ErrorBody> {
    let no =
        |code, message: String| Err(ErrorBody::new(code, message, "see `holdfast volume adopt`"));
    // The floor exceeds the epochs that the replicas have seen, and dates the volume's settings.
    let floor = Epoch::new(match context.cluster.last_gap() {
        Incarnation::FIRST => now_ms().saturating_mul(1000),
        gap => gap.0,
    });
    // The barrier keeps a volume that was just adopted from still appearing as an orphan.
    let barrier = context.cluster.meta.read_barrier(PROPOSE_MAX).await;
    barrier.map_err(|error| errors::refused(&context.cluster, error))?;
    let is_requested = |(id, orphans): &(VolumeId, Vec<(NodeId, OrphanReplica)>)| {
        let replica_labels =
            || orphans.iter().filter_map(|(_, orphan)| orphan.label.replica_label.as_ref());
        id.to_string() == which
            || replica_labels().any(|replica_label| replica_label.name.as_str() == which)
    };
    let mut found = collect(context).await.into_iter().filter(is_requested);
    let (id, orphans) = match (found.next(), found.next()) {
        (Some(only), None) => only,
        (None, _) if context.cluster.last_gap() == Incarnation::FIRST => {
            let message = format!("there is nothing to adopt: no disk has such a volume: {which}");
            return no(ErrorCode::Conflict, message);
        }
        (None, _) => return no(ErrorCode::NotFound, format!("no disk has such a volume: {which}")),
        (Some(_), Some(_)) => {
            return no(
                ErrorCode::Conflict,
                format!("several volumes were named {which}: specify one by its id"),
            );
        }
    };
    // The catalogue refuses this too, but release 0.7 would adopt a stripe that is already gone.
    if context.cluster.catalogue().volume(id).is_some_and(|it| it.phase == LifecyclePhase::Deleting)
    {
        return Err(errors::refused(&context.cluster, Rejected::Deleting(id).into()));
    }
    // The first stripe goes first, because only its record lets an operator see and delete the others.
    for stripe in id.stripes() {
        let own = orphans.iter().find(|(_, orphan)| orphan.label.volume == stripe);
        let (node, OrphanReplica { disk, label }) = own.unwrap_or(&orphans[0]);
        let member = Copy { replica: label.replica, node: *node, disk: *disk, ready: true };
        let (report, member) = match own {
            Some(_) => (label.clone(), member),
            None => label.placeholder(stripe, member),
        };
        let command = Command::Adopt { report: Box::new(report), member, floor };
        context
            .cluster
            .propose(command)
            .await
            .map_err(|error| errors::refused(&context.cluster, error))?;
    }
    errors::catch_up(&context.cluster).await?;
    let Some(volume) = context.cluster.volume(id) else {
        return no(ErrorCode::NotFound, format!("volume {which} was deleted meanwhile"));
    };
    context
        .cluster
        .events
        .record(format!("volume {}: adopted from the replicas found on disks", volume.name));
    Ok(volume.shown_name())
}
