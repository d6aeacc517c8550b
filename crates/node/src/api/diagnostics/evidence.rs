//! Gathers the evidence for a diagnosis: first the state of nodes, disks and volumes, and then a
//! probe of the nodes.

use super::{activity::ClusterLoad, health_summary::ClusterHealth};
use crate::{
    api::{
        backups::transfers,
        rebuild_progress,
        view::{ClusterView, stale_reason},
    },
    context::NodeContext,
    diagnostics::{
        PROBE_WINDOW,
        diagnosis::{
            DiskEvidence, Evidence, Neighbour, NodeEvidence, RebuildEvidence, ReplicaEvidence,
            Subject, VolumeEvidence,
        },
    },
    peer::{DiagnosticsQuery, DiagnosticsResponse, LoadSample, QueryError},
    security::volume_keys,
};
use futures_util::future::join_all;
use holdfast_api::types::{
    ActivitySort, DiskFullness, NodeRole, Transfer, VolumeBackups, VolumeStatus,
};
use holdfast_meta::{Catalogue, Volume};
use holdfast_types::{NodeId, VolumeId};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::timeout;

/// The time that a probe or a key source gets. A starved node answers late, and is the very node
/// that the diagnosis needs to hear from.
const PROBE_MAX: Duration = PROBE_WINDOW.saturating_add(Duration::from_secs(3));
/// A node that has not responded, and has renewed no lease for this long, is not probed.
const LONG_SILENT_MS: u64 = 3000;
/// For the cluster, this many volumes are traced by each of two rankings.
const TRACED_PER_RANKING: usize = 8;
/// For the cluster, at most this many volumes that are not served are examined.
const NOT_SERVING_MAX: usize = 100;
/// For a volume, further nodes are probed for comparison until there are this many.
const COMPARED_NODES: usize = 5;
/// Each node pings this many others, so that a probe's cost grows linearly with the cluster.
const PINGED_NODES: usize = 8;

pub(super) async fn of_volume(member: &NodeContext, volume: &Volume) -> Evidence {
    let mut evidence = states(member, Subject::Volume, &[volume]).await;
    let involved = evidence.volumes[0].nodes().chain([member.me.id]);
    let mut nodes: BTreeSet<NodeId> = involved.collect();
    for node in evidence.nodes.keys().filter(|node| evidence.is_up(**node)) {
        if nodes.len() < COMPARED_NODES {
            nodes.insert(*node);
        }
    }
    let (nodes, traced) = (Vec::from_iter(nodes), [volume]);
    let needs_key = volume.attached.is_none() || evidence.volumes[0].not_serving.is_some();
    let key_nodes = match volume.attached {
        _ if !needs_key || volume.wrapped_key.is_none() => Vec::new(),
        Some(attached) => vec![attached.node],
        None => nodes.clone(),
    };
    let key_nodes: Vec<_> = key_nodes.into_iter().filter(|node| evidence.is_up(*node)).collect();
    let keys = join_all(key_nodes.into_iter().map(|node| key_error(member, node, volume.id)));
    let measured = measure(member, &mut evidence, nodes, &traced);
    let (keys, backups, ()) = tokio::join!(keys, backups(member, Some(volume)), measured);
    evidence.volumes[0].keys = keys;
    Evidence { backups, ..evidence }
}

pub(super) async fn of_cluster(
    member: &NodeContext,
    load: &ClusterLoad,
    health: &ClusterHealth,
) -> Evidence {
    let catalogue = member.catalogue();
    let rankings = [ActivitySort::Latency, ActivitySort::Iops].map(|sort| load.ranked(sort));
    let traced = rankings.iter().flat_map(|ranked| ranked.iter().take(TRACED_PER_RANKING));
    let troubled = health.not_serving.iter().take(NOT_SERVING_MAX).chain(&health.worst);
    let examined = look_up(&catalogue, traced.clone().chain(troubled).copied().collect());
    let traced = look_up(&catalogue, traced.copied().collect());
    let mut evidence = states(member, Subject::Cluster(health.summary.volumes), &examined).await;
    let nodes = evidence.nodes.keys().copied().collect();
    let (backups, ()) =
        tokio::join!(backups(member, None), measure(member, &mut evidence, nodes, &traced));
    Evidence { backups, ..evidence }
}

