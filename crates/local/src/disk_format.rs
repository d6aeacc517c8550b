//! Formats a disk that is blank, or that the operator has allowed to be overwritten.

use crate::{
    config::{DiskConfig, WalLayout},
    disks::drive_without_first_part,
};
use holdfast_io::{
    Disk,
    signature::{DeviceInstance, Fingerprint, WipeConsent, forget_partitions},
};
use holdfast_replica::{DiskStore, Drive, FormatOptions, StoreError};
use holdfast_types::{DiskId, DriveId};
use std::path::Path;

/// Formats a disk with the target WAL layout `log`. This call blocks.
pub(crate) fn format(
    disk: &mut dyn Disk,
    config: &DiskConfig,
    log: WalLayout,
    overwrite: &[Fingerprint],
) -> Result<(), StoreError> {
    let (options, consent) = options(config, log, overwrite);
    let id = DiskStore::format_over(disk, DiskId::random(), &options, &consent)?;
    announce(config, id.drive());
    Ok(())
}

/// Like [`format()`], for a drive with several parts, each of which gets the layout `log`.
pub(crate) fn format_divided(
    parts: u8,
    config: &DiskConfig,
    log: WalLayout,
    overwrite: &[Fingerprint],
) -> Result<(), StoreError> {
    let (id, (options, consent)) =
        (DriveId::random().divided_into(parts), options(config, log, overwrite));
    Drive::format(&config.path, id, &options, &consent).map(|()| announce(config, id))
}

/// Checks that a device is blank or may be overwritten. This call blocks.
pub(crate) fn check_device(path: &Path, overwrite: &[Fingerprint]) -> Result<(), StoreError> {
    let consent = WipeConsent { device: device_instance(path), given: overwrite.to_vec() };
    Drive::check_blank_device(path, &consent)
}

fn options(
    config: &DiskConfig,
    log: WalLayout,
    overwrite: &[Fingerprint],
) -> (FormatOptions, WipeConsent) {
    // A device gets its final layout at once, because its log cannot move and needs no zeroing.
    let WalLayout { segment_bytes, segments } =
        if config.path.is_dir() { log.initial_layout() } else { log };
    let options = FormatOptions { segment_bytes, segments, capacity_bytes: config.capacity_bytes };
    (options, WipeConsent { device: device_instance(&config.path), given: overwrite.to_vec() })
}

fn announce(config: &DiskConfig, id: DriveId) {
    let path = config.path.display();
    tracing::info!(disk = %id, %path, "disk formatted");
    // The kernel may still list the device's old partitions.
    if !config.path.is_dir()
        && let Err(error) = forget_partitions(&config.path)
    {
        tracing::warn!(
            %path, %error,
            "the device's old partitions were erased, but the kernel still lists them; run \
             partx --delete or reboot"
        );
    }
}

/// Returns an error message suffix with the fingerprint of another cluster's disk. It is
/// empty unless the disk is a block device whose first superblock names it.
pub fn overwrite_hint(path: &Path, drive: DriveId) -> String {
    let device = device_instance(path);
    if device == DeviceInstance::default() || drive_without_first_part(path).is_some() {
        return String::new();
    }
    let fingerprint = Fingerprint::of_id(drive.to_bytes(), device);
    format!(
        ". It may hold the only copy of a volume, so it is destroyed only with --overwrite {fingerprint}"
    )
}

fn device_instance(path: &Path) -> DeviceInstance {
    // The error can be ignored, because a device that cannot be opened cannot be formatted either.
    DeviceInstance::of(path).unwrap_or_default()
}
