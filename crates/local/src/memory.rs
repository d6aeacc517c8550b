//! Divides the node's memory budget, which is the limit of its cgroup or machine (ADR 0099).
//!
//! Each use has a fixed fraction, however many shards, drives and parts divide it. Requests, windows,
//! unwritten payload and catch-ups take their buffers from the arenas first. That memory is thus
//! counted twice, which leaves room for the control plane.

use holdfast_backup::TransferMemory;
use holdfast_engine::core::EngineMemory;
use holdfast_io::limits::{self, MemoryLimit};
use holdfast_replica::MemoryShare;
use std::{num::NonZeroUsize, sync::LazyLock, thread::available_parallelism};

/// The MiB that each use gets of each GiB of the budget.
struct Shares {
    clients: u64,
    arenas: u64,
    unapplied: u64,
    map_caches: u64,
    unwritten: u64,
    replies: u64,
    windows: u64,
    catch_ups: u64,
    tracking: u64,
    version_caches: u64,
    taps: u64,
    shipping: u64,
    transfers: u64,
}

const SHARES: Shares = Shares {
    clients: 256,
    arenas: 128,
    unapplied: 128,
    map_caches: 64,
    unwritten: 32,
    replies: 8,
    windows: 128,
    catch_ups: 32,
    tracking: 8,
    version_caches: 16,
    taps: 48,
    shipping: 64,
    transfers: 112,
};

/// A disk needs this much payload in flight to stay busy.
const UNWRITTEN_BYTES_MIN: u64 = 4 << 20;
/// A further transfer runs only if each then has this much.
const TRANSFER_BYTES: u64 = 2 * TransferMemory::BYTES_MIN;
/// The most backups that a node uploads to one target at the same time.
const UPLOADS_MAX: usize = 2;
/// The most restores and standbys that a node copies in bulk from one target. On-demand fetches for
/// clients are not limited.
const DOWNLOADS_MAX: usize = 4;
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

/// How many transfers of each kind may run at once, and the memory for each.
pub struct Transfers {
    pub uploads: usize,
    pub downloads: usize,
    pub drills: usize,
    pub each: TransferMemory,
}

/// The memory that the node may use.
#[derive(Clone, Copy, Debug)]
pub struct MemoryBudget {
    bytes: u64,
}

impl MemoryBudget {
    /// The limit is read once, so that all shares divide the same budget.
    pub fn of_this_process() -> Self {
        static BUDGET: LazyLock<MemoryBudget> =
            LazyLock::new(|| MemoryBudget::within(limits::memory().as_ref()));
        *BUDGET
    }

    pub fn within(limit: Option<&MemoryLimit>) -> Self {
        Self { bytes: limit.map_or(ASSUMED_BYTES, |limit| limit.bytes) }
    }

    fn share(self, mib_per_gib: u64) -> u64 {
        self.bytes / 1024 * mib_per_gib
    }

    fn on_demand(self, mib_per_gib: u64) -> MemoryShare {
        MemoryShare::new(self.share(mib_per_gib) as usize)
    }

    /// The share of clients' connections and requests.
    pub fn client_bytes(self) -> u64 {
        self.share(SHARES.clients)
    }

    /// New shares for the engines. All shards must get clones of the same value.
    pub fn for_engines(self) -> EngineMemory {
        EngineMemory {
            windows: self.on_demand(SHARES.windows),
            // These are the clients' own buffers, except for those of clients that have left.
            uncommitted: self.on_demand(SHARES.clients / 2),
            version_caches: self.on_demand(SHARES.version_caches),
            taps: self.on_demand(SHARES.taps),
            replies: self.on_demand(SHARES.replies),
        }
    }

    /// The memory for the catch-ups of each of `shards` shards.
    pub fn catch_up_bytes(self, shards: u64) -> u64 {
        self.share(SHARES.catch_ups) / shards
    }

    /// The share of protected writes that wait for their upload.
    pub fn shipping_bytes(self) -> u64 {
        self.share(SHARES.shipping)
    }

    /// One transfer of each kind can always run, so that a restore never waits for a backup or a drill.
    pub fn transfers(self) -> Transfers {
        let bytes = self.share(SHARES.transfers);
        let count = (bytes / TRANSFER_BYTES) as usize;
        let (uploads, drills) = ((count / 3).clamp(1, UPLOADS_MAX), 1);
        let downloads = count.saturating_sub(uploads + drills).clamp(1, DOWNLOADS_MAX);
        let each = TransferMemory::within(bytes / (uploads + downloads + drills) as u64);
        Transfers { uploads, downloads, drills, each }
    }

    fn arena_bytes(self, shards: u64, cpus: u64) -> u64 {
        let resident = (cpus * ARENA_BYTES_PER_CPU).clamp(ARENA_BYTES_MAX, 2 * ARENA_BYTES_MAX);
        (resident.min(self.share(SHARES.arenas)) / shards).min(ARENA_BYTES_MAX)
    }

    /// The limit of the map cache of each of a drive's `parts`, on a node with that many `drives`.
    pub(crate) fn map_cache_bytes(self, drives: u64, parts: u64) -> u64 {
        self.share(SHARES.map_caches) / drives / parts
    }

    /// Like [`Self::map_cache_bytes`], for the payload that is not durable yet.
    pub(crate) fn unwritten_bytes(self, drives: u64, parts: u64) -> u64 {
        (self.share(SHARES.unwritten) / drives / parts).max(UNWRITTEN_BYTES_MIN)
    }

    /// Like [`Self::map_cache_bytes`], for the limit on unapplied data, which also bounds recovery.
    pub(crate) fn unapplied_bytes(self, drives: u64, parts: u64) -> u64 {
        let memory_bytes = self.share(SHARES.unapplied) / drives / parts;
        memory_bytes.saturating_mul(CHARGE_PER_BYTE).clamp(UNAPPLIED_BYTES.0, UNAPPLIED_BYTES.1)
    }
}

/// The share of changed block tracking, which all disks of this process use together.
pub(crate) fn tracking_share() -> MemoryShare {
    static SHARE: LazyLock<MemoryShare> =
        LazyLock::new(|| MemoryBudget::of_this_process().on_demand(SHARES.tracking));
    SHARE.clone()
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
    fn the_shares_fit_the_budget() {
        let Shares {
            clients,
            arenas,
            unapplied,
            map_caches,
            unwritten,
            replies,
            windows,
            catch_ups,
            tracking,
            version_caches,
            taps,
            shipping,
            transfers,
        } = SHARES;
        let all = [
            clients,
            arenas,
            unapplied,
            map_caches,
            unwritten,
            replies,
            windows,
            catch_ups,
            tracking,
            version_caches,
            taps,
            shipping,
            transfers,
        ];
        for bytes in [208 << 20, 512 << 20, 1_000_000_007, 1 << 40] {
            let sum: u64 = all.iter().map(|it| MemoryBudget { bytes }.share(*it)).sum();
            assert!(sum <= bytes, "{sum} in {bytes}");
        }
    }

    #[test]
    fn transfers_shrink_to_their_share() {
        for (gib, expected) in
            [(1, (1, 1, 32)), (2, (1, 1, 64)), (4, (2, 4, 64)), (16, (2, 4, 256))]
        {
            let budget = MemoryBudget { bytes: gib << 30 };
            let Transfers { uploads, downloads, drills, each } = budget.transfers();
            assert_eq!((uploads, downloads, each.bytes() >> 20), expected);
            let bytes = (uploads + downloads + drills) as u64 * each.bytes();
            assert!(bytes <= budget.share(SHARES.transfers));
        }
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
