//! What the kernel says of the request queue of the device below a file
//! (`Documentation/ABI/stable/sysfs-block`).

use rustix::fs::{FileType, Stat, major, minor};
use std::fs::read_to_string;

/// One attribute, for a block device or a file on one.
pub(super) fn attribute(stat: &Stat, name: &str) -> Option<String> {
    let is_device = FileType::from_raw_mode(stat.st_mode) == FileType::BlockDevice;
    // That of a file system on several devices, or on none, is no device's number.
    let device = if is_device { stat.st_rdev } else { stat.st_dev };
    let device = format!("/sys/dev/block/{}:{}", major(device), minor(device));
    // A partition has no queue of its own.
    let value = ["queue", "../queue"]
        .into_iter()
        .find_map(|queue| read_to_string(format!("{device}/{queue}/{name}")).ok())?;
    Some(value.trim().to_owned())
}

/// Whether the device is known to have a volatile cache that no write can pass by.
pub(super) fn needs_flushes(stat: &Stat) -> bool {
    let is = |name, value| attribute(stat, name).is_some_and(|found| found == value);
    is("write_cache", "write back") && is("fua", "0")
}
