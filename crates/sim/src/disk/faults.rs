//! Faults that a simulated disk injects on its own.

use super::SimDisk;

/// The faults to inject. Error rates are per million operations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Faults {
    /// Reads that fail with EIO.
    pub read_errors: u32,
    /// Writes that fail with EIO, after any part of them was carried out.
    pub write_errors: u32,
    /// Syncs that fail with EIO; what they covered is never durable afterwards.
    pub sync_errors: u32,
    /// Allocations that fail with ENOSPC although there is free space.
    pub allocate_errors: u32,
    /// The latency multiplier. Zero and one both mean normal latency.
    pub slowness: u32,
    /// Another user of the file system has taken all free space.
    pub full: bool,
}

impl Faults {
    /// A disk that never fails by itself.
    pub const NONE: Self = Self {
        read_errors: 0,
        write_errors: 0,
        sync_errors: 0,
        allocate_errors: 0,
        slowness: 0,
        full: false,
    };
}

impl SimDisk {
    /// Injects `faults` from now on.
    pub fn set_faults(&mut self, faults: Faults) {
        self.faults = faults;
        self.faults_until_ns = None;
    }

    /// Injects `faults` until `until_ns`. They persist across process restarts and power cuts.
    pub fn set_faults_until(&mut self, faults: Faults, until_ns: u64) {
        self.faults = faults;
        self.faults_until_ns = Some(until_ns);
    }

    /// Returns whether a read has got an injected error at or after `since_ns`.
    #[must_use]
    pub fn has_failed_read(&self, since_ns: u64) -> bool {
        self.read_failed_ns.is_some_and(|at_ns| at_ns >= since_ns)
    }

    /// Sets the space that other users of the file system occupy.
    pub fn set_taken(&mut self, bytes: u64) {
        self.taken_bytes = bytes;
    }

    /// Returns the bytes that other users of the file system occupy.
    #[must_use]
    pub fn taken(&self) -> u64 {
        self.taken_bytes
    }

    /// Returns the faults that are currently active.
    #[must_use]
    pub fn faults(&self) -> Faults {
        match self.faults_until_ns {
            Some(until_ns) if self.now_ns >= until_ns => Faults::NONE,
            _ => self.faults,
        }
    }
}
