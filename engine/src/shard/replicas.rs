//! What whoever runs a shard wants of its disks and replicas. What takes its time is answered
//! by [`super::Outlet::called`], with the tag that the call has returned.

use super::{PlaceNo, ShardCore};
use crate::error::ReplicaError;
use holdfast_replica::{NewVolume, Server, Shelf, ShelfError, Tag};
use holdfast_types::{DiskId, Epoch, HistoryId, Lsn, ReplicaId, SlotNo, VolumeId};
use std::sync::Arc;

impl ShardCore {
    /// Takes a disk in: a shelf that was opened and asked for nothing yet, and for whose
    /// replicas no lease was granted after `since_ms`.
    pub fn add_disk(&mut self, shelf: Shelf, since_ms: u64) -> PlaceNo {
        self.server.adopt(&shelf, since_ms);
        let place = self.places.add(shelf);
        self.find_copies();
        self.touch();
        place
    }

    /// Lets go of a disk.
    pub fn remove_disk(&mut self, disk: DiskId, now_ms: u64) -> Option<(PlaceNo, Shelf)> {
        let place = self.places.find(disk)?;
        let mut shelf = self.places.take(place)?;
        self.server.disown(&mut shelf, now_ms);
        self.find_copies();
        self.touch();
        Some((place, shelf))
    }

    /// Changes a disk that is here, and schedules a turn for the consequences.
    pub fn change_disk(&mut self, disk: DiskId, change: impl FnOnce(&mut Shelf)) {
        if let Some(shelf) = self.places.by_id(disk) {
            change(shelf);
            self.touch();
        }
    }

    /// Calls a shelf that will answer.
    fn call(
        &mut self,
        disk: DiskId,
        what: impl FnOnce(&mut Shelf, &mut Server, Tag),
    ) -> Result<Tag, ReplicaError> {
        let Some(shelf) = self.places.by_id(disk) else { return Err(ReplicaError::NoDisk(disk)) };
        if let Some(failure) = shelf.failure() {
            return Err(ShelfError::Disk(failure.clone()).into());
        }
        // No seat has the number zero, so these tags are nobody else's.
        self.last_call += 1;
        let tag = Tag(self.last_call);
        what(shelf, &mut self.server, tag);
        self.touch();
        Ok(tag)
    }

    /// Creates an empty replica.
    ///
    /// # Errors
    /// The disk is not here, or has failed.
    pub fn create_replica(&mut self, disk: DiskId, new: &NewVolume) -> Result<Tag, ReplicaError> {
        self.call(disk, |shelf, _, tag| shelf.create_volume(tag, new))
    }

    /// Deletes a replica that no engine here has.
    ///
    /// # Errors
    /// As [`Self::create_replica`], or it is attached.
    pub fn delete_replica(
        &mut self,
        disk: DiskId,
        volume: VolumeId,
        now_ms: u64,
    ) -> Result<Tag, ReplicaError> {
        self.must_be_unused(disk, volume)?;
        let tag = self.call(disk, |shelf, server, tag| {
            server.delete(volume, shelf, now_ms);
            shelf.delete_volume(tag, volume);
        })?;
        // Leases are the node's: what another copy has promised, in whose place this one was, still holds.
        for (_, shelf) in self.places.iter_mut().filter(|(_, shelf)| shelf.disk_id() != disk) {
            if shelf.volume_report(volume).is_some() {
                self.server.adopt(shelf, now_ms);
            }
        }
        Ok(tag)
    }

    /// Has a replica start over that is to be deleted ([`Shelf::abandon`]).
    ///
    /// # Errors
    /// As [`Self::delete_replica`].
    pub fn abandon_replica(
        &mut self,
        disk: DiskId,
        volume: VolumeId,
        replica: ReplicaId,
    ) -> Result<Tag, ReplicaError> {
        self.must_be_unused(disk, volume)?;
        self.call(disk, |shelf, _, tag| shelf.abandon(tag, volume, replica))
    }

    /// An engine here may have other copies of the volume, and none on this disk.
    fn must_be_unused(&self, disk: DiskId, volume: VolumeId) -> Result<(), ReplicaError> {
        let seat = self.seats.of(volume);
        match seat.is_some_and(|seat| seat.local_specs().any(|spec| spec.disk == disk)) {
            true => Err(ReplicaError::Attached(volume)),
            false => Ok(()),
        }
    }

    /// Tells a suspect replica how high the promises can have been that it may have lost
    /// ([`Shelf::set_floor`]).
    ///
    /// # Errors
    /// As [`Self::create_replica`].
    pub fn set_floor(
        &mut self,
        disk: DiskId,
        volume: VolumeId,
        replica: ReplicaId,
        epoch: Epoch,
    ) -> Result<Tag, ReplicaError> {
        // Also when the disk has failed: the leases of all other volumes wait for it.
        self.floor_leases(volume, epoch);
        self.call(disk, |shelf, _, tag| shelf.set_floor(tag, volume, replica, epoch))
    }

