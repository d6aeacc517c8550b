//! Marks the block devices of volumes for the udev rule in `dist/udev`, which keeps the host from
//! probing them and from activating what they contain (ADR 0133).
//!
//! A mark is the directory `/dev/holdfast-udev/KEY`. It must exist before the kernel announces the
//! device, and must not match a later device of another program. It has a subdirectory for each
//! volume that needs it, and is removed with the last one.
//!
//! | device | key |
//! |---|---|
//! | NBD | `nbd` while it is created, and then its name and `pid` attribute, as in `nbd0-4711` |
//! | NVMe | the NQN of its subsystem |
//! | ublk | its name |
//! | LUKS | the name of its mapping |
//! | loop | none, because the rule recognises its backing file |
//!
//! A device works without its mark, so no failure here fails an attach or a handover.

use crate::{DeviceKind, DeviceRecord, luks, nvme, sysfs};
use std::{fs, io, path::Path};

/// The marks are in `/dev`, because containers share that directory with the host under one name.
const DIR: &str = "/dev/holdfast-udev";
/// The key that matches every NBD device.
const ANY_NBD: &str = "nbd";
/// The attempts to create a mark, which another helper may remove while it is still empty.
const MARK_TRIES: u32 = 4;

/// Marks the device that has, or is about to get, this key.
pub(crate) fn mark(volume: &str, key: impl AsRef<Path>) {
    let mark = Path::new(DIR).join(key);
    let create = || fs::create_dir_all(mark.join(volume));
    let mut created = create();
    for _ in 1..MARK_TRIES {
        created = created.or_else(|_| create());
    }
    if let Err(error) = created {
        tracing::warn!(
            volume,
            %error,
            "cannot create {}, so the host's udev may activate what the volume contains",
            mark.display()
        );
    }
}

/// Marks a ublk device that is not started yet.
pub(crate) fn mark_ublk(volume: &str, device: &Path) {
    mark(volume, device.file_name().unwrap_or_default());
}

/// Runs `create`, which returns the index of a new NBD device. The kernel announces the device
/// before it reveals the index, so all NBD devices count as marked during the call.
pub(crate) fn create_nbd(
    volume: &str,
    create: impl FnOnce() -> io::Result<u32>,
) -> io::Result<u32> {
    mark(volume, ANY_NBD);
    let created = create().inspect(|index| mark_nbd(volume, Path::new(&format!("nbd{index}"))));
    // The rule tests this mark first, so it always finds one of the two.
    unmark(volume, &Path::new(DIR).join(ANY_NBD));
    created
}

fn mark_nbd(volume: &str, device: &Path) {
    // A device without this attribute is disconnected, and has no contents.
    if let (Some(name), Ok(pid)) = (device.file_name(), sysfs::read(device, "pid")) {
        mark(volume, format!("{}-{pid}", name.display()));
    }
}

/// Marks an existing device, which a release without marks may have created.
pub(crate) fn mark_existing(record: &DeviceRecord) {
    let volume = &record.order.source.volume;
    match record.kind {
        DeviceKind::Nbd => mark_nbd(volume, &record.device),
        DeviceKind::Nvme => mark(volume, nvme::nqn(&record.order)),
        DeviceKind::Ublk => mark_ublk(volume, &record.device),
        DeviceKind::Fuse => {}
    }
    if luks::plain(record).is_some() {
        mark(volume, luks::mapping(record));
    }
}

/// Removes the marks of a volume that has no device any more.
pub(crate) fn forget(volume: &str) {
    for mark in fs::read_dir(DIR).into_iter().flatten().flatten() {
        unmark(volume, &mark.path());
    }
}

fn unmark(volume: &str, mark: &Path) {
    // The first step fails if the mark is not this volume's, and the second if another one shares it.
    let _ = fs::remove_dir(mark.join(volume)).and_then(|()| fs::remove_dir(mark));
}
