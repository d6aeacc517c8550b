//! The engine's notion of the current time.

use std::time::Instant;

/// The time of the latest tick.
#[derive(Debug, Default)]
pub(super) struct Time {
    pub(super) now: Option<Instant>,
    /// The boot clock in milliseconds, used for leases.
    pub(super) boot_ms: u64,
}
