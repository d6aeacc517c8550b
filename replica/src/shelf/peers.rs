//! What is under way for other replicas and from them; the calls are in `peer`.

use super::{awaited::Awaited, copy::Copies, fill::Fills, jump::Jumps};

/// See the module's documentation.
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

    /// Whether a replica here takes what it has fetched.
    pub(super) fn is_fetching(&self) -> bool {
        !self.fills.is_empty() || !self.jumps.is_empty()
    }

    /// Whether a replica here is asked for what it has.
    pub(super) fn is_showing(&self) -> bool {
        !self.copies.is_empty() || self.awaited.has_sources()
    }
}
