//! Sets, lists and removes backup schedules. The leader runs them.

use super::propose;
use crate::{
    api::{errors, volumes},
    clock::now_s,
    context::NodeContext,
};
use holdfast_api::types::{BackupScheduleStatus, ErrorBody, ErrorCode, Reason, SetBackupSchedule};
use holdfast_meta::{BackupChange, BackupSchedule, Catalogue, Schedule, SnapshotName, Volume};

pub(super) fn list(catalogue: &Catalogue) -> Vec<BackupScheduleStatus> {
    let mut all = Vec::new();
    for volume in catalogue.volumes_with_backups() {
        all.extend(volume.backup_schedules.iter().map(|(name, it)| describe(volume, name, it)));
    }
    all.sort_by(|a, b| (&a.volume, &a.name).cmp(&(&b.volume, &b.name)));
    all
}

pub(super) async fn set(
    member: &NodeContext,
    volume: &str,
    set: SetBackupSchedule,
) -> Result<BackupScheduleStatus, ErrorBody> {
    let (name, target): (SnapshotName, _) =
        (errors::parse(&set.name)?, errors::parse(&set.target)?);
    let volume = volumes::current(member, volume).await?;
    let schedule = Schedule { interval_s: set.interval_s, keep: set.keep, last_s: now_s() };
    let new = BackupSchedule { target, schedule, created_s: schedule.last_s };
    propose(
        member,
        BackupChange::SetSchedule {
            volume: volume.id,
            name: name.clone(),
            schedule: Some(new.clone()),
        },
    )
    .await?;
    let volume = member.volume(volume.id).unwrap_or(volume);
    Ok(describe(&volume, &name, volume.backup_schedules.get(&name).unwrap_or(&new)))
}

pub(super) async fn delete(
    member: &NodeContext,
    volume: &str,
    text: &str,
) -> Result<(), ErrorBody> {
    let volume = volumes::current(member, volume).await?;
    let Some(name) = text.parse().ok().filter(|name| volume.backup_schedules.contains_key(name))
    else {
        let message = format!("volume {} has no backup schedule {text}", volume.name);
        let remedy = "see `holdfast backup schedule list`";
        return Err(ErrorBody::new(ErrorCode::NotFound, message, remedy).because(Reason::NoBackup));
    };
    propose(member, BackupChange::SetSchedule { volume: volume.id, name, schedule: None }).await
}

fn describe(volume: &Volume, name: &SnapshotName, it: &BackupSchedule) -> BackupScheduleStatus {
    let result = volume.backup_results.get(&it.target).cloned().unwrap_or_default();
    BackupScheduleStatus {
        volume: volume.name.to_string(),
        name: name.to_string(),
        target: it.target.to_string(),
        interval_s: it.schedule.interval_s,
        keep: it.schedule.keep,
        last_ms: result.last_ms,
        next_ms: it.schedule.due_s().saturating_mul(1000),
        error: result.error,
    }
}
