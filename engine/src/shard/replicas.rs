//! Control plane operations on a shard's disks and replicas. An asynchronous operation returns a
//! tag, and its result arrives through [`super::Outlet::called`] with that tag.

use super::{PlaceNo, ShardCore};
use crate::error::ReplicaError;
use holdfast_replica::{NewVolume, Server, Shelf, ShelfError, Tag};
use holdfast_types::{DiskId, Epoch, HistoryId, Lsn, ReplicaId, SlotNo, VolumeId};
use std::sync::Arc;

impl ShardCore {
    /// Adds a newly opened disk store that has received no calls. No lease may have been granted
    /// for its replicas after `since_ms`.
    pub fn add_disk(&mut self, shelf: Shelf, since_ms: u64) -> PlaceNo {
        self.server.adopt(&shelf, since_ms);
        let place = self.places.add(shelf);
        self.find_copies();
        self.touch();
        place
    }

    /// Removes a disk store and returns it.
    pub fn remove_disk(&mut self, disk: DiskId, now_ms: u64) -> Option<(PlaceNo, Shelf)> {
        let place = self.places.find(disk)?;
        let mut shelf = self.places.take(place)?;
        self.server.disown(&mut shelf, now_ms);
        for report in shelf.volumes() {
            self.keep_promises(disk, report.volume, now_ms);
        }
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

    /// Makes an asynchronous call to a disk store, and returns its tag.
    fn call(
        &mut self,
        disk: DiskId,
        what: impl FnOnce(&mut Shelf, &mut Server, Tag),
    ) -> Result<Tag, ReplicaError> {
        let Some(shelf) = self.places.by_id(disk) else { return Err(ReplicaError::NoDisk(disk)) };
        if let Some(failure) = shelf.failure() {
            return Err(ShelfError::Disk(failure.clone()).into());
        }
        // Seat number zero is never used, so these tags cannot collide with an engine's.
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

    /// Deletes a replica that no local engine is using.
    ///
    /// # Errors
    ///
    /// The same as for [`Self::create_replica`]. It also fails if a local engine uses the replica.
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
        self.keep_promises(disk, volume, now_ms);
        Ok(tag)
    }

    /// Restores the promises of a volume's replicas on other local disks after the one on `disk`
    /// has gone. Leases are tracked per node, so the server has dropped those promises too.
    fn keep_promises(&mut self, disk: DiskId, volume: VolumeId, now_ms: u64) {
        for (_, shelf) in self.places.iter_mut().filter(|(_, shelf)| shelf.disk_id() != disk) {
            if shelf.volume_report(volume).is_some() {
                self.server.adopt(shelf, now_ms);
            }
        }
    }

    /// Resets a replica that is about to be deleted ([`Shelf::abandon`]).
    ///
    /// # Errors
    ///
    /// The same as for [`Self::delete_replica`].
    pub fn abandon_replica(
        &mut self,
        disk: DiskId,
        volume: VolumeId,
        replica: ReplicaId,
    ) -> Result<Tag, ReplicaError> {
        self.must_be_unused(disk, volume)?;
        self.call(disk, |shelf, _, tag| shelf.abandon(tag, volume, replica))
    }

    /// Fails if a local engine uses the volume's replica on this disk. It may use other replicas.
    fn must_be_unused(&self, disk: DiskId, volume: VolumeId) -> Result<(), ReplicaError> {
        let seat = self.seats.of(volume);
        match seat.is_some_and(|seat| seat.local_specs().any(|spec| spec.disk == disk)) {
            true => Err(ReplicaError::Attached(volume)),
            false => Ok(()),
        }
    }

    /// Gives a suspect replica an upper bound on the epochs of the promises that it may have lost
    /// ([`Shelf::set_floor`]).
    ///
    /// # Errors
    ///
    /// The same as for [`Self::create_replica`].
    pub fn set_floor(
        &mut self,
        disk: DiskId,
        volume: VolumeId,
        replica: ReplicaId,
        epoch: Epoch,
    ) -> Result<Tag, ReplicaError> {
        // Do this even if the disk has failed, because the leases of all other volumes wait for it.
        self.floor_leases(volume, epoch);
        self.call(disk, |shelf, _, tag| shelf.set_floor(tag, volume, replica, epoch))
    }

    /// Resets a suspect replica that is in no quorum, so that it can be rebuilt ([`Shelf::reset`]).
    ///
    /// # Errors
    ///
    /// The same as for [`Self::create_replica`].
    pub fn reset_replica(
        &mut self,
        disk: DiskId,
        volume: VolumeId,
        replica: ReplicaId,
        epoch: Epoch,
    ) -> Result<Tag, ReplicaError> {
        self.call(disk, |shelf, _, tag| shelf.reset(tag, volume, replica, epoch))
    }

    /// Continues a volume from this replica under a new history ([`Shelf::begin_history`]).
    ///
    /// # Errors
    ///
    /// The same as for [`Self::create_replica`].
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

    /// Stores a label with a replica ([`Shelf::set_memo`]).
    ///
    /// # Errors
    ///
    /// Fails if the disk or the replica is not on this shard.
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

    /// Requests digests of a replica's contents at an LSN ([`Shelf::digest`]).
    ///
    /// # Errors
    ///
    /// The same as for [`Self::create_replica`].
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

    /// Stops a replica from applying records beyond those it knows to be committed, until
    /// `until_ms`, and returns that LSN ([`Shelf::hold`]).
    ///
    /// # Errors
    ///
    /// Fails if the disk is not on this shard or the replica refuses.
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

    /// Declares that the volume's local replica cannot have promised an epoch above `epoch`, so
    /// that it no longer blocks lease grants.
    pub fn floor_leases(&mut self, volume: VolumeId, epoch: Epoch) {
        self.server.floor(volume, epoch);
    }

    /// Suspends all lease grants until the promises are known of a volume whose local replica is on
    /// no open disk.
    pub fn suspend_leases(&mut self, volume: VolumeId, now_ms: u64) {
        self.server.suspend(volume, now_ms);
    }

    /// Declares that a volume was deleted, so that it no longer blocks lease grants.
    pub fn forget_leases(&mut self, volume: VolumeId) {
        self.server.forget(volume);
    }

    /// Makes one disk, or all with `None`, apply and checkpoint the rest of its log.
    pub fn drain(&mut self, disk: Option<DiskId>) {
        let wanted = |shelf: &Shelf| disk.is_none_or(|disk| shelf.disk_id() == disk);
        self.places
            .iter_mut()
            .filter(|(_, shelf)| wanted(shelf))
            .for_each(|(_, shelf)| shelf.drain());
        self.touch();
    }

    /// Returns whether the disk, or all with `None`, has applied its whole log or has failed.
    #[must_use]
    pub fn is_drained(&self, disk: Option<DiskId>) -> bool {
        let wanted = |shelf: &Shelf| disk.is_none_or(|disk| shelf.disk_id() == disk);
        let mut shelves = self.places.iter().map(|(_, shelf)| shelf).filter(|shelf| wanted(shelf));
        shelves.all(|shelf| shelf.is_drained() || shelf.failure().is_some())
    }

    /// Connects attached volumes to local replicas that have become available.
    pub(super) fn find_copies(&mut self) {
        self.seats.iter_mut().for_each(|seat| seat.find_copies(&self.places));
    }
}
