//! Requests, lists and cancels restore drills.

use holdfast_api::types::{DrillResult, DrillStatus, ErrorBody, Expect};
use holdfast_cluster::{
    Cluster,
    api::{errors, preconditions},
};
use holdfast_local::clock::now_ms;
use holdfast_meta::{
    BackupChange, Command, DrillChange, DrillState, DrillSuccess, TargetName, Volume,
};
use holdfast_types::VolumeId;

pub async fn list(cluster: &Cluster, only: Option<String>) -> Result<Vec<DrillStatus>, ErrorBody> {
    let of = |volume: &Volume| {
        volume.drills().map(|(target, _)| describe(volume, target)).collect::<Vec<_>>()
    };
    if let Some(name) = only {
        return Ok(of(&preconditions::volume(cluster, &name, &Expect::default()).await?));
    }
    let mut all: Vec<_> =
        cluster.latest_catalogue().await.volumes_with_backups().flat_map(of).collect();
    all.sort_by(|a, b| a.volume.cmp(&b.volume));
    Ok(all)
}

pub async fn start(
    cluster: &Cluster,
    name: &str,
    expect: &Expect,
    target: &str,
) -> Result<DrillStatus, ErrorBody> {
    let (target, volume) =
        (errors::parse(target)?, preconditions::volume(cluster, name, expect).await?);
    let request = command(volume.id, &target, now_ms(), DrillChange::Request(None));
    preconditions::propose(cluster, &volume, expect, request).await?;
    Ok(describe(&cluster.volume(volume.id).unwrap_or(volume), &target))
}

pub async fn cancel(
    cluster: &Cluster,
    name: &str,
    expect: &Expect,
    target: &str,
) -> Result<(), ErrorBody> {
    let (target, volume): (TargetName, _) =
        (errors::parse(target)?, preconditions::volume(cluster, name, expect).await?);
    let Some(at_ms) = volume.drill(&target).and_then(|it| it.requested_ms) else { return Ok(()) };
    let end = command(volume.id, &target, at_ms, DrillChange::End(None));
    preconditions::propose(cluster, &volume, expect, end).await.map(drop)
}

fn command(volume: VolumeId, target: &TargetName, at_ms: u64, change: DrillChange) -> Command {
    let target = target.clone();
    Command::Backup(BackupChange::Drill { volume, target, requested_ms: at_ms, change })
}

fn describe(volume: &Volume, target: &TargetName) -> DrillStatus {
    let DrillState { requested_ms, success, .. } =
        volume.drill(target).cloned().unwrap_or_default();
    let last_success =
        success.map(|DrillSuccess { backup, ended_ms, duration_ms, data_bytes, compared }| {
            DrillResult { backup, ended_ms, duration_ms, data_bytes, compared }
        });
    let error = volume.drill_failure(target).cloned();
    let (volume, target) = (volume.name.to_string(), target.to_string());
    DrillStatus { volume, target, requested_ms, last_success, error }
}
