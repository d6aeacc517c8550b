//! Reports space usage per disk and per replica, for placement decisions.

use super::DiskStore;
use crate::store::SlotStore;
use holdfast_types::{ReplicaId, SLOT_BYTES};

/// The space usage of a disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DiskSpace {
    /// Bytes used by data and maps, or reserved for logged records.
    pub used_bytes: u64,
    /// Bytes available for new data without growing.
    pub free_bytes: u64,
    /// Bytes that growth could add, if the underlying storage has them.
    pub growth_bytes: u64,
    /// The approximate usage of each replica, estimated from the size of its map.
    pub replicas: Vec<(ReplicaId, u64)>,
}

/// The space usage of a disk's WAL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogSpace {
    /// The size of the ring in bytes.
    pub size_bytes: u64,
    /// Free bytes. An apply pass starts when a third of the ring is used.
    pub free_bytes: u64,
}

impl DiskStore {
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
        let bytes = |slots: u64| slots.saturating_mul(SLOT_BYTES as u64);
        let (data, taken) = self.storage.store.taken_slots();
        let leaves: Vec<_> = self.storage.store.map_leaves().collect();
        let all = leaves.iter().map(|(_, leaves)| u128::from(*leaves)).sum::<u128>().max(1);
        let part = |leaves: u64| (u128::from(data) * u128::from(leaves) / all) as u64;
        DiskSpace {
            used_bytes: bytes(taken + self.storage.space.reserved()),
            free_bytes: bytes(self.creditor().credits_now().slots),
            growth_bytes: bytes(SlotStore::promised(self.storage.store.growth_slots())),
            replicas: leaves.iter().map(|(id, leaves)| (*id, bytes(part(*leaves)))).collect(),
        }
    }
}
