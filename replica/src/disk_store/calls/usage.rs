//! Reports space usage per disk and per replica, for placement decisions.

use crate::disk_store::DiskStore;
use crate::store::SlotStore;
use holdfast_types::{BLOCK_BYTES, ReplicaId, SLOT_BYTES, SnapshotId, StripeId};
use std::collections::BTreeMap;

/// A catch-up that lacked space counts as waiting for this long. Its engine repeats it sooner.
const REFUSAL_MS_MAX: u64 = 10_000;

/// An operation that lacks space on a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortage {
    /// A write is waiting.
    Write {
        /// The stripe that it is for.
        stripe: StripeId,
        /// The space that it still needs.
        bytes: u64,
        /// The time since it was first refused that space.
        waited_ms: u64,
    },
    /// The disk's replica of this stripe cannot catch up.
    CatchUp(StripeId),
}

/// The space usage of a disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DiskSpace {
    /// Bytes used by data and maps, or kept for logged records and for reserved volumes.
    pub used_bytes: u64,
    /// Bytes available for new data without growing.
    pub free_bytes: u64,
    /// Bytes that growth could add, if the underlying storage has them.
    pub growth_bytes: u64,
    /// The applied data of each replica and its snapshots, and the rest of its reservation. Shared
    /// data counts once.
    pub replicas: Vec<(ReplicaId, u64)>,
}

/// A replica, the bytes that only it needs, and the bytes that it can share at each fork point.
pub type ReplicaLayers = (ReplicaId, u64, Vec<(SnapshotId, u64)>);

/// The space usage of a disk's WAL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogSpace {
    /// The size of the ring in bytes.
    pub size_bytes: u64,
    /// Free bytes. An apply pass starts when a third of the ring is used.
    pub free_bytes: u64,
}

/// The size and the hit counts of a disk's map cache.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MapCacheUsage {
    /// The size up to which the cache grows.
    pub limit_bytes: u64,
    /// The current size of the cache.
    pub used_bytes: u64,
    /// The size of the replicas' maps, without those of snapshots.
    pub map_bytes: u64,
    /// The client reads since the disk was opened that did not wait for a map leaf.
    pub hits: u64,
    /// The client reads that waited for a map leaf to load.
    pub misses: u64,
}

impl DiskStore {
    /// Returns the size and the hit counts of the map cache.
    #[must_use]
    pub fn map_cache(&self) -> MapCacheUsage {
        let (store, reads) = (&self.storage.store, &self.readers.reads);
        let (limit, used) = store.cache_pages();
        MapCacheUsage {
            limit_bytes: bytes(limit),
            used_bytes: bytes(used),
            map_bytes: bytes(self.replicas.iter().map(|it| store.page_count(it.stripe)).sum()),
            hits: reads.hits,
            misses: reads.misses,
        }
    }

    /// Returns the space usage of the WAL.
    #[must_use]
    pub fn log_space(&self) -> LogSpace {
        let (segment_bytes, segments) = self.log_shape();
        let size_bytes = u64::from(segment_bytes) * u64::from(segments);
        LogSpace { size_bytes, free_bytes: self.journal.wal.free_reserved_bytes() }
    }

    /// Returns the space usage of the disk.
    #[must_use]
    pub fn disk_space(&self) -> DiskSpace {
        self.disk_space_of(&self.storage.store.volumes().map(|it| it.stripe).collect::<Vec<_>>())
    }