    /// Has a suspect replica that counts for no quorum start over ([`Shelf::reset`]).
    ///
    /// # Errors
    /// As [`Self::create_replica`].
    pub fn reset_replica(
        &mut self,
        disk: DiskId,
        volume: VolumeId,
        replica: ReplicaId,
        epoch: Epoch,
    ) -> Result<Tag, ReplicaError> {
        self.call(disk, |shelf, _, tag| shelf.reset(tag, volume, replica, epoch))
    }

    /// Has a volume go on from a replica under another history ([`Shelf::begin_history`]).
    ///
    /// # Errors
    /// As [`Self::create_replica`].
    pub fn begin_history(
        &mut self,
        disk: DiskId,
        (volume, replica): (VolumeId, ReplicaId),
        epoch: Epoch,
        history: HistoryId,
        now_ms: u64,
    ) -> Result<Tag, ReplicaError> {
        self.call(disk, |shelf, server, tag| {
            server.leave_history(volume, epoch, shelf, now_ms);
            shelf.begin_history(tag, volume, replica, epoch, history);
        })
    }

    /// Keeps a memo with a replica ([`Shelf::set_memo`]).
    ///
    /// # Errors
    /// The disk or the replica is not here.
    pub fn set_memo(
        &mut self,
        disk: DiskId,
        (volume, replica): (VolumeId, ReplicaId),
        memo: Arc<[u8]>,
    ) -> Result<(), ReplicaError> {
        let shelf = self.places.by_id(disk).ok_or(ReplicaError::NoDisk(disk))?;
        shelf.set_memo(volume, replica, memo)?;
        self.touch();
        Ok(())
    }

    /// Asks what a replica holds at an LSN ([`Shelf::digest`]).
    ///
    /// # Errors
    /// As [`Self::create_replica`].
    pub fn digest(
        &mut self,
        disk: DiskId,
        volume: VolumeId,
        at: Lsn,
        from: SlotNo,
        count: u64,
    ) -> Result<Tag, ReplicaError> {
        self.call(disk, |shelf, _, tag| shelf.digest(tag, volume, at, from, count))
    }

    /// Has a replica apply nothing above what is settled now, which is returned, until then
    /// ([`Shelf::hold`]).
    ///
    /// # Errors
    /// The disk is not here, or the replica refuses.
    pub fn hold(
        &mut self,
        disk: DiskId,
        volume: VolumeId,
        until_ms: u64,
    ) -> Result<Lsn, ReplicaError> {
        let shelf = self.places.by_id(disk).ok_or(ReplicaError::NoDisk(disk))?;
        let held = shelf.hold(volume, until_ms)?;
        self.touch();
        Ok(held)
    }

    /// Ends a hold.
    ///
    /// # Errors
    /// The disk is not here.
    pub fn release(&mut self, disk: DiskId, volume: VolumeId) -> Result<(), ReplicaError> {
        let shelf = self.places.by_id(disk).ok_or(ReplicaError::NoDisk(disk))?;
        shelf.release(volume);
        self.touch();
        Ok(())
    }

    /// What a replica here can have promised is not above `epoch`: grants wait for it no longer.
    pub fn floor_leases(&mut self, volume: VolumeId, epoch: Epoch) {
        self.server.floor(volume, epoch);
    }

    /// Grants nothing until it is known what was promised for a volume, of which this node has a
    /// replica that is on no disk here now.
    pub fn suspend_leases(&mut self, volume: VolumeId, now_ms: u64) {
        self.server.suspend(volume, now_ms);
    }

    /// There is no such volume any more: grants wait for it no longer.
    pub fn forget_leases(&mut self, volume: VolumeId) {
        self.server.forget(volume);
    }

    /// Has disks apply and checkpoint what is left: one, or all.
    pub fn drain(&mut self, disk: Option<DiskId>) {
        let wanted = |shelf: &Shelf| disk.is_none_or(|disk| shelf.disk_id() == disk);
        self.places
            .iter_mut()
            .filter(|(_, shelf)| wanted(shelf))
            .for_each(|(_, shelf)| shelf.drain());
        self.touch();
    }

    /// Whether everything that was logged there is applied, or never will be.
    #[must_use]
    pub fn is_drained(&self, disk: Option<DiskId>) -> bool {
        let wanted = |shelf: &Shelf| disk.is_none_or(|disk| shelf.disk_id() == disk);
        let mut shelves = self.places.iter().map(|(_, shelf)| shelf).filter(|shelf| wanted(shelf));
        shelves.all(|shelf| shelf.is_drained() || shelf.failure().is_some())
    }

    /// Volumes that are attached here and whose copy on this node was not there so far go on
    /// with it if it is there now.
    pub(super) fn find_copies(&mut self) {
        self.seats.iter_mut().for_each(|seat| seat.find_copies(&self.places));
    }
}
