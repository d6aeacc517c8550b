//! Trims mounted file systems periodically, so that deleted files free space on the replicas.
//!
//! A volume's id decides when in each interval it is due. The schedule therefore needs no state,
//! survives restarts and moves to other machines, and spreads the volumes over the interval.
//!
//! `fstrim` keeps its mount busy, so it runs in short steps, and an unmount comes between two of them.

use crate::{
    Error, LinkState, ListedDevice,
    detach::HELPER_POLL_INTERVAL,
    program::run,
    registry::{self, Lock},
};
use holdfast_io::mountinfo;
use rustix::fs::{StatVfsMountFlags, statvfs};
use std::{
    path::Path,
    process::Command,
    thread::sleep,
    time::{Duration, Instant},
};

/// A volume is trimmed at most this long after it is due, unless others are ahead of it.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// The number of bytes that one `fstrim` call covers. Trimming 1 TiB takes 256 calls.
const STEP_BYTES: u64 = 4 << 30;
/// Replicas free whole slots, so a shorter free extent is not worth a request.
const EXTENT_BYTES_MIN: &str = "65536";
/// The shortest pause between steps, in which a waiting unmount polls several times.
const PAUSE_MIN: Duration = Duration::from_millis(100);
/// An unmount waits this long for a running `fstrim`, and then fails because the mount is busy.
const STEP_WAIT_MAX: Duration = Duration::from_secs(10);

/// Loops forever, and trims each writable file system once in `interval`, one at a time. `is_ours`
/// selects them by their device and their first mount point.
pub fn trim_every(interval: Duration, is_ours: impl Fn(&ListedDevice, &Path) -> bool) -> ! {
    let mut checked_s = registry::now();
    loop {
        sleep(POLL_INTERVAL.min(interval));
        let now_s = registry::now();
        for record in registry::records() {
            let volume = &record.order.source.volume;
            if is_due(&record.order.volume_id, interval, checked_s, now_s)
                && let Err(error) = trim(volume, &is_ours)
            {
                tracing::warn!(volume, %error, "cannot trim the file system until its next turn");
            }
        }
        checked_s = now_s;
    }
}

/// Whether a trim of the volume is scheduled after `checked_s` and not after `now_s`. A change of
/// the date only adds or skips a trim.
fn is_due(volume_id: &str, interval: Duration, checked_s: u64, now_s: u64) -> bool {
    let phase_s = u64::from(crc32c::crc32c(volume_id.as_bytes()));
    let period = |time_s: u64| (time_s + phase_s) / interval.as_secs().max(1);
    period(now_s) > period(checked_s)
}

/// Trims a volume's file system in steps. Ends early if the file system is unmounted or its volume
/// is unavailable.
fn trim(volume: &str, is_ours: impl Fn(&ListedDevice, &Path) -> bool) -> Result<(), Error> {
    let mut offset_bytes = 0;
    loop {
        let began = Instant::now();
        let lock = Lock::trim(volume).map_err(Error::system("lock the device"))?;
        let (Some(lock), Some(device)) = (lock, registry::find(volume)) else { return Ok(()) };
        let is_served = device.helper_lives && device.record.link == LinkState::Connected;
        let dir = device.mounted.last().filter(|dir| is_served && is_ours(&device, dir));
        let Some(dir) = dir else { return Ok(()) };
        let usage = statvfs(dir).map_err(std::io::Error::from);
        let usage = usage.map_err(Error::system(format!("inspect {}", dir.display())))?;
        if usage.f_flag.contains(StatVfsMountFlags::RDONLY) {
            return Ok(());
        }
        // The last step has no end, because the reported size omits the file system's overhead. The
        // offsets of btrfs are unrelated to its size, so it has only that step.
        let is_last = offset_bytes + 2 * STEP_BYTES > usage.f_blocks * usage.f_frsize
            || mountinfo::on(dir).is_some_and(|mount| mount.kind == "btrfs");
        let mut fstrim = Command::new("fstrim");
        fstrim.args(["--minimum", EXTENT_BYTES_MIN, "--offset", &offset_bytes.to_string()]);
        fstrim.args((!is_last).then(|| format!("--length={STEP_BYTES}")));
        run(fstrim.arg(dir), &[0])?;
        drop(lock);
        if is_last {
            tracing::info!(volume, "trimmed the file system");
            return Ok(());
        }
        offset_bytes += STEP_BYTES;
        // Pause for about as long as the step took, to leave half of the time to the application.
        sleep(began.elapsed().clamp(PAUSE_MIN, STEP_WAIT_MAX));
    }
}

/// Waits for a running trim step, and blocks further steps while the returned lock is held. Trims
/// do not use the lock for device changes, because their I/O may be waiting for a new helper, which
/// needs that lock to start.
pub(crate) fn suspend(volume: &str) -> Option<Lock> {
    let until = Instant::now() + STEP_WAIT_MAX;
    loop {
        match Lock::trim(volume) {
            Ok(None) if Instant::now() < until => sleep(HELPER_POLL_INTERVAL),
            taken => return taken.ok().flatten(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_hours(24);

    #[test]
    fn each_volume_is_due_once_in_each_interval_at_its_own_time() {
        let turns = |id| -> Vec<u64> {
            let checks = (0..3 * DAY.as_secs()).step_by(10);
            checks.filter(|&at_s| is_due(id, DAY, at_s, at_s + 10)).collect()
        };
        let first_s = turns("a")[0];
        assert_eq!(turns("a"), [0, 1, 2].map(|day| first_s + day * DAY.as_secs()));
        assert_ne!(turns("a"), turns("b"));
    }

    #[test]
    fn a_late_check_catches_up_and_an_earlier_date_starts_nothing() {
        assert!(is_due("a", DAY, 0, DAY.as_secs()));
        assert!(!is_due("a", DAY, DAY.as_secs(), 0));
    }
}