    /// Like [`Self::disk_space`], but lists only the replicas of `stripes`.
    #[must_use]
    pub fn disk_space_of(&self, stripes: &[StripeId]) -> DiskSpace {
        let store = &self.storage.store;
        let used = store.used_blocks(stripes).into_iter();
        let owed = self.storage.earmarks.owed().iter();
        let owed: BTreeMap<_, _> = owed
            .filter_map(|(id, slots)| Some((store.volume(*id)?.replica, slot_bytes(*slots))))
            .collect();
        let (earmarked, backed) =
            (self.unwritten_earmarks(), self.storage.available_or_earmarked());
        let free =
            if self.creditor().grants_slots() { backed.saturating_sub(earmarked) } else { 0 };
        let growth = SlotStore::promised(store.available_growth_slots());
        DiskSpace {
            used_bytes: slot_bytes(store.taken_slots() + self.storage.space.reserved() + earmarked),
            free_bytes: slot_bytes(free),
            growth_bytes: slot_bytes(growth.saturating_sub(earmarked.saturating_sub(backed))),
            replicas: used
                .map(|(id, blocks)| (id, bytes(blocks) + owed.get(&id).unwrap_or(&0)))
                .collect(),
        }
    }

    /// While the drive has `deleted` volumes, a write that lacks space waits for the node to purge one,
    /// up to a deadline. `is_surplus_awaited` returns free space to the drive without the usual delay.
    pub fn set_trash(&mut self, deleted: Vec<StripeId>, is_surplus_awaited: bool) {
        self.storage.deleted = deleted;
        self.storage.is_surplus_awaited = is_surplus_awaited;
    }

    /// Returns the writes and catch-ups that cannot continue for lack of space. A write is listed
    /// only while it waits for the trash.
    #[must_use]
    pub fn shortages(&self) -> Vec<Shortage> {
        let now_ms = self.clock.now_ms();
        let parked = self.storage.reserves.awaiting_trash().filter_map(|(call, waited_ms)| {
            let stripe = self.replicas.get(call.replica_no)?.stripe;
            let bytes = slot_bytes(call.range.slots().skip(call.granted).count() as u64);
            Some(match call.is_catch_up {
                true => Shortage::CatchUp(stripe),
                false => Shortage::Write { stripe, bytes, waited_ms },
            })
        });
        let refused = self.replicas.iter().filter(|it| {
            let is_recent = |at_ms: u64| now_ms < at_ms + REFUSAL_MS_MAX;
            it.sink_times.refused_ms.is_some_and(is_recent)
                || now_ms < it.sink_times.paused_until_ms
        });
        parked.chain(refused.map(|it| Shortage::CatchUp(it.stripe))).collect()
    }

    /// Whether the space of a deleted replica or snapshot has yet to become free.
    #[must_use]
    pub fn is_freeing(&self) -> bool {
        self.controls.has_deletions()
            || self.storage.store.is_removing()
            || self.storage.store.has_collected()
    }

    /// Returns the bytes that only snapshots hold. Where there are clones, this is an estimate.
    #[must_use]
    pub fn snapshot_bytes(&self) -> u64 {
        let store = &self.storage.store;
        bytes(store.volumes().filter_map(|it| store.snapshot_blocks(it.stripe)).sum())
    }

    /// Returns the bytes that are new in an applied snapshot since the previous one.
    #[must_use]
    pub fn written_bytes(&self, snapshot: SnapshotId) -> Option<u64> {
        self.storage.store.written_blocks(snapshot).map(bytes)
    }

    /// Lists the replicas that can share data with others.
    #[must_use]
    pub fn layers(&self) -> Vec<ReplicaLayers> {
        let store = &self.storage.store;
        let all = store.volumes().filter_map(|state| {
            let (own, layers) = store.layers(state.stripe)?;
            let layers = layers.into_iter().map(|(id, blocks)| (id, bytes(blocks)));
            let owed = self.storage.earmarks.owed().get(&state.stripe).copied().unwrap_or(0);
            Some((state.replica, bytes(own) + slot_bytes(owed), layers.collect()))
        });
        all.collect()
    }
}

fn bytes(blocks: u64) -> u64 {
    blocks.saturating_mul(BLOCK_BYTES as u64)
}

pub(super) fn slot_bytes(slots: u64) -> u64 {
    slots.saturating_mul(SLOT_BYTES as u64)
}
