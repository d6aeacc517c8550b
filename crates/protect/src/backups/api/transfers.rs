//! Describes transfers, from the catalogue and from the nodes that run them.

use crate::backups::Backups;
use futures_util::future::join_all;
use holdfast_api::types::{Transfer, TransferKind, VolumeBackups};
use holdfast_cluster::{
    Cluster, NodeStates, REPORT_MAX, name_of,
    peer::{BackupQuery, PeerQuery, PeerResponse, QueryError, TransferReport, TransferRole},
    security::volume_keys,
};
use holdfast_meta::{Catalogue, InflowStage, TargetName, Volume};
use holdfast_types::{NodeId, VolumeId};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// The timeout for a check of a key. A key server that hangs has its own condition.
const KEY_CHECK_MAX: Duration = Duration::from_millis(500);
/// The most keys that one request checks, because each check may involve a key server.
const KEY_CHECKS_MAX: usize = 8;

/// Identifies a transfer by the node and the volume of its engine, and by its role there.
type Key = (Option<NodeId>, VolumeId, TransferRole);
/// A transfer as the catalogue knows it, with the id of its [`owner`].
type Listed = (Key, VolumeId, Transfer);
type Reports = BTreeMap<Key, TransferReport>;

/// What the catalogue records about a volume's backups.
pub fn summary(catalogue: &Catalogue, volume: &Volume) -> VolumeBackups {
    VolumeBackups {
        last_ms: by_target(volume, |target| volume.last_backup_ms(target)),
        damage: by_target(volume, |target| {
            volume.backup_damage(target).filter(|_| volume.makes_backups()).cloned()
        }),
        errors: by_target(volume, |target| {
            catalogue.backup_failure(volume, target).map(str::to_owned)
        }),
        protected_to: volume.backups.protection.as_ref().map(|it| it.target.to_string()),
        drill_errors: by_target(volume, |target| volume.drill_failure(target).cloned()),
        other_lines: by_target(volume, |target| {
            let lines = Some(volume.other_lines(target)).filter(|it| !it.is_empty())?;
            Some(lines.iter().map(ToString::to_string).collect())
        }),
        restoring: volume.inflow().is_some() && !volume.is_standby(),
        standby: volume.is_standby(),
        restored_from: volume.backups.restored_from.clone(),
    }
}

fn by_target<T>(volume: &Volume, value: impl Fn(&TargetName) -> Option<T>) -> BTreeMap<String, T> {
    let targets = volume.backups.targets.keys();
    targets.filter_map(|target| Some((target.to_string(), value(target)?))).collect()
}

async fn ask(cluster: &Cluster, node: NodeId, query: BackupQuery) -> Vec<TransferReport> {
    match cluster.query(node, PeerQuery::Backup(query), REPORT_MAX).await {
        Ok(PeerResponse::Transfers(reports)) => reports,
        _ => Vec::new(),
    }
}

/// Sends `query` to the node that runs the volume's engine, and returns its transfer report.
pub(super) async fn report(
    cluster: &Cluster,
    volume: &Volume,
    role: TransferRole,
    query: BackupQuery,
) -> Option<TransferReport> {
    let node = cluster.catalogue().engine_node(volume)?;
    ask(cluster, node, query).await.into_iter().find(|report| report.role == role)
}

pub async fn list(backups: &Backups, only: Option<&str>) -> Vec<Transfer> {
    let catalogue = backups.cluster.latest_catalogue().await;
    let is_wanted = |volume: &&Volume| {
        let (id, name) = owner(volume);
        only.is_none_or(|only| only == name || only == id.to_string())
    };
    let volumes: Vec<_> = catalogue.volumes_with_backups().filter(is_wanted).collect();
    let by_volume = of_volumes(&backups.cluster, &catalogue, &volumes, None).await;
    let mut all: Vec<_> = by_volume.into_values().flatten().collect();
    all.sort_by(|a, b| (&a.volume, &a.backup).cmp(&(&b.volume, &b.backup)));
    all
}

/// The id and the name of the volume itself or, for a snapshot view, of the snapshot's volume.
fn owner(volume: &Volume) -> (VolumeId, &str) {
    let origin = volume.view_origin().map(|it| (it.volume, it.volume_name.as_str()));
    origin.unwrap_or((volume.id, volume.name.as_str()))
}

/// The transfers that use the engines of `volumes`, by their `owner`. It needs no leader.
/// Their nodes are asked, unless the caller has `states` with their transfers.
pub async fn of_volumes(
    cluster: &Cluster,
    catalogue: &Catalogue,
    volumes: &[&Volume],
    states: Option<&NodeStates>,
) -> BTreeMap<VolumeId, Vec<Transfer>> {
    let listed = listed(catalogue, volumes, |node| name_of(cluster, node));
    let nodes: BTreeSet<_> = listed.iter().filter_map(|((node, ..), ..)| *node).collect();
    let only = volumes.first().filter(|_| volumes.len() == 1).map(|volume| volume.id);
    let ask_node = |node| async move {
        let transfers = match states {
            Some(states) => states.known.get(&node).map(|it| it.transfers.clone()),
            None => Some(ask(cluster, node, BackupQuery::Transfers(only)).await),
        };
        (node, transfers.unwrap_or_default())
    };
    let mut reports = BTreeMap::new();
    for (node, answer) in join_all(nodes.into_iter().map(ask_node)).await {
        reports.extend(answer.into_iter().map(|it| ((Some(node), it.volume, it.role), it)));
    }
    let missing_keys = missing_keys(cluster, unstarted(catalogue, &listed, &reports)).await;
    with_progress(listed, reports, &missing_keys)
}

