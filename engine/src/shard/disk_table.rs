//! The table of a shard's disk stores. Each keeps its index until it is removed.

use holdfast_replica::DiskStore;
use holdfast_types::{DiskId, ReplicaId, StripeId};

/// The index of a disk within its shard. It may be reused after the disk is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DiskIndex(pub usize);

/// The shard's disk stores, indexed by `DiskIndex`.
#[derive(Default)]
pub(super) struct DiskTable(Vec<Option<DiskStore>>);

impl DiskTable {
    pub(super) fn iter(&self) -> impl Iterator<Item = (DiskIndex, &DiskStore)> {
        let disks = self.0.iter().enumerate();
        disks.filter_map(|(at, disk_store)| Some((DiskIndex(at), disk_store.as_ref()?)))
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (DiskIndex, &mut DiskStore)> {
        let disks = self.0.iter_mut().enumerate();
        disks.filter_map(|(at, disk_store)| Some((DiskIndex(at), disk_store.as_mut()?)))
    }

    pub(super) fn get(&self, disk_index: DiskIndex) -> Option<&DiskStore> {
        self.0.get(disk_index.0)?.as_ref()
    }

    pub(super) fn get_mut(&mut self, disk_index: DiskIndex) -> Option<&mut DiskStore> {
        self.0.get_mut(disk_index.0)?.as_mut()
    }

    /// Returns the index of a disk.
    pub(super) fn find(&self, disk: DiskId) -> Option<DiskIndex> {
        self.iter()
            .find(|(_, disk_store)| disk_store.disk_id() == disk)
            .map(|(disk_index, _)| disk_index)
    }

    pub(super) fn by_id(&mut self, disk: DiskId) -> Option<&mut DiskStore> {
        self.iter_mut()
            .map(|(_, disk_store)| disk_store)
            .find(|disk_store| disk_store.disk_id() == disk)
    }

    /// Returns the index of the disk that holds this replica.
    pub(super) fn holding(&self, stripe: StripeId, replica: ReplicaId) -> Option<DiskIndex> {
        let holds = |disk_store: &DiskStore| {
            disk_store.volume_report(stripe).is_some_and(|report| report.replica == replica)
        };
        self.iter().find(|(_, disk_store)| holds(disk_store)).map(|(disk_index, _)| disk_index)
    }

    pub(super) fn add(&mut self, disk_store: DiskStore) -> DiskIndex {
        let free = self.0.iter().position(Option::is_none).unwrap_or(self.0.len());
        if free == self.0.len() {
            self.0.push(None);
        }
        self.0[free] = Some(disk_store);
        DiskIndex(free)
    }

    pub(super) fn take(&mut self, disk_index: DiskIndex) -> Option<DiskStore> {
        self.0.get_mut(disk_index.0)?.take()
    }
}
