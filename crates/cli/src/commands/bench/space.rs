//! Keeps the benchmark from filling a disk, which would purge the trash and fail the writes of other
//! volumes.

use holdfast_api::types::{DiskStatus, Status, VolumeStatus};
use holdfast_types::size;
use std::net::SocketAddr;

/// Refuses a creation to which the trash might give way. Any disk may be chosen for the volume.
pub(super) fn check_creation(status: &Status, reserved_bytes: Option<u64>) -> Result<(), String> {
    for disk in &status.disks {
        let is_short = |bytes: u64| allowed_bytes(disk).is_some_and(|allowed| bytes > allowed);
        let remedy = if disk.trash_bytes.is_some() {
            "free space on it"
        } else if reserved_bytes.is_some_and(is_short) {
            "omit --reserve, give a smaller --size"
        } else {
            continue;
        };
        return Err(format!(
            "disk {}:{} is short of space, so the benchmark could purge the trash; {remedy}, or \
             purge the volumes that `holdfast volume list --deleted` shows",
            disk.node, disk.path
        ));
    }
    Ok(())
}

/// Refuses to fill a volume for which one of its disks has too little space.
pub(super) fn check_writes(status: &Status, volume: &VolumeStatus) -> Result<(), String> {
    let replica_bytes = volume.size_bytes / u64::from(volume.stripes.unwrap_or(1));
    let bytes_on = |disk: &DiskStatus| {
        replica_bytes * volume.replicas.iter().filter(|it| it.disk == disk.id).count() as u64
    };
    for disk in &status.disks {
        let own = bytes_on(disk);
        let sharing = status.disks.iter().filter(|other| may_share_space(status, disk, other));
        let needed: u64 = sharing.map(bytes_on).sum();
        if let Some(allowed) = allowed_bytes(disk).filter(|allowed| own > 0 && needed > *allowed) {
            let others =
                if needed > own { " and others that may share its file system" } else { "" };
            let (needed, allowed) = (size::show(needed), size::show(allowed));
            return Err(format!(
                "the benchmark would write {needed} to disk {}:{}{others}, where it may take only \
                 {allowed}; give a smaller --size",
                disk.node, disk.path
            ));
        }
    }
    Ok(())
}

/// Half of the free space, or less if that would make the disk nearly full.
fn allowed_bytes(disk: &DiskStatus) -> Option<u64> {
    let (free, used) = (disk.available_bytes?, disk.used_bytes.unwrap_or(0));
    let percent = u64::from(disk.limits.map_or(100, |it| it.nearly_full));
    Some(((used + free) / 100 * percent).saturating_sub(used).min(free / 2))
}

/// The API does not identify file systems, so this takes all directories of one capacity on one
/// machine to share one, as those of the quick start do.
fn may_share_space(status: &Status, one: &DiskStatus, other: &DiskStatus) -> bool {
    let are_directories = [one, other].iter().all(|it| !it.path.starts_with("/dev/"));
    let are_alike = are_directories && one.capacity_bytes == other.capacity_bytes;
    one.id == other.id || are_alike && host(status, one) == host(status, other)
}

fn host<'a>(status: &'a Status, disk: &DiskStatus) -> Option<&'a str> {
    let peer = &status.nodes.iter().find(|node| node.name == disk.node)?.peer;
    match peer.parse::<SocketAddr>() {
        Ok(address) if address.ip().is_loopback() => Some("localhost"),
        _ => peer.rsplit_once(':').map(|(host, _)| host),
    }
}