/// The transfers that the catalogue lists for `volumes`.
fn listed(
    catalogue: &Catalogue,
    volumes: &[&Volume],
    node_name: impl Fn(NodeId) -> String,
) -> Vec<Listed> {
    let mut all = Vec::new();
    for volume in volumes {
        let (id, name) = owner(volume);
        let node = catalogue.engine_node(volume);
        let new = |kind, target: &TargetName| Transfer {
            kind,
            volume: name.to_string(),
            target: target.to_string(),
            backup: None,
            node: node.map(&node_name),
            done_bytes: 0,
            total_bytes: None,
            lag_ms: None,
            until_ms: None,
            error: None,
        };
        let mut add = |role, transfer| all.push(((node, volume.id, role), id, transfer));
        for job in &volume.jobs.backups {
            let (role, backup) = (TransferRole::Job(job.id), Some(job.name.to_string()));
            add(role, Transfer { backup, ..new(TransferKind::Backup, &job.target) });
        }
        if let Some(inflow) = volume.inflow() {
            let (kind, done_bytes) = match inflow.stage {
                InflowStage::Restore { done_bytes, .. } => (TransferKind::Restore, done_bytes),
                InflowStage::Standby { .. } => (TransferKind::Standby, 0),
            };
            add(TransferRole::Inflow, Transfer { done_bytes, ..new(kind, &inflow.target) });
        } else if let Some(protection) = &volume.backups.protection {
            add(TransferRole::Shipper, new(TransferKind::Protection, &protection.target));
        }
    }
    all
}

/// The engines whose transfers may wait for a key, because they are encrypted and have no report.
fn unstarted(catalogue: &Catalogue, all: &[Listed], known: &Reports) -> BTreeMap<VolumeId, NodeId> {
    let needs_key = |(_, id, role): &Key| {
        *role != TransferRole::Shipper && catalogue.wrapped_key(*id).is_some()
    };
    let silent = all.iter().map(|it| it.0).filter(|key| !known.contains_key(key));
    silent.filter(needs_key).filter_map(|(node, id, _)| Some((id, node?))).collect()
}

/// Completes each transfer from its report, or else with the error of its key.
fn with_progress(
    listed: Vec<Listed>,
    mut reports: Reports,
    missing_keys: &BTreeMap<VolumeId, String>,
) -> BTreeMap<VolumeId, Vec<Transfer>> {
    let mut all = BTreeMap::<_, Vec<_>>::new();
    for (key, id, mut transfer) in listed {
        if let Some(report) = reports.remove(&key) {
            transfer.done_bytes = transfer.done_bytes.max(report.done_bytes);
            (transfer.total_bytes, transfer.lag_ms) = (report.total_bytes, report.lag_ms);
            transfer.until_ms = Some(report.until_ms).filter(|ms| *ms > 0);
            transfer.error = report.error;
        } else {
            transfer.error = missing_keys.get(&key.1).cloned();
        }
        all.entry(id).or_default().push(transfer);
    }
    all
}

/// The errors of those `engines` whose node lacks the key. Their transfers cannot start, and so
/// cannot report that themselves.
async fn missing_keys(
    cluster: &Cluster,
    engines: BTreeMap<VolumeId, NodeId>,
) -> BTreeMap<VolumeId, String> {
    // One check stands for all volumes that need the same wrapping keys on one node.
    let (catalogue, mut groups) = (cluster.catalogue(), BTreeMap::<_, Vec<VolumeId>>::new());
    for (id, node) in engines {
        let wrapped_by = catalogue.wrapped_key(id).map(holdfast_keys::wrapped_by);
        let source = catalogue.volume(id).and_then(Volume::inflow).map(|it| it.target.clone());
        if wrapped_by.is_some() || source.is_some() {
            groups.entry((node, wrapped_by, source)).or_default().push(id);
        }
    }
    let checks = groups.into_iter().take(KEY_CHECKS_MAX).map(|((node, ..), volumes)| async move {
        let check = volume_keys::can_serve(cluster, node, volumes[0]);
        let error = tokio::time::timeout(KEY_CHECK_MAX, check).await.ok()?.err()?;
        let errors = volumes.into_iter().zip(std::iter::repeat(error.to_string()));
        matches!(error.cause, QueryError::Failed(_)).then_some(errors)
    });
    join_all(checks).await.into_iter().flatten().flatten().collect()
}
