//! The sysfs request queue attributes of a file's device (`Documentation/ABI/stable/sysfs-block`).

use rustix::fs::{FileType, Stat, major, minor};
use std::fs::read_to_string;

/// The sysfs directory of a block device, or of the device that holds a file.
fn directory(stat: &Stat) -> String {
    let is_device = FileType::from_raw_mode(stat.st_mode) == FileType::BlockDevice;
    // A multi-device or deviceless file system has an anonymous number, so the lookup fails.
    let device = if is_device { stat.st_rdev } else { stat.st_dev };
    format!("/sys/dev/block/{}:{}", major(device), minor(device))
}

/// One attribute, for a block device or a file on one.
pub(super) fn attribute(stat: &Stat, name: &str) -> Option<String> {
    let device = directory(stat);
    // A partition has no queue of its own, so fall back to that of its parent disk.
    let value = ["queue", "../queue"]
        .into_iter()
        .find_map(|queue| read_to_string(format!("{device}/{queue}/{name}")).ok())?;
    Some(value.trim().to_owned())
}

/// Returns whether the device is known to have a volatile write cache and no FUA support.
pub(super) fn needs_flushes(stat: &Stat) -> bool {
    let is = |name, value| attribute(stat, name).is_some_and(|found| found == value);
    is("write_cache", "write back") && is("fua", "0")
}