/// See [`Evidence::backups`].
async fn backups(
    member: &NodeContext,
    only: Option<&Volume>,
) -> BTreeMap<String, (VolumeBackups, Vec<Transfer>)> {
    let catalogue = member.catalogue();
    let is_wanted = |it: &&Volume| {
        only.or_else(|| catalogue.by_name(&it.name)).is_some_and(|wanted| wanted.id == it.id)
    };
    let describe = |it: &Volume| (it.name.to_string(), (transfers::summary(it), Vec::new()));
    let mut all: BTreeMap<_, _> =
        catalogue.volumes_with_backups().filter(is_wanted).map(describe).collect();
    if !all.is_empty() {
        let listed = timeout(PROBE_MAX, transfers::list(member, only.map(|it| it.name.as_str())));
        for transfer in listed.await.unwrap_or_default() {
            all.entry(transfer.volume.clone()).or_default().1.push(transfer);
        }
    }
    all
}

fn look_up(catalogue: &Catalogue, ids: BTreeSet<VolumeId>) -> Vec<&Volume> {
    let mut volumes: Vec<_> = ids.into_iter().filter_map(|id| catalogue.volume(id)).collect();
    volumes.sort_by_key(|volume| &volume.name);
    volumes
}

/// Why `node` cannot obtain the volume's key, if it cannot.
async fn key_error(member: &NodeContext, node: NodeId, id: VolumeId) -> (NodeId, Option<String>) {
    let error = match timeout(PROBE_MAX, volume_keys::can_serve(member, node, id)).await {
        Ok(result) => result.err().map(|error| error.cause.to_string()),
        Err(_) => Some(format!("the key source did not answer within {PROBE_MAX:?}")),
    };
    (node, error)
}

/// The evidence that `holdfast status` also has, but only about `volumes`.
async fn states(member: &NodeContext, subject: Subject, volumes: &[&Volume]) -> Evidence {
    let catalogue = member.catalogue();
    let (view, statuses) = tokio::join!(
        ClusterView::without_volumes(member),
        ClusterView::some_volumes(member, &catalogue, volumes)
    );
    let nodes = view.nodes().into_iter().filter_map(|node| {
        let evidence = NodeEvidence {
            name: node.name,
            is_voter: matches!(node.role, NodeRole::Leader | NodeRole::Voter),
            down: (!node.online).then(|| node.error.unwrap_or_default()),
            silent_ms: node.silent_ms,
            metadata_fault: node.metadata_fault,
            ..NodeEvidence::default()
        };
        Some((node.id.parse().ok()?, evidence))
    });
    let disks = view.disks().into_iter().filter_map(|disk| {
        let id = disk.id.parse().ok()?;
        let over_limit = disk.used_percent.zip(disk.limits);
        let evidence = DiskEvidence {
            node: catalogue.disk(id).map_or(member.me.id, |disk| disk.node),
            path: disk.path,
            failure: disk.failure,
            used_percent: disk.used_percent,
            available_bytes: disk.available_bytes,
            // The catalogue learns of a full disk only after some seconds.
            is_nearly_full: disk.fullness != DiskFullness::Room
                || over_limit.is_some_and(|(used, limits)| used >= limits.nearly_full.min(99)),
            snapshot_warning: disk.space_warning,
        };
        Some((id, evidence))
    });
    Evidence {
        subject,
        me: member.me.id,
        stale: view.cluster().stale,
        nodes: nodes.collect(),
        disks: disks.collect(),
        volumes: volumes.iter().zip(statuses).map(|(it, status)| volume(it, status)).collect(),
        ..Evidence::default()
    }
}

