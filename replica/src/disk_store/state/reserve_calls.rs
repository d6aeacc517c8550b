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
    /// Whether it was last parked for the trash, and not for a revert.
    pub(crate) awaits_trash: bool,
    /// Whether the slots are for a catch-up, and not for a client's write.
    pub(crate) is_catch_up: bool,
}

/// The reservation calls in progress.
#[derive(Debug, Default)]
pub(crate) struct ReserveCalls {
    pub(crate) calls: Slab<ReserveCall>,
    /// The calls that are waiting for free slots.
    pub(crate) short: Vec<usize>,
    /// The calls that are waiting for the trash or a revert. Each tick retries them.
    pub(crate) parked: Vec<usize>,
    now_ms: u64,
}

impl ReserveCalls {
    /// Lets a call that would be denied wait for the trash, and returns whether it does.
    pub(crate) fn park(&mut self, number: usize) -> bool {
        self.postpone(number, true)
    }

    /// Like [`Self::park`], but waits for a revert to end, for which the trash need not give way.
    pub(crate) fn park_for_revert(&mut self, number: usize) -> bool {
        // Only the checkpoints after the revert free its slots.
        if let Some(call) = self.calls.get_mut(number) {
            call.checkpoints = 0;
        }
        self.postpone(number, false)
    }

    fn postpone(&mut self, number: usize, awaits_trash: bool) -> bool {
        let Some(call) = self.calls.get_mut(number) else {
            return false;
        };
        call.awaits_trash = awaits_trash;
        let waits = self.now_ms < *call.parked_ms.get_or_insert(self.now_ms) + TRASH_WAIT_MS_MAX;
        if waits {
            self.parked.push(number);
        }
        waits
    }

    /// The calls that wait for the trash, each with the time since it was first parked.
    pub(crate) fn awaiting_trash(&self) -> impl Iterator<Item = (&ReserveCall, u64)> {
        let calls = self.calls.iter().map(|(_, call)| call).filter(|call| call.awaits_trash);
        calls.filter_map(|call| Some((call, self.now_ms.saturating_sub(call.parked_ms?))))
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
