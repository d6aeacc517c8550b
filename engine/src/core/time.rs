//! What time it is for an engine.

use std::time::Instant;

/// As it was told last.
#[derive(Debug, Default)]
pub(super) struct Time {
    pub(super) now: Option<Instant>,
    /// Now, on the clock of the leases.
    pub(super) boot_ms: u64,
}