fn volume(volume: &Volume, status: VolumeStatus) -> VolumeEvidence {
    // A status lists the replicas in the order of the set.
    let replicas = volume.set.all().zip(status.replicas).map(|(replica, status)| ReplicaEvidence {
        node: replica.node,
        disk: replica.disk,
        voter: status.voter,
        state: status.state,
    });
    let not_serving = match volume.attached {
        Some(_) => Some(status.state).filter(|state| state != "serving"),
        None => volume.revert.map(|_| "waiting to be reverted to a snapshot".to_owned()),
    };
    VolumeEvidence {
        id: volume.id,
        name: status.name,
        engine: volume.attached.map(|attached| attached.node),
        relays: volume.relays.iter().copied().collect(),
        not_serving,
        health: status.health,
        replicas_wanted: volume.replicas.into(),
        replicas: replicas.collect(),
        placement_problem: status.placement.problem,
        backups: status.backups,
        qos: status.qos,
        keys: Vec::new(),
    }
}

/// Probes `nodes` and takes their load samples. Nodes that have long been silent are only pinged by
/// the others, which tells a node that is down from one that is cut off from this one.
async fn measure(
    member: &NodeContext,
    evidence: &mut Evidence,
    nodes: Vec<NodeId>,
    traced: &[&Volume],
) {
    let volumes: Vec<VolumeId> = traced.iter().map(|volume| volume.id).collect();
    let (mut probed, mut probes) = (Vec::new(), Vec::new());
    for (at, node) in nodes.iter().enumerate() {
        let Some(state) = evidence.nodes.get(node) else { continue };
        if state.down.is_some() && state.silent_ms.is_some_and(|ms| ms >= LONG_SILENT_MS) {
            continue;
        }
        let others = nodes[at + 1..].iter().chain(&nodes[..at]);
        let peers = others.take(PINGED_NODES).copied().collect();
        let query = DiagnosticsQuery::Probe { volumes: volumes.clone(), peers };
        probed.push(*node);
        probes.push(super::ask(member, *node, query, PROBE_MAX));
    }
    let (probes, loads) = tokio::join!(join_all(probes), super::loads(member, probed.clone()));
    for (node, probe) in probed.iter().zip(probes) {
        let Some(node) = evidence.nodes.get_mut(node) else { continue };
        match probe {
            Ok(DiagnosticsResponse::Probe(report)) => {
                (node.probe, node.down) = (Some(report), None)
            }
            Ok(_) => node.not_probed = Some(QueryError::Unexpected.to_string()),
            Err(error) => node.not_probed = Some(error.to_string()),
        }
    }
    // An election that has ended during the probe was not a loss of the quorum.
    evidence.stale = evidence.stale.take().and(stale_reason(&member.meta.status()));
    let catalogue = member.catalogue();
    for (node, sample) in loads {
        if let Ok(sample) = sample {
            add_load(evidence, &catalogue, node, &sample);
        }
    }
}

fn add_load(evidence: &mut Evidence, catalogue: &Catalogue, node: NodeId, sample: &LoadSample) {
    let name = |id| catalogue.volume(id).map(super::health_summary::shown_name);
    let rate = |count: u64| count.saturating_mul(1_000_000) / sample.interval_us.max(1);
    evidence.rebuilds.extend(sample.rebuilds.iter().filter_map(|rebuild| {
        Some(RebuildEvidence {
            volume: rebuild.volume,
            node,
            source: rebuild.source,
            progress: rebuild_progress::to_api(rebuild.progress)?,
        })
    }));
    evidence.neighbours.extend(sample.volumes.iter().filter_map(|volume| {
        Some(Neighbour {
            volume: volume.volume,
            name: name(volume.volume)?,
            engine: node,
            shard: volume.shard,
            iops: rate(volume.io.requests()),
            bytes_per_s: rate(volume.io.bytes()),
        })
    }));
}
