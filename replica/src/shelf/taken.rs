//! How much of a disk is taken, and by which replica: for whoever decides where replicas go.

use super::Shelf;
use crate::store::Store;
use holdfast_types::{ReplicaId, SLOT_BYTES};

/// How much of a disk is taken.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DiskSpace {
    /// Bytes of data and maps, and of what is logged and will need a place.
    pub used_bytes: u64,
    /// Bytes that more data can take at once.
    pub free_bytes: u64,
    /// Bytes by which that can grow, if what lies below the disk's files has as much.
    pub growth_bytes: u64,
    /// What each replica takes: its part of all data by the size of its map, so about.
    pub replicas: Vec<(ReplicaId, u64)>,
}

/// How much of a disk's log is taken.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogSpace {
    /// Bytes that it has.
    pub size_bytes: u64,
    /// Bytes that are free: blocks go to their places when a third of it is full.
    pub free_bytes: u64,
}

impl Shelf {
    /// How much of the log is taken.
    #[must_use]
    pub fn log_space(&self) -> LogSpace {
        let (segment_bytes, segments) = self.log_shape();
        let size_bytes = u64::from(segment_bytes) * u64::from(segments);
        LogSpace { size_bytes, free_bytes: self.journal.wal.free_reserved_bytes() }
    }

    /// How much of the disk is taken.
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
            growth_bytes: bytes(Store::promised(self.storage.store.growth_slots())),
            replicas: leaves.iter().map(|(id, leaves)| (*id, bytes(part(*leaves)))).collect(),
        }
    }
}
