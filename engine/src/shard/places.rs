//! The table of a shard's disk stores. Each keeps its index until it is removed.

use holdfast_replica::Shelf;
use holdfast_types::{DiskId, ReplicaId, VolumeId};

/// The index of a disk within its shard. It may be reused after the disk is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PlaceNo(pub usize);

/// The shard's disk stores, indexed by `PlaceNo`.
#[derive(Default)]
pub(super) struct Places(Vec<Option<Shelf>>);

impl Places {
    pub(super) fn iter(&self) -> impl Iterator<Item = (PlaceNo, &Shelf)> {
        let places = self.0.iter().enumerate();
        places.filter_map(|(at, shelf)| Some((PlaceNo(at), shelf.as_ref()?)))
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (PlaceNo, &mut Shelf)> {
        let places = self.0.iter_mut().enumerate();
        places.filter_map(|(at, shelf)| Some((PlaceNo(at), shelf.as_mut()?)))
    }

    pub(super) fn get(&self, place: PlaceNo) -> Option<&Shelf> {
        self.0.get(place.0)?.as_ref()
    }

    pub(super) fn get_mut(&mut self, place: PlaceNo) -> Option<&mut Shelf> {
        self.0.get_mut(place.0)?.as_mut()
    }

    /// Returns the index of a disk.
    pub(super) fn find(&self, disk: DiskId) -> Option<PlaceNo> {
        self.iter().find(|(_, shelf)| shelf.disk_id() == disk).map(|(place, _)| place)
    }

    pub(super) fn by_id(&mut self, disk: DiskId) -> Option<&mut Shelf> {
        self.iter_mut().map(|(_, shelf)| shelf).find(|shelf| shelf.disk_id() == disk)
    }

    /// Returns the index of the disk that holds this replica.
    pub(super) fn holding(&self, volume: VolumeId, replica: ReplicaId) -> Option<PlaceNo> {
        let holds = |shelf: &Shelf| {
            shelf.volume_report(volume).is_some_and(|report| report.replica == replica)
        };
        self.iter().find(|(_, shelf)| holds(shelf)).map(|(place, _)| place)
    }

    pub(super) fn add(&mut self, shelf: Shelf) -> PlaceNo {
        let free = self.0.iter().position(Option::is_none).unwrap_or(self.0.len());
        if free == self.0.len() {
            self.0.push(None);
        }
        self.0[free] = Some(shelf);
        PlaceNo(free)
    }

    pub(super) fn take(&mut self, place: PlaceNo) -> Option<Shelf> {
        self.0.get_mut(place.0)?.take()
    }
}
