//! Starts, ends and describes continuous protection.

mod plan;

use super::{failed, open, transfers};
use crate::backups::{Backups, settings::note_protection};
use holdfast_api::types::{ErrorBody, ErrorCode, Expect, ProtectVolume, ProtectionStatus, Reason};
use holdfast_cluster::{
    api::{errors, preconditions},
    peer::{BackupQuery, TransferRole},
};
use holdfast_meta::{BackupChange, Command};
use std::time::Duration;
use tokio::time::timeout;

/// The wait for the target when a status is read. The client waits ten seconds in all.
const READ_MAX: Duration = Duration::from_secs(6);

pub async fn protect(
    backups: &Backups,
    name: &str,
    expect: &Expect,
    wanted: Option<ProtectVolume>,
) -> Result<(), ErrorBody> {
    let volume = preconditions::volume(&backups.cluster, name, expect).await?;
    let mut protection = None;
    if let Some(ProtectVolume { target, keep_s }) = wanted {
        let opened = open(backups, &target).await?;
        let repository = opened.target.repository(volume.repository(&opened.name));
        let root = repository.root().await.map_err(failed)?;
        if !volume.is_standby() {
            root.check_owner(backups.owner(volume.id)).map_err(failed)?;
        }
        protection = Some((opened.name, keep_s));
    }
    let plan::Consequences { notes, event } = plan::change(&volume, protection.as_ref());
    let command = Command::Backup(BackupChange::Protect { volume: volume.id, protection });
    preconditions::propose(&backups.cluster, &volume, expect, command).await?;
    for (target, keep_s) in notes {
        // If this fails, the leader stores the settings when the target is back.
        let _ = timeout(READ_MAX / 2, note_protection(backups, &volume, &target, keep_s)).await;
    }
    event.into_iter().for_each(|event| backups.note(name, event));
    Ok(())
}

pub async fn status(backups: &Backups, name: &str) -> Result<ProtectionStatus, ErrorBody> {
    backups.cluster.latest_catalogue().await;
    let volume = errors::volume(&backups.cluster, name)?;
    let Some(protection) = &volume.backups.protection else {
        let (message, remedy) =
            (format!("volume {name} is not protected"), "see `holdfast volume protect`");
        return Err(ErrorBody::new(ErrorCode::NotFound, message, remedy).because(Reason::NoBackup));
    };
    let (mut has_changed, mut other_lines) =
        (false, volume.other_lines(&protection.target).to_vec());
    let read = async {
        let compared = backups.compare_lines(volume.id, &protection.target).await?;
        (has_changed, other_lines) = (compared.has_changed, compared.other_lines);
        backups.repository(&volume, &protection.target).await?.line().await
    };
    let query = BackupQuery::Transfers(Some(volume.id));
    let report = transfers::report(&backups.cluster, &volume, TransferRole::Shipper, query);
    let (report, timeline) = tokio::join!(report, timeout(READ_MAX, read));
    let timeline = timeline.map_err(|_| format!("target {} does not answer", protection.target));
    let timeline = timeline.and_then(|read| read.map_err(|error| error.to_string()));
    let owner = backups.owner(volume.id);
    let facts = plan::Facts { report, timeline, owner, has_changed, other_lines };
    Ok(plan::status(&backups.cluster.catalogue(), &volume, protection, facts))
}
