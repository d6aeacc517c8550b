//! Reports the usage and the health of a volume.

use super::{device, share};
use crate::{
    ids::VolumeHandle,
    proto::{
        self, VolumeHealthErrorType, VolumeUsage, volume_health::VolumeHealthEntry,
        volume_usage::Unit,
    },
};
use holdfast_device::{LinkState, ListedDevice, bound, growth_failure, overdue_program};
use rustix::fs::statvfs;
use std::{
    fs::File,
    io::{Seek as _, SeekFrom},
    path::Path,
};
use tonic::Status;

fn find(volume: &VolumeHandle) -> Result<ListedDevice, Status> {
    let none =
        || Status::not_found(format!("volume {} has no device on this machine", volume.name));
    device(volume).ok_or_else(none)
}

/// Returns the usage of the file system or device that is mounted at `at`.
pub(super) fn usage(volume: &VolumeHandle, at: &Path) -> Result<Vec<VolumeUsage>, Status> {
    let path = at.to_owned();
    if share::is_mounted(volume, at) || find(volume)?.mounted.contains(&path) {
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
    let staged = find(volume)?;
    if bound(staged.top()).contains(&path) {
        let size = File::open(staged.top()).and_then(|mut file| file.seek(SeekFrom::End(0)))?;
        let usage = VolumeUsage {
            total: size.cast_signed(),
            unit: Unit::Bytes as i32,
            ..VolumeUsage::default()
        };
        return Ok(vec![usage]);
    }
    Err(Status::not_found(format!(
        "volume {} is not staged or published at {}",
        volume.name,
        at.display()
    )))
}

/// Reports whether the volume's device is serving I/O.
pub(super) fn health(id: String, volume: &VolumeHandle) -> Result<proto::VolumeHealth, Status> {
    // The controller reports the health of the volume behind a share.
    let is_share = |mount| holdfast_share::client::is_share(mount, &volume.name);
    if holdfast_io::mountinfo::all()?.iter().any(is_share) {
        return Ok(proto::VolumeHealth { volume_id: id, health_statuses: Vec::new() });
    }
    let staged = find(volume)?;
    let undersized = growth_failure(&staged).map(|why| VolumeHealthEntry {
        status: VolumeHealthErrorType::Degraded as i32,
        reason: "expansion-failed".to_owned(),
        message: format!("the file system could not be expanded: {why}"),
    });
    let overdue = overdue_program(&staged).map(|message| VolumeHealthEntry {
        status: VolumeHealthErrorType::Degraded as i32,
        reason: "program-overdue".to_owned(),
        message,
    });
    let problem = match staged.record.link {
        _ if !staged.helper_lives => {
            Some(("no-process", "the device's helper process has exited".to_owned()))
        }
        LinkState::Connected => None,
        LinkState::Waiting { why, .. } => Some(("waiting", format!("I/O is blocked: {why}"))),
        LinkState::Over { why } => Some(("over", format!("I/O is failing: {why}"))),
    };
    let entry = problem.map(|(reason, message)| VolumeHealthEntry {
        status: VolumeHealthErrorType::Inaccessible as i32,
        reason: reason.to_owned(),
        message,
    });
    Ok(proto::VolumeHealth {
        volume_id: id,
        health_statuses: entry.into_iter().chain(undersized).chain(overdue).collect(),
    })
}
