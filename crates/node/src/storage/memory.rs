//! Divides the node's memory budget, which is the limit of its cgroup or machine (ADR 0099).
//!
//! Each use has a fixed fraction, however many shards, drives and parts divide it. Requests, windows,
//! unwritten payload and catch-ups take their buffers from the arenas first.

use holdfast_engine::core::EngineMemory;
use holdfast_io::limits::{self, MemoryLimit};
use std::{num::NonZeroUsize, thread::available_parallelism};

const CLIENTS_DIVISOR: u64 = 4;
const ARENAS_DIVISOR: u64 = 8;
const UNAPPLIED_DIVISOR: u64 = 8;
const MAP_CACHES_DIVISOR: u64 = 16;
const WINDOWS_DIVISOR: u64 = 8;
const VERSION_CACHES_DIVISOR: u64 = 32;
const UNWRITTEN_DIVISOR: u64 = 16;
const CATCH_UPS_DIVISOR: u64 = 8;
const SHIPPING_DIVISOR: u64 = 8;
const TRANSFERS_DIVISOR: u64 = 4;
/// A disk needs this much payload in flight to stay busy.
const UNWRITTEN_BYTES_MIN: u64 = 4 << 20;
/// The most that one backup or restore holds.
const TRANSFER_BYTES: u64 = 200 << 20;
/// The memory size that is assumed if the system does not report one.
const ASSUMED_BYTES: u64 = 1 << 30;

/// The largest arena. The frames in flight, the payload cache and a few large requests fit into it
/// without falling back to the heap.
const ARENA_BYTES_MAX: u64 = 128 << 20;
/// Registered arenas are resident even on an idle node. Together, they get this much for each CPU,
/// but from one to two times the largest arena.
const ARENA_BYTES_PER_CPU: u64 = 8 << 20;
/// An unapplied block is charged 8 KiB (ADR 0020). This ratio allows 512 bytes for its record and its
/// index entry, and for its plan in an apply pass or its second copy during recovery.
const CHARGE_PER_BYTE: u64 = 16;
/// The range of a disk store's unapplied limit. It holds a few of the largest records, and more would
/// lengthen restarts.
const UNAPPLIED_BYTES: (u64, u64) = (4 << 20, 4 << 30);

/// The memory that the node may use.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MemoryBudget {
    bytes: u64,
}

impl MemoryBudget {
    pub(crate) fn of_this_process() -> Self {
        Self::within(limits::memory().as_ref())
    }

    pub(crate) fn within(limit: Option<&MemoryLimit>) -> Self {
        Self { bytes: limit.map_or(ASSUMED_BYTES, |limit| limit.bytes) }
    }

    /// The share of clients' connections and requests.
    pub(crate) fn client_bytes(self) -> u64 {
        self.bytes / CLIENTS_DIVISOR
    }

    /// New shares for the engines. All shards must get clones of the same value.
    pub(crate) fn for_engines(self) -> EngineMemory {
        let share = |divisor: u64| (self.bytes / divisor) as usize;
        EngineMemory::new(share(WINDOWS_DIVISOR), share(VERSION_CACHES_DIVISOR))
    }

    /// The memory for the catch-ups of each of `shards` shards.
    pub(crate) fn catch_up_bytes(self, shards: u64) -> u64 {
        self.bytes / CATCH_UPS_DIVISOR / shards
    }

    /// The share of protected writes that wait for their upload.
    pub(crate) fn shipping_bytes(self) -> u64 {
        self.bytes / SHIPPING_DIVISOR
    }

    /// The number of backups that may run at once, and also that of restores.
    pub(crate) fn transfers(self) -> usize {
        (self.bytes / TRANSFERS_DIVISOR / TRANSFER_BYTES).max(1) as usize
    }

    fn arena_bytes(self, shards: u64, cpus: u64) -> u64 {
        let resident = (cpus * ARENA_BYTES_PER_CPU).clamp(ARENA_BYTES_MAX, 2 * ARENA_BYTES_MAX);
        (resident.min(self.bytes / ARENAS_DIVISOR) / shards).min(ARENA_BYTES_MAX)
    }

    /// The limit of the map cache of each of a drive's `parts`, on a node with that many `drives`.
    pub(crate) fn map_cache_bytes(self, drives: u64, parts: u64) -> u64 {
        self.bytes / MAP_CACHES_DIVISOR / drives / parts
    }

    /// Like [`Self::map_cache_bytes`], for the payload that is not durable yet.
    pub(crate) fn unwritten_bytes(self, drives: u64, parts: u64) -> u64 {
        (self.bytes / UNWRITTEN_DIVISOR / drives / parts).max(UNWRITTEN_BYTES_MIN)
    }

    /// Like [`Self::map_cache_bytes`], for the limit on unapplied data, which also bounds recovery.
    pub(crate) fn unapplied_bytes(self, drives: u64, parts: u64) -> u64 {
        let memory_bytes = self.bytes / UNAPPLIED_DIVISOR / drives / parts;
        memory_bytes.saturating_mul(CHARGE_PER_BYTE).clamp(UNAPPLIED_BYTES.0, UNAPPLIED_BYTES.1)
    }
}

/// The size of the buffer arena of each of `shards` shards on this machine. Each disk registers
/// that of its shard with io_uring.
#[must_use]
pub fn arena_bytes(shards: usize) -> usize {
    let cpus = available_parallelism().map_or(1, NonZeroUsize::get);
    MemoryBudget::of_this_process().arena_bytes(shards as u64, cpus as u64) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_number_of_drives_and_parts_exceeds_the_budget() {
        for bytes in [208 << 20, 512 << 20, 8 << 30, 1 << 40] {
            for (drives, parts) in [(1, 1), (1, 8), (6, 1), (6, 8)] {
                let (budget, stores) = (MemoryBudget { bytes }, drives * parts);
                let each = budget.arena_bytes(stores, 64)
                    + budget.map_cache_bytes(drives, parts)
                    + budget.unapplied_bytes(drives, parts) / CHARGE_PER_BYTE;
                assert!(
                    budget.client_bytes() + stores * each <= bytes / 16 * 9,
                    "{stores} in {bytes}"
                );
            }
        }
    }

    #[test]
    fn a_small_node_runs_one_transfer_at_a_time() {
        let transfers = |mib: u64| MemoryBudget { bytes: mib << 20 }.transfers();
        assert_eq!([208, 512, 2048, 3200].map(transfers), [1, 1, 2, 4]);
    }

    #[test]
    fn ample_memory_does_not_make_an_idle_node_large() {
        let budget = MemoryBudget { bytes: 1 << 40 };
        let all_mib =
            |(shards, cpus): (u64, u64)| (shards * budget.arena_bytes(shards, cpus)) >> 20;
        assert_eq!([(1, 2), (8, 16), (1, 64), (32, 64)].map(all_mib), [128, 128, 128, 256]);
        assert_eq!(budget.unapplied_bytes(1, 1), 4 << 30);
    }
}
