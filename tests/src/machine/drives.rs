//! Simulated drives: capped ones, and one that is as fast as memory.

use super::capped_file::CappedFile;
use crate::{Error, Result, loop_device::LoopDevice};
use std::path::Path;
use std::time::{Duration, Instant};

/// The unused allowance that a drive may catch up on, which makes up for late wakeups.
const BURST: Duration = Duration::from_millis(20);
/// A longer request counts as several.
const REQUEST_BYTES_MAX: u32 = 256 << 10;

/// The limits of a drive.
#[derive(Clone, Copy, Debug)]
pub struct Cap {
    /// The requests in a second.
    pub iops: u32,
    /// The throughput.
    pub bytes_per_s: u32,
}

impl Cap {
    /// The disk of the small machine.
    pub const SLOW: Self = Self { iops: 500, bytes_per_s: 50_000_000 };
    /// The disk of the cloud machine.
    pub const CLOUD: Self = Self { iops: 3000, bytes_per_s: 125_000_000 };
}

/// Holds a sequence of requests to a [`Cap`], and adds a fixed latency to each.
#[derive(Debug)]
pub(super) struct Pacer {
    cap: Cap,
    latency: Duration,
    /// The times up to which the allowances of requests and of bytes are spent.
    spent: [Instant; 2],
}

impl Pacer {
    pub(super) fn new(cap: Cap, latency: Duration) -> Self {
        Self { cap, latency, spent: [Instant::now(); 2] }
    }

    /// Charges a request, and returns the time at which it completes.
    pub(super) fn admit(&mut self, bytes: u32, now: Instant) -> Instant {
        let costs =
            [(bytes.div_ceil(REQUEST_BYTES_MAX), self.cap.iops), (bytes, self.cap.bytes_per_s)];
        for (spent, (amount, rate)) in self.spent.iter_mut().zip(costs) {
            *spent = (*spent).max(now) + Duration::from_secs(amount.into()) / rate;
        }
        now + self.spent[0].max(self.spent[1]).saturating_duration_since(now + BURST) + self.latency
    }
}

/// Creates a device without a page cache below it, which would count against a memory limit.
pub(super) fn ssd(file: &Path, bytes: u64) -> Result<LoopDevice> {
    let device = LoopDevice::with(file, bytes, &["--direct-io=on"])?;
    device.set_queue("rotational", "0").map(|()| device)
}

/// A write-through device in memory that has a latency, and whose reads and writes share one cap, as
/// on a cloud disk. A cgroup caps them separately, and may miss the writeback of a file system.
#[derive(Debug)]
pub struct SharedCapDrive {
    /// The block device.
    pub device: LoopDevice,
    _file: CappedFile,
}

impl SharedCapDrive {
    /// Creates a sparse device of `bytes`, whose file is mounted at the new path `file`.
    ///
    /// # Errors
    /// Without root, FUSE, `/dev/shm` or loop devices.
    pub fn new(file: &Path, bytes: u64, cap: Cap, latency: Duration) -> Result<Self> {
        let capped = CappedFile::new(file, cap, latency)?;
        let device = ssd(file, bytes)?;
        device.set_queue("write_cache", "write through")?;
        Ok(Self { device, _file: capped })
    }
}

/// A write-through loop device over tmpfs, on which the CPU is the only limit.
#[derive(Debug)]
pub struct FastDrive {
    /// The block device.
    pub device: LoopDevice,
}

impl FastDrive {
    /// Creates a sparse device of `bytes`.
    ///
    /// # Errors
    /// Without root, `/dev/shm` or loop devices.
    pub fn new(bytes: u64) -> Result<Self> {
        // The file is unlinked on return, so its memory is freed with the device.
        let file =
            tempfile::NamedTempFile::new_in("/dev/shm").map_err(Error::io("use /dev/shm"))?;
        let device = LoopDevice::new(file.path(), bytes)?;
        device.set_queue("rotational", "0")?;
        device.set_queue("write_cache", "write through")?;
        Ok(Self { device })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tighter_limit_sets_the_pace() {
        for (count, bytes) in [(500, 4096), (50, 1_000_000)] {
            let (mut pacer, now) = (Pacer::new(Cap::SLOW, Duration::ZERO), Instant::now());
            let longest = (0..count).map(|_| pacer.admit(bytes, now) - now).max();
            assert_eq!(longest, Some(Duration::from_secs(1) - BURST));
        }
    }

    #[test]
    fn the_latency_limits_a_short_queue_and_the_cap_a_long_one() {
        for (depth, expected) in [(1, 1000), (2, 2000), (16, 3000)] {
            let mut pacer = Pacer::new(Cap::CLOUD, Duration::from_millis(1));
            let began = Instant::now();
            let mut due = std::collections::VecDeque::from(vec![began; depth]);
            let completions = std::iter::from_fn(|| {
                let now = due.pop_front()?;
                due.push_back(pacer.admit(4096, now));
                Some((now - began).as_secs())
            });
            let in_second = completions.take_while(|it| *it < 2).filter(|it| *it == 1).count();
            assert_eq!(in_second, expected, "at depth {depth}");
        }
    }
}
