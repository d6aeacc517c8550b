//! Checks whether a volume's stripes fit their disks.

use holdfast_cluster::{Cluster, name_of};
use holdfast_types::{DriveId, VolumeId, size};
use std::collections::BTreeMap;

/// Warns if a disk cannot hold its part of the full volume. Volumes are thinly provisioned, so the
/// user would otherwise find out only when the disk fills up.
pub(crate) fn overcommit_warning(
    cluster: &Cluster,
    volume: VolumeId,
    size_bytes: u64,
) -> Option<String> {
    let (catalogue, mut parts) = (cluster.catalogue(), BTreeMap::<DriveId, u64>::new());
    for copy in catalogue.volume(volume)?.voters() {
        *parts.entry(copy.disk.drive()).or_default() +=
            size_bytes / u64::from(volume.stripe_count());
    }
    let drives =
        parts.into_iter().filter_map(|(drive, bytes)| Some((catalogue.drive(drive)?, bytes)));
    let (drive, bytes) = drives
        .filter(|(drive, bytes)| *bytes > drive.capacity_bytes)
        .max_by_key(|(drive, bytes)| bytes - drive.capacity_bytes)?;
    let (size, capacity, node) =
        (size::show(bytes), size::show(drive.capacity_bytes), name_of(cluster, drive.node));
    let what = if bytes == size_bytes { "size" } else { "share" };
    Some(format!(
        "the volume's {what} of {size} exceeds the {capacity} of its disk on {node}: writes will \
         fail when that disk is full; a volume that is created or restored with more --stripes can \
         use more disks"
    ))
}
