//! A disk that the kernel slows down or stalls at a chosen moment.

use crate::{Result, cgroup::Cgroup, loop_device::LoopDevice};
use std::path::Path;

/// The lowest limit that both versions accept.
const LIMIT_MIN: u32 = 2;

/// A loop device, and a cgroup that limits the I/O to it. Call [`Self::repair`] and end the process
/// before dropping it.
#[derive(Debug)]
pub struct ThrottledDisk {
    group: Cgroup,
    device: LoopDevice,
}

impl ThrottledDisk {
    /// Creates a healthy device of `bytes` that is backed by a new sparse file.
    ///
    /// # Errors
    /// Loop devices or cgroups are unavailable; both need root.
    pub fn new(file: &Path, bytes: u64) -> Result<Self> {
        Ok(Self { group: Cgroup::new()?, device: LoopDevice::new(file, bytes)? })
    }

    /// Returns the device's path in `/dev`.
    #[must_use]
    pub fn path(&self) -> &Path {
        self.device.path()
    }

    /// Subjects a process to the limits.
    ///
    /// # Errors
    /// The process has exited.
    pub fn admit(&self, process: u32) -> Result<()> {
        self.group.admit(process)
    }

    /// Holds all further reads and writes.
    ///
    /// # Errors
    /// The kernel lacks the I/O controller.
    pub fn hang(&self) -> Result<()> {
        self.limit([Some(LIMIT_MIN), Some(LIMIT_MIN), None, None])
    }

    /// Limits the reads and the writes in a second.
    ///
    /// # Errors
    /// The kernel lacks the I/O controller.
    pub fn slow_down(&self, reads: u32, writes: u32) -> Result<()> {
        self.limit([None, None, Some(reads.max(LIMIT_MIN)), Some(writes.max(LIMIT_MIN))])
    }

    /// Removes all limits.
    ///
    /// # Errors
    /// The kernel lacks the I/O controller.
    pub fn repair(&self) -> Result<()> {
        self.limit([None; 4])
    }

    fn limit(&self, values: [Option<u32>; 4]) -> Result<()> {
        self.group.limit_io(self.path(), values)
    }
}
