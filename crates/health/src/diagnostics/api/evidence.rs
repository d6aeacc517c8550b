//! Adds a probe of the nodes to the evidence of a view, for `holdfast explain`.

use super::activity::ClusterLoad;
use crate::{
    context::HealthContext,
    diagnostics::{
        diagnosis::{Evidence, Neighbour, RebuildEvidence},
        probe,
    },
    view::{ClusterView, rebuild_progress, stale_reason},
};
use futures_util::future::join_all;
use holdfast_api::types::ActivitySort;
use holdfast_cluster::{
    Cluster, SILENT_MS,
    peer::{DiagnosticsQuery, DiagnosticsResponse, LoadSample, QueryError},
    security::volume_keys,
};
use holdfast_meta::{Catalogue, Volume};
use holdfast_types::{NodeId, VolumeId};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::timeout;

/// The timeout for a probe or a key check. It is generous, because a CPU-starved node answers late
/// and its answer matters most to the diagnosis.
const PROBE_MAX: Duration = probe::WINDOW.saturating_add(Duration::from_secs(3));
/// A diagnosis of the whole cluster traces this many top volumes from each of two rankings.
const TRACED_PER_RANKING: usize = 8;
/// For a volume, further nodes are probed for comparison until there are this many.
const COMPARED_NODES: usize = 5;
/// Each node pings this many others, so that a probe's cost grows linearly with the cluster.
const PINGED_NODES: usize = 8;

pub(super) async fn of_volume(context: &HealthContext, volume: &Volume) -> Evidence {
    let mut evidence = ClusterView::around(context, volume).await.evidence;
    // A volume that is being deleted has nothing to measure.
    if evidence.volumes.is_empty() {
        return evidence;
    }
    evidence.volumes.iter_mut().for_each(|stripe| stripe.is_shown = true);
    let (nodes, key_nodes) = nodes_to_ask(&evidence, volume);
    let traced = [volume.id];
    let keys =
        join_all(key_nodes.into_iter().map(|node| key_error(&context.cluster, node, volume.id)));
    let measured = measure(&context.cluster, &mut evidence, nodes, &traced);
    let (mut keys, ()) = tokio::join!(keys, measured);
    let others = further_key_nodes(&context.cluster.catalogue(), volume, &keys);
    let asked = others.into_iter().map(|node| key_error(&context.cluster, node, volume.id));
    keys.extend(join_all(asked).await.into_iter().filter(|it| it.1.is_none()));
    evidence.volumes[0].keys = keys;
    evidence
}

/// The nodes to probe for `volume`, and those to ask for its key.
fn nodes_to_ask(evidence: &Evidence, volume: &Volume) -> (Vec<NodeId>, Vec<NodeId>) {
    let involved = evidence.volumes.iter().flat_map(|stripe| stripe.nodes());
    let mut nodes: BTreeSet<NodeId> = involved.chain([evidence.me]).collect();
    for node in evidence.nodes.keys().filter(|node| evidence.is_up(**node)) {
        if nodes.len() < COMPARED_NODES {
            nodes.insert(*node);
        }
    }
    let needs_key = volume.attached.is_none() || evidence.volumes[0].not_serving.is_some();
    let key_nodes = match volume.attached {
        _ if !needs_key || volume.wrapped_key.is_none() => Vec::new(),
        Some(attached) if evidence.is_up(attached.node) => vec![attached.node],
        _ => nodes.iter().copied().filter(|node| evidence.is_up(*node)).collect(),
    };
    (Vec::from_iter(nodes), key_nodes)
}

/// If all `keys` of a detached volume are errors, its key may be on other nodes, such as idle
/// compute nodes.
fn further_key_nodes(
    catalogue: &Catalogue,
    volume: &Volume,
    keys: &[(NodeId, Option<String>)],
) -> Vec<NodeId> {
    let all_refuse =
        volume.attached.is_none() && !keys.is_empty() && keys.iter().all(|it| it.1.is_some());
    let others = catalogue.all_nodes().filter(|it| all_refuse && !it.is_restricted());
    others.map(|it| it.id).filter(|node| keys.iter().all(|it| it.0 != *node)).collect()
}

pub(super) async fn of_cluster(context: &HealthContext, load: &ClusterLoad) -> Evidence {
    let rankings = [ActivitySort::Latency, ActivitySort::Iops].map(|sort| load.ranked(sort));
    let traced: BTreeSet<_> =
        rankings.into_iter().flat_map(|it| it.into_iter().take(TRACED_PER_RANKING)).collect();
    let traced = Vec::from_iter(traced);
    let mut evidence = ClusterView::of_health(context, &traced).await.evidence;
    let nodes = evidence.nodes.keys().copied().collect();
    measure(&context.cluster, &mut evidence, nodes, &traced).await;
    evidence
}

/// Why `node` cannot obtain the volume's key, if it cannot.
async fn key_error(cluster: &Cluster, node: NodeId, id: VolumeId) -> (NodeId, Option<String>) {
    let error = match timeout(PROBE_MAX, volume_keys::can_serve(cluster, node, id)).await {
        Ok(result) => result.err().map(|error| error.cause.to_string()),
        Err(_) => Some(format!("the key source did not answer within {PROBE_MAX:?}")),
    };
    (node, error)
}

