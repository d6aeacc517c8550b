//! The explicit space reservations that are in progress.

use crate::disk_store::{Tag, state::replica::ReplicaNo};
use holdfast_types::BlockRange;
use slab::Slab;

/// How long a reservation waits for the trash to give way. That takes a commit of the metadata group
/// and a checkpoint. The limit is below the 30 s after which kernels time a request out.
const TRASH_WAIT_MS_MAX: u64 = 25_000;

/// A call of [`DiskStore::reserve`](crate::disk_store::DiskStore::reserve).
#[derive(Debug)]
pub(crate) struct ReserveCall {
    pub(crate) tag: Tag,
    pub(crate) replica_no: ReplicaNo,
    pub(crate) range: BlockRange,
    /// Slots of the range that are granted already.
    pub(crate) granted: usize,
    pub(crate) checkpoints: u8,
    /// When the call was first parked.
    pub(crate) parked_ms: Option<u64>,
}

/// The reservation calls in progress.
#[derive(Debug, Default)]
pub(crate) struct ReserveCalls {
    pub(crate) calls: Slab<ReserveCall>,
    /// The calls that are waiting for free slots.
    pub(crate) short: Vec<usize>,
    /// The calls that are waiting for the trash or a revert. Each tick retries them.
    pub(crate) parked: Vec<usize>,
    /// How often a call has been parked for the trash.
    pub(crate) shortages: u64,
    now_ms: u64,
}

impl ReserveCalls {
    /// Lets a call that would be denied wait for the trash, and returns whether it does.
    pub(crate) fn park(&mut self, number: usize) -> bool {
        let waits = self.postpone(number);
        self.shortages += u64::from(waits);
        waits
    }

    /// Like [`Self::park`], but waits for a revert to end, for which the trash need not give way.
    pub(crate) fn park_for_revert(&mut self, number: usize) -> bool {
        // Only the checkpoints after the revert free its slots.
        if let Some(call) = self.calls.get_mut(number) {
            call.checkpoints = 0;
        }
        self.postpone(number)
    }

    fn postpone(&mut self, number: usize) -> bool {
        let Some(call) = self.calls.get_mut(number) else {
            return false;
        };
        let waits = self.now_ms < *call.parked_ms.get_or_insert(self.now_ms) + TRASH_WAIT_MS_MAX;
        if waits {
            self.parked.push(number);
        }
        waits
    }

    pub(crate) fn tick(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
        self.short.append(&mut self.parked);
    }

    /// Whether any call is waiting for free slots.
    pub(crate) fn is_short(&self) -> bool {
        !self.short.is_empty()
    }
}
