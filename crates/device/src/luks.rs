//! Volumes that this machine encrypts: LUKS2, by cryptsetup(8) and the kernel's dm-crypt. Nodes see only ciphertext.

use crate::{
    DeviceKind, DeviceRecord, Error, ListedDevice,
    contents::{self, Contents},
    pin::Pin,
    program::{feed, run},
    registry, udev,
};
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

/// The size of the LUKS2 header at the start of the volume.
pub const HEADER_BYTES: u64 = 16 << 20;
/// Memory that deriving a key takes, in KiB. The default of 1 GiB is too much for many volumes at once.
const DERIVE_KIB: &str = "65536";

fn cryptsetup(action: &str) -> Command {
    let mut command = Command::new("cryptsetup");
    // In a container, cryptsetup would wait for a notification from udev that never arrives.
    command.env("DM_DISABLE_UDEV", "1").args(["--batch-mode", action]);
    command
}

/// Returns the device mapper name. It includes the attachment number, because the mapping of an
/// earlier attachment may still be open.
pub(crate) fn mapping(record: &DeviceRecord) -> String {
    format!("holdfast-{}-{}", record.order.source.volume, record.order.source.attachment)
}

/// Returns the decrypted device, if the volume is unlocked.
pub(crate) fn plain(record: &DeviceRecord) -> Option<PathBuf> {
    let mut holders = PathBuf::from("/sys/block");
    // A failed NVMe disk has left sysfs, so all block devices are searched for its mapping.
    if record.kind != DeviceKind::Nvme {
        holders = holders.join(record.device.file_name()?).join("holders");
    }
    let ours = fs::read_dir(holders).ok()?.flatten().find(|holder| {
        let name = fs::read_to_string(holder.path().join("dm/name"));
        name.is_ok_and(|name| name.trim() == mapping(record))
    });
    Some(Path::new("/dev").join(ours?.file_name()))
}

/// Unlocks a device, after formatting it with LUKS if it is empty. The call is idempotent.
///
/// # Errors
/// The passphrase is wrong, or the volume holds unencrypted data.
pub async fn unlock(
    device: ListedDevice,
    passphrase: &[u8],
    read_only: bool,
) -> Result<ListedDevice, Error> {
    if device.plain.is_some() {
        return Ok(device);
    }
    let DeviceRecord { device: path, order, .. } = &device.record;
    let _pin = Pin::of(&device)?;
    match contents::of(&device).await? {
        Contents::Nothing if !read_only => {
            let mut format = cryptsetup("luksFormat");
            format.args(["--type", "luks2", "--key-file", "-", "--pbkdf-memory", DERIVE_KIB]);
            format.arg("--offset").arg((HEADER_BYTES / 512).to_string());
            feed(format.arg(path), passphrase, &[0])?;
        }
        Contents::Known(found) if found.iter().any(|found| found.name == "crypto_LUKS") => {}
        _ => return Err(Error::NotEncrypted(order.source.volume.clone())),
    }
    let mut open = cryptsetup("open");
    // If the key were in the kernel keyring, resizing the mapping would need the passphrase.
    open.args(["--key-file", "-", "--allow-discards", "--disable-keyring"]);
    open.args(read_only.then_some("--readonly")).arg(path).arg(mapping(&device.record));
    udev::mark(&order.source.volume, mapping(&device.record));
    feed(&mut open, passphrase, &[0])?;
    let unlocked = registry::find(&order.source.volume).filter(|device| device.plain.is_some());
    unlocked.ok_or_else(|| Error::Program("cryptsetup did not create a device".to_owned()))
}

/// Resizes the decrypted device to fill the volume.
pub(crate) fn grow(record: &DeviceRecord) -> Result<(), Error> {
    run(cryptsetup("resize").arg(mapping(record)), &[0])
}

/// Closes the decrypted device. With `in_use`, the removal is deferred until its last close.
pub(crate) fn lock(record: &DeviceRecord, in_use: bool) -> Result<(), Error> {
    run(cryptsetup("close").args(in_use.then_some("--deferred")).arg(mapping(record)), &[0])
}
