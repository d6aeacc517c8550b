//! Reports the usage and the health of a volume.

use super::{not_at, share, staged_device};
use crate::{
    ids::VolumeHandle,
    proto::{
        self,
        VolumeHealthErrorType::{self, Degraded, Inaccessible},
        VolumeUsage,
        volume_health::VolumeHealthEntry,
        volume_usage::Unit,
    },
};
use holdfast_device::{LinkState, bound, growth_failure, overdue_program};
use rustix::fs::statvfs;
use std::{
    fs::File,
    io::{Seek as _, SeekFrom},
    path::Path,
};
use tonic::Status;

/// Returns the usage of the file system or device that is mounted at `at`.
pub(super) fn usage(volume: &VolumeHandle, at: &Path) -> Result<Vec<VolumeUsage>, Status> {
    let path = at.to_owned();
    if share::is_mounted(volume, at) || staged_device(volume)?.mounted.contains(&path) {
        let seen = statvfs(&path).map_err(|error| Status::internal(error.to_string()))?;
        let (blocks, unit) = (seen.f_blocks, seen.f_frsize);
        let of = |total: u64, free: u64, available: u64, unit: Unit| VolumeUsage {
            available: available.cast_signed(),
            total: total.cast_signed(),
            used: total.saturating_sub(free).cast_signed(),
            unit: unit as i32,
        };
        return Ok(vec![
            of(blocks * unit, seen.f_bfree * unit, seen.f_bavail * unit, Unit::Bytes),
            of(seen.f_files, seen.f_ffree, seen.f_favail, Unit::Inodes),
        ]);
    }
    let staged = staged_device(volume)?;
    if bound(staged.top()).contains(&path) {
        let size = File::open(staged.top()).and_then(|mut file| file.seek(SeekFrom::End(0)))?;
        let (total, unit) = (size.cast_signed(), Unit::Bytes as i32);
        return Ok(vec![VolumeUsage { total, unit, ..VolumeUsage::default() }]);
    }
    Err(not_at(volume, at))
}

/// Reports whether the volume's device is serving I/O.
pub(super) fn health(id: String, volume: &VolumeHandle) -> Result<proto::VolumeHealth, Status> {
    // The controller reports the health of the volume behind a share.
    let is_share = |mount| holdfast_share::client::is_share(mount, &volume.name);
    if holdfast_io::mountinfo::all()?.iter().any(is_share) {
        return Ok(proto::VolumeHealth { volume_id: id, health_statuses: Vec::new() });
    }
    let staged = staged_device(volume)?;
    let entry = |status: VolumeHealthErrorType, reason: &str, message| VolumeHealthEntry {
        status: status as i32,
        reason: reason.to_owned(),
        message,
    };
    let undersized = growth_failure(&staged).map(|why| {
        entry(Degraded, "expansion-failed", format!("the file system could not be expanded: {why}"))
    });
    let overdue = overdue_program(&staged).map(|why| entry(Degraded, "program-overdue", why));
    let problem = match staged.record.link {
        _ if !staged.helper_lives => {
            Some(("no-process", "the device's helper process has exited".to_owned()))
        }
        LinkState::Connected => None,
        LinkState::Waiting { why, .. } => Some(("waiting", format!("I/O is blocked: {why}"))),
        LinkState::Over { why } => Some(("over", format!("I/O is failing: {why}"))),
    };
    let problem = problem.map(|(reason, message)| entry(Inaccessible, reason, message));
    let health_statuses = [problem, undersized, overdue].into_iter().flatten().collect();
    Ok(proto::VolumeHealth { volume_id: id, health_statuses })
}
