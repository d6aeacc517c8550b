//! Creates and deletes snapshots, and reverts volumes to them.

use super::{current, failed, find, plan, status};
use crate::snapshots::{
    create::{self, check_space},
    engine_node,
};
use holdfast_api::types::{CreateSnapshot, ErrorBody, Expect, SnapshotStatus};
use holdfast_cluster::{
    Cluster,
    api::{errors, preconditions},
};
use holdfast_meta::{
    Catalogue, Command, FeatureLevel, ProgressChange, SnapshotChange, SnapshotLabel, Volume,
    VolumeName,
};
use holdfast_types::NodeId;
use std::{sync::Arc, time::Duration};
use tokio::time::timeout;

/// The wait for a revert, which needs a new engine.
const REVERT_MAX: Duration = Duration::from_secs(60);

pub async fn create(
    cluster: &Cluster,
    name: &str,
    expect: &Expect,
    create: CreateSnapshot,
) -> Result<SnapshotStatus, ErrorBody> {
    let snapshot_name = errors::parse(&create.name)?;
    let volume = preconditions::require(cluster, name, expect).await?;
    errors::require_level(cluster, FeatureLevel::V4).await?;
    let full_name = volume.name.at(&snapshot_name);
    let is_new = cluster.catalogue().snapshot_by_name(&full_name).is_none();
    let label =
        SnapshotLabel { name: Some(snapshot_name), labels: create.labels, ..Default::default() };
    create::create(cluster, &[volume.id], &label).await.map_err(|error| failed(cluster, error))?;
    if is_new {
        cluster.events.record(format!("snapshot {full_name}: created"));
    }
    let catalogue = cluster.catalogue();
    Ok(status::snapshot(&catalogue, &find(&catalogue, full_name.as_str())?.0))
}

pub async fn delete(cluster: &Cluster, text: &str, expect: &Expect) -> Result<(), ErrorBody> {
    let (snapshot, volume) = current(cluster, text).await?;
    preconditions::check_id(&volume, expect)?;
    let command = Command::Snapshot(SnapshotChange::Delete(vec![snapshot.id]));
    preconditions::propose(cluster, &volume, expect, command).await?;
    cluster.events.record(format!("snapshot {}: deleted", status::full_name(&snapshot)));
    Ok(())
}

/// Returns the volume's name when the revert is committed and applied, or a notice if it is not applied.
pub async fn revert(
    cluster: &Cluster,
    text: &str,
    expect: &Expect,
) -> Result<(VolumeName, Option<String>), ErrorBody> {
    let (snapshot, volume) = current(cluster, text).await?;
    preconditions::check_id(&volume, expect)?;
    let engine = engine_node(cluster, &volume).await;
    let command = Command::Snapshot(SnapshotChange::Revert { snapshot: snapshot.id, engine });
    preconditions::rehearse(cluster, &volume, expect, &command)?;
    let checked = check_space(cluster, std::slice::from_ref(&volume)).await;
    checked.map_err(|error| failed(cluster, error))?;
    let expect = &skip_epochs(cluster, &volume, expect, engine).await?;
    preconditions::propose(cluster, &volume, expect, command).await?;
    let has_ended = |catalogue: &Arc<Catalogue>| {
        catalogue.volume(volume.id).is_none_or(|it| it.revert != Some(snapshot.id))
    };
    let mut catalogues = cluster.meta.catalogue();
    let ended = async { catalogues.wait_for(has_ended).await.ok().map(|it| it.clone()) };
    let catalogue = timeout(REVERT_MAX, ended).await.ok().flatten();
    let reverted = plan::reverted(catalogue.as_deref(), &volume, snapshot.id);
    let reverted = reverted.map_err(|it| it.into_error(cluster))?;
    let is_applied = cluster.await_applied_revert(reverted).await;
    let notice =
        "the volume is reverted, but reads wait until its busy disks have applied their logs";
    Ok((volume.name, (!is_applied).then(|| notice.to_owned())))
}

/// Skips epochs before a revert, because the revert's engine skips none (ADR 0102). Returns `expect`
/// with the epoch that the volume has afterwards.
async fn skip_epochs(
    cluster: &Cluster,
    volume: &Volume,
    expect: &Expect,
    node: NodeId,
) -> Result<Expect, ErrorBody> {
    let wanted = cluster.epochs_to_skip(volume).await;
    let Some(last) = plan::epoch_before_revert(&cluster.catalogue(), volume, wanted) else {
        return Ok(expect.clone());
    };
    let skip = Command::Progress(ProgressChange::SkipEpochs { volume: volume.id, node, last });
    preconditions::propose(cluster, volume, &Expect { if_free: true, ..expect.clone() }, skip)
        .await?;
    Ok(Expect { if_epoch: expect.if_epoch.map(|_| last.get()), ..expect.clone() })
}
