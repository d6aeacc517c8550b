//! Starts backups of volumes, a snapshot or a group.

mod plan;

use super::{Opened, failed, propose, stored};
use crate::{
    backups::start::{self, BackupRequest},
    snapshots,
};
use holdfast_api::types::{BackupStatus, CreateBackup, ErrorBody, Expect};
use holdfast_cluster::api::{errors, preconditions};
use holdfast_local::clock::now_s;
use holdfast_meta::{BackupChange, BackupKind, FeatureLevel, SnapshotName, Volume};
use holdfast_types::VolumeId;

pub async fn create(
    opened: &Opened<'_>,
    expect: &Expect,
    create: CreateBackup,
) -> Result<Vec<BackupStatus>, ErrorBody> {
    let Opened { backups, cluster, .. } = opened;
    opened.writable()?;
    // Another copy's backup of the same name must not pass for this one.
    for volume in plan::sources(&cluster.catalogue(), &create)?.0 {
        backups.compare_lines(volume.id, &opened.name).await.map_err(failed)?;
    }
    let (mut volumes, snapshots) = plan::sources(&cluster.catalogue(), &create)?;
    volumes.iter().try_for_each(|it| preconditions::check(cluster, it, expect))?;
    if create.fork {
        for volume in &mut volumes {
            fork(opened, volume).await?;
        }
    }
    let name = match plan::given_name(&create, &snapshots)? {
        Some(name) => {
            let found = existing(opened, &volumes, &name).await?;
            if plan::is_repetition(&name, &snapshots, &found)? {
                return Ok(found.into_iter().flatten().collect());
            }
            name
        }
        None => unused_name(opened, &volumes).await?,
    };
    let (target, kind) = (opened.name.clone(), BackupKind::Manual);
    let request = BackupRequest { target, name, kind, full: create.full };
    let started = if snapshots.is_empty() {
        let ids = Vec::from_iter(volumes.iter().map(|it| it.id));
        start::from_volumes(cluster, &ids, &request).await
    } else {
        let ids = Vec::from_iter(snapshots.iter().map(|it| it.id));
        start::from_snapshots(cluster, &ids, &request).await
    };
    started.map_err(|error| snapshots::api::failed(cluster, error))?;
    Ok(existing(opened, &volumes, &request.name).await?.into_iter().flatten().collect())
}

/// The first second from now that names no backup, because each unnamed request must get its own.
async fn unused_name(opened: &Opened<'_>, volumes: &[Volume]) -> Result<SnapshotName, ErrorBody> {
    let mut at_s = now_s();
    loop {
        let name = plan::timed_name(at_s)?;
        if existing(opened, volumes, &name).await?.iter().all(Option::is_none) {
            return Ok(name);
        }
        at_s += 1;
    }
}

/// Switches the volume to a new stored volume if its current stored volume has another owner.
async fn fork(opened: &Opened<'_>, volume: &mut Volume) -> Result<(), ErrorBody> {
    let (backups, target) = (opened.backups, opened.name.clone());
    let root = opened.target.repository(volume.repository(&target)).root().await.map_err(failed)?;
    if root.check_owner(backups.owner(volume.id)).is_ok() {
        return Ok(());
    }
    errors::require_level(opened.cluster, FeatureLevel::V6).await?;
    let (repository, keep_s) = (VolumeId::random(), None);
    let what = format!("its backups in {target} continue in the new stored volume {repository}");
    propose(backups, BackupChange::Relink { volume: volume.id, target, repository, keep_s })
        .await?;
    volume.backups.repositories.insert(opened.name.clone(), repository);
    backups.note(&volume.name, what);
    Ok(())
}

/// The running or complete backup named `name` of each volume.
async fn existing(
    opened: &Opened<'_>,
    volumes: &[Volume],
    name: &SnapshotName,
) -> Result<Vec<Option<BackupStatus>>, ErrorBody> {
    let (catalogue, mut found) = (opened.cluster.catalogue(), Vec::new());
    for volume in volumes {
        let id = volume.repository(&opened.name);
        let running = stored::running(&catalogue, &opened.name, &id.to_string(), name.as_str());
        found.push(match running {
            Some(running) => Some(running.status),
            None => {
                let stored = opened.read(id).await.map_err(failed)?;
                let root = &stored.timeline.root;
                root.check_owner(opened.backups.owner(volume.id)).map_err(failed)?;
                root.backup(name.as_str()).map(|backup| stored.describe(backup))
            }
        });
    }
    Ok(found)
}
