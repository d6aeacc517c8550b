//! Lists and adopts orphans: volumes that have replicas on disk but are missing from the catalogue.
//! Either the catalogue has lost their creation, or a restored disk their deletion.

mod plan;

use holdfast_api::types::{ApiResult, StrayVolume};
use holdfast_cluster::{
    Cluster, REPORT_MAX,
    api::errors,
    name_of,
    peer::{OrphanReplica, PeerQuery, PeerResponse},
};
use holdfast_local::clock::now_ms;
use holdfast_types::{BLOCK_BYTES, NodeId, VolumeId};
use plan::{OrphansByVolume, Refusal};
use std::collections::BTreeSet;

/// Collects the orphaned replicas of all reachable nodes.
async fn collect(cluster: &Cluster) -> OrphansByVolume {
    let nodes = cluster.catalogue().storage_nodes().map(|node| node.id).collect();
    let mut found = OrphansByVolume::new();
    for (node, answer) in cluster.query_each(nodes, PeerQuery::Orphans, REPORT_MAX).await {
        // Earlier releases do not support this query.
        if let Ok(PeerResponse::Orphans(orphans)) = answer {
            for orphan in orphans {
                found.entry(orphan.label.stripe.volume()).or_default().push((node, orphan));
            }
        }
    }
    plan::ranked(found)
}

pub async fn list(cluster: &Cluster) -> Vec<StrayVolume> {
    let shown = |(id, orphans): (VolumeId, Vec<(NodeId, OrphanReplica)>)| {
        let best = orphans.first().map(|(_, orphan)| &orphan.label);
        let replica_label = best.and_then(|report| report.replica_label.as_ref());
        let logged = best.map_or(0, |report| report.blocks * BLOCK_BYTES as u64);
        let mut seen = BTreeSet::new();
        let nodes = orphans.iter().map(|(node, _)| *node).filter(|node| seen.insert(*node));
        StrayVolume {
            id: id.to_string(),
            name: replica_label.map(|it| it.name.to_string()),
            size_bytes: replica_label.map_or(logged, |it| it.size_bytes.max(logged)),
            replicas: replica_label.map(|it| it.replicas),
            nodes: nodes.map(|node| name_of(cluster, node)).collect(),
        }
    };
    collect(cluster).await.into_iter().map(shown).collect()
}

/// Adopts an orphan by its id, or by its name if that is unique. Returns the adopted volume's name.
pub async fn adopt(cluster: &Cluster, which: &str) -> ApiResult<String> {
    // The barrier keeps a volume that was just adopted from still appearing as an orphan.
    errors::catch_up(cluster).await?;
    let orphans = collect(cluster).await;
    let plan = plan::adoption(&cluster.catalogue(), orphans, which, (cluster.last_gap(), now_ms()));
    let (id, commands) = plan.map_err(|it| it.into_error(cluster))?;
    cluster.propose_all(commands).await.map_err(|error| errors::refused(cluster, error))?;
    errors::catch_up(cluster).await?;
    let deleted = || Refusal::Deleted(which.to_owned()).into_error(cluster);
    let volume = cluster.volume(id).ok_or_else(deleted)?;
    let event = format!("volume {}: adopted from the replicas found on disks", volume.name);
    cluster.events.record(event);
    Ok(volume.shown_name())
}
