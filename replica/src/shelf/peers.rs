//! The state of catch-up and comparison work. The public calls are in `peer`.

use super::{awaited::Awaited, copy::Copies, fill::Fills, jump::Jumps};

/// All catch-up and comparison work in progress on one disk.
#[derive(Debug)]
pub(super) struct Peers {
    /// What is read for other replicas and for comparisons.
    pub(super) copies: Copies,
    /// What was fetched from another replica.
    pub(super) fills: Fills,
    pub(super) jumps: Jumps,
    pub(super) awaited: Awaited,
}

impl Peers {
    pub(super) fn new(slots_bytes_max: usize) -> Self {
        Self {
            copies: Copies::new(slots_bytes_max),
            fills: Fills::default(),
            jumps: Jumps::default(),
            awaited: Awaited::default(),
        }
    }

    /// Whether a local replica is storing fetched slots.
    pub(super) fn is_fetching(&self) -> bool {
        !self.fills.is_empty() || !self.jumps.is_empty()
    }

    /// Whether a local replica is serving a catch-up or a digest.
    pub(super) fn is_showing(&self) -> bool {
        !self.copies.is_empty() || self.awaited.has_sources()
    }
}
