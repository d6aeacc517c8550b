//! The routes of release 0.5, which know only a volume's interval and count.

use holdfast_api::types::{
    BackupScheduleStatus, ErrorBody, Expect, PutSchedule, ScheduleDetail, ScheduleStatus,
    SetBackupSchedule, SetSchedule,
};
use holdfast_cluster::Cluster;
use holdfast_meta::{
    Catalogue,
    ScheduleAction::{self, Backup, Snapshot},
};

pub fn list_snapshots(catalogue: &Catalogue) -> Vec<ScheduleStatus> {
    of_volumes(catalogue, Snapshot).map(snapshot_status).collect()
}

pub fn list_backups(catalogue: &Catalogue) -> Vec<BackupScheduleStatus> {
    of_volumes(catalogue, Backup).map(backup_status).collect()
}

fn of_volumes(
    catalogue: &Catalogue,
    action: ScheduleAction,
) -> impl Iterator<Item = ScheduleDetail> {
    super::list(catalogue, action).into_iter().filter(|it| !it.volume.is_empty())
}

pub async fn set_snapshots(
    cluster: &Cluster,
    volume: String,
    expect: Expect,
    set: SetSchedule,
) -> Result<ScheduleStatus, ErrorBody> {
    let put = plain(volume, set.name, set.interval_s, set.keep);
    super::set(cluster, Snapshot, &expect, put).await.map(snapshot_status)
}

pub async fn set_backups(
    cluster: &Cluster,
    volume: String,
    expect: Expect,
    set: SetBackupSchedule,
) -> Result<BackupScheduleStatus, ErrorBody> {
    let put = plain(volume, set.name, set.interval_s, set.keep);
    let put = PutSchedule { target: Some(set.target), ..put };
    super::set(cluster, Backup, &expect, put).await.map(backup_status)
}

fn plain(volume: String, name: String, interval_s: u64, keep: u32) -> PutSchedule {
    let (volume, interval_s, keep) = (Some(volume), Some(interval_s), Some(keep));
    PutSchedule { name, volume, interval_s, keep, ..PutSchedule::default() }
}

fn snapshot_status(it: ScheduleDetail) -> ScheduleStatus {
    let ScheduleDetail { volume, name, interval_s, keep, last, .. } = it;
    let (snapshots, next) = (it.snapshots.unwrap_or(0), it.next.unwrap_or_default());
    ScheduleStatus { volume, name, interval_s, keep, snapshots, last, next }
}

fn backup_status(it: ScheduleDetail) -> BackupScheduleStatus {
    let ScheduleDetail { volume, name, interval_s, keep, last_ms, error, .. } = it;
    let (target, next_ms) = (it.target.unwrap_or_default(), it.next_ms.unwrap_or(0));
    BackupScheduleStatus { volume, name, target, interval_s, keep, last_ms, next_ms, error }
}
