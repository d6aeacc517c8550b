//! The units of simulated time and space.

/// A duration, or the time since the simulation began, in nanoseconds.
pub(crate) type Nanos = u64;

pub(crate) const MICROSECOND: Nanos = 1000;
pub(crate) const MILLISECOND: Nanos = 1000 * MICROSECOND;
pub(crate) const SECOND: Nanos = 1000 * MILLISECOND;

/// The size of a memory page, and of a file system's block.
pub(crate) const PAGE_BYTES: u64 = 4096;
