//! Lays out a disk that is empty, or one that there is leave to overwrite.

use crate::{DiskConfig, WalLayout};
use holdfast_io::{
    Disk,
    signature::{DeviceInstance, Fingerprint, WipeConsent, forget_partitions},
};
use holdfast_replica::{DiskStore, DiskStoreError, FormatOptions};
use holdfast_types::DiskId;
use std::path::Path;

/// Formats a disk whose log is to have the shape `log`. Blocks.
pub(crate) fn format(
    disk: &mut dyn Disk,
    config: &DiskConfig,
    log: WalLayout,
    overwrite: &[Fingerprint],
) -> Result<(), DiskStoreError> {
    // A device's log is where it stays, and needs no zeroes.
    let WalLayout { segment_bytes, segments } =
        if disk.is_device() { log } else { log.initial_layout() };
    let capacity_bytes = config.capacity_bytes;
    let options = FormatOptions { segment_bytes, segments, capacity_bytes };
    let leave = WipeConsent { device: attachment(&config.path), given: overwrite.to_vec() };
    let id = DiskStore::format_over(disk, DiskId::random(), &options, &leave)?;
    let path = config.path.display();
    tracing::info!(disk = %id, %path, "disk formatted");
    // The system may still offer the partitions that were on it.
    if disk.is_device()
        && let Err(error) = forget_partitions(&config.path)
    {
        tracing::warn!(
            %path, %error,
            "the device's old partitions were erased, but the kernel still lists them; run \
             partx --delete or reboot"
        );
    }
    Ok(())
}

/// What else can be done with a disk that is another cluster's, if it is a device: for the end
/// of a message.
pub(crate) fn overwrite_hint(path: &Path, disk: DiskId) -> String {
    let device = attachment(path);
    if device == DeviceInstance::default() {
        return String::new();
    }
    let fingerprint = Fingerprint::of_id(disk.to_bytes(), device);
    format!(", or destroy what it holds with --overwrite {fingerprint}")
}

fn attachment(path: &Path) -> DeviceInstance {
    // One that cannot be opened cannot be formatted either.
    DeviceInstance::of(path).unwrap_or_default()
}
