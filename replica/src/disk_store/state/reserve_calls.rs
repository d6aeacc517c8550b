//! The explicit space reservations that are in progress.

use crate::disk_store::{Tag, state::replica::ReplicaNo};
use holdfast_types::BlockRange;
use slab::Slab;

/// A call of [`DiskStore::reserve`](crate::disk_store::DiskStore::reserve).
#[derive(Debug)]
pub(crate) struct ReserveCall {
    pub(crate) tag: Tag,
    pub(crate) replica_no: ReplicaNo,
    pub(crate) range: BlockRange,
    /// Slots of the range that are granted already.
    pub(crate) granted: usize,
    pub(crate) checkpoints: u8,
}

/// The reservation calls in progress.
#[derive(Debug, Default)]
pub(crate) struct ReserveCalls {
    pub(crate) calls: Slab<ReserveCall>,
    /// The calls that are waiting for free slots.
    pub(crate) short: Vec<usize>,
}

impl ReserveCalls {
    /// Whether any call is waiting for free slots.
    pub(crate) fn is_short(&self) -> bool {
        !self.short.is_empty()
    }
}