/// The probe of each node. Nodes that have long been silent are only pinged by the others, which
/// tells a node that is down from one that is cut off from this one.
fn plan_probes(
    evidence: &Evidence,
    nodes: &[NodeId],
    traced: &[VolumeId],
) -> Vec<(NodeId, DiagnosticsQuery)> {
    let probes = nodes.iter().enumerate().filter_map(|(at, node)| {
        evidence
            .nodes
            .get(node)
            .filter(|it| it.down.is_none() || it.silent_ms < Some(SILENT_MS))?;
        let others = nodes[at + 1..].iter().chain(&nodes[..at]);
        let peers = others.take(PINGED_NODES).copied().collect();
        Some((*node, DiagnosticsQuery::Probe { volumes: traced.to_vec(), peers }))
    });
    probes.collect()
}

/// Probes `nodes` and takes their load samples.
async fn measure(
    cluster: &Cluster,
    evidence: &mut Evidence,
    nodes: Vec<NodeId>,
    traced: &[VolumeId],
) {
    let probes = plan_probes(evidence, &nodes, traced);
    let probed: Vec<NodeId> = probes.iter().map(|it| it.0).collect();
    let ask = |node, query| super::ask(cluster, node, query, PROBE_MAX);
    let (probes, caches, memory, drives, loads) = tokio::join!(
        join_all(probes.into_iter().map(|(node, query)| ask(node, query))),
        join_all(probed.iter().map(|node| ask(*node, DiagnosticsQuery::MapCaches))),
        join_all(probed.iter().map(|node| ask(*node, DiagnosticsQuery::ShortOfMemory))),
        join_all(probed.iter().map(|node| ask(*node, DiagnosticsQuery::Drives))),
        super::loads(cluster, probed.clone())
    );
    for response in drives {
        if let Ok(DiagnosticsResponse::Drives(reports)) = response {
            evidence.drive_reports.extend(reports);
        }
    }
    for (((node, probe), caches), memory) in probed.iter().zip(probes).zip(caches).zip(memory) {
        let Some(node) = evidence.nodes.get_mut(node) else { continue };
        if let Ok(DiagnosticsResponse::ShortOfMemory(drives)) = memory {
            node.short_of_memory = drives;
        }
        if let Ok(DiagnosticsResponse::MapCaches(caches)) = caches {
            node.map_caches = caches;
        }
        match probe {
            Ok(DiagnosticsResponse::Probe(report)) => {
                (node.probe, node.down) = (Some(report), None)
            }
            Ok(_) => node.not_probed = Some(QueryError::Unexpected.to_string()),
            Err(error) => node.not_probed = Some(error.to_string()),
        }
    }
    // An election that has ended during the probe was not a loss of the quorum.
    evidence.stale = evidence.stale.take().and(stale_reason(&cluster.meta.status()));
    evidence.start_obstacle = cluster.start_obstacle();
    let catalogue = cluster.catalogue();
    for (node, sample) in loads {
        if let Ok(sample) = sample {
            add_load(evidence, &catalogue, node, &sample);
        }
    }
}

fn add_load(evidence: &mut Evidence, catalogue: &Catalogue, node: NodeId, sample: &LoadSample) {
    let rate = |count: u64| count.saturating_mul(1_000_000) / sample.interval_us.max(1);
    evidence.rebuilds.extend(sample.rebuilds.iter().filter_map(|rebuild| {
        Some(RebuildEvidence {
            stripe: rebuild.stripe,
            node,
            source: rebuild.source,
            progress: rebuild_progress::to_api(rebuild.progress)?,
        })
    }));
    // The stripes of a volume that share a shard are one neighbour.
    let mut loads = BTreeMap::<_, (u64, u64)>::new();
    for stripe in &sample.volumes {
        let (requests, bytes) = loads.entry((stripe.stripe.volume(), stripe.shard)).or_default();
        *requests = requests.saturating_add(stripe.io.requests());
        *bytes = bytes.saturating_add(stripe.io.bytes());
    }
    for ((volume, shard), (requests, bytes)) in loads {
        evidence.neighbours.extend(catalogue.volume(volume).map(|record| Neighbour {
            shown_id: record.shown_id(),
            attachment: record.current_attachment(),
            volume,
            name: record.shown_name(),
            engine: node,
            shard,
            iops: rate(requests),
            bytes_per_s: rate(bytes),
        }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::diagnostics::diagnosis::NodeEvidence;

    #[test]
    fn a_node_is_probed_unless_it_has_long_been_silent() {
        let nodes = [1, 2].map(NodeId::from_u128);
        for (is_down, silent_ms, is_probed) in [
            (false, Some(SILENT_MS), true),
            (true, None, true),
            (true, Some(SILENT_MS - 1), true),
            (true, Some(SILENT_MS), false),
        ] {
            let node =
                NodeEvidence { down: is_down.then(String::new), silent_ms, ..Default::default() };
            let evidence = Evidence { nodes: [(nodes[0], node)].into(), ..Evidence::default() };
            assert_eq!(plan_probes(&evidence, &nodes, &[]).len(), usize::from(is_probed));
        }
    }
}
