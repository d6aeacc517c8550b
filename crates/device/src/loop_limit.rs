//! Limits the requests of a `fuse` device, and lifts that limit for the loop device's next user.
//!
//! The kernel keeps `max_sectors_kb` when a loop device is detached from its file. Every function here
//! may wait for the requests in flight, so the thread that serves them must not call it.

use crate::sysfs;
use rustix::fs::{Mode, OFlags, open};
use std::path::Path;

/// The largest request of a loop device. FUSE would cut a request at 1 MiB or 256 memory pages, and
/// the block layer at the device's 128 segments. Either cut can fall inside a page (ADR 0137).
pub(crate) const REQUEST_KIB: u64 = 512;
const LIMIT: &str = "max_sectors_kb";

/// Limits the requests of a loop device to what FUSE passes on in one piece.
pub(crate) fn set(device: &Path) {
    sysfs::tune(device, LIMIT, &REQUEST_KIB.to_string());
}

/// Restores the default of a loop device that has no file. A device that has one keeps its limit,
/// because it still serves this volume, or already serves another.
pub(crate) fn reset_if_unused(device: &Path) {
    let is_unused = || sysfs::read(device, "loop/offset").is_err();
    let limit_kib = sysfs::read(device, "queue/max_sectors_kb").unwrap_or_default();
    if !is_unused() || limit_kib.parse() != Ok(REQUEST_KIB) {
        return;
    }
    // The kernel refuses to give the device a file while it is open exclusively.
    let claim = open(device, OFlags::RDONLY | OFlags::EXCL | OFlags::CLOEXEC, Mode::empty());
    if claim.is_ok() && is_unused() {
        reset(device);
    }
}

/// Restores the default of a loop device that will serve no further write of a volume.
pub(crate) fn reset(device: &Path) {
    // Recent kernels take 0 as the default. Earlier ones refuse it, and default to the maximum.
    if sysfs::set(device, LIMIT, "0").is_err()
        && let Ok(maximum) = sysfs::read(device, "queue/max_hw_sectors_kb")
    {
        sysfs::tune(device, LIMIT, &maximum);
    }
}
