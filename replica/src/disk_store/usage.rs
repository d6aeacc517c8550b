//! Reports space usage per disk and per replica, for placement decisions.

use super::DiskStore;
use crate::store::SlotStore;
use holdfast_types::{ReplicaId, SLOT_BYTES, VolumeId};

/// The space usage of a disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DiskSpace {
    /// Bytes used by data and maps, or reserved for logged records.
    pub used_bytes: u64,
    /// Bytes available for new data without growing.
    pub free_bytes: u64,
    /// Bytes that growth could add, if the underlying storage has them.
    pub growth_bytes: u64,
    /// An estimate of the bytes that only snapshots hold.
    pub snapshot_bytes: u64,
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
        let replicas = self.shares(self.storage.store.map_leaves());
        DiskSpace { replicas, ..self.disk_space_of(&[]) }
    }

    /// Like [`Self::disk_space`], but lists only the replicas of `volumes`.
    #[must_use]
    pub fn disk_space_of(&self, volumes: &[VolumeId]) -> DiskSpace {
        let store = &self.storage.store;
        let (_, taken) = store.taken_slots();
        DiskSpace {
            used_bytes: bytes(taken + self.storage.space.reserved()),
            free_bytes: bytes(self.creditor().credits_now().slots),
            growth_bytes: bytes(SlotStore::promised(store.growth_slots())),
            snapshot_bytes: bytes(store.snapshot_slots()),
            replicas: self.shares(volumes.iter().filter_map(|id| store.map_leaves_of(*id))),
        }
    }

    /// Divides the data slots among replicas in proportion to their map leaves.
    fn shares(&self, leaves: impl Iterator<Item = (ReplicaId, u64)>) -> Vec<(ReplicaId, u64)> {
        let store = &self.storage.store;
        let all = u128::from(store.map_leaves_total());
        let (data, _) = store.taken_slots();
        let share = |leaves: u64| (u128::from(data) * u128::from(leaves) / all.max(1)) as u64;
        leaves.map(|(replica, leaves)| (replica, bytes(share(leaves)))).collect()
    }
}

fn bytes(slots: u64) -> u64 {
    slots.saturating_mul(SLOT_BYTES as u64)
}
