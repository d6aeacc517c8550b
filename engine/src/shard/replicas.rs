//! Control plane operations on a shard's disks and replicas. An asynchronous operation returns a
//! tag, and its result arrives through [`super::ShardIo::call_completed`] with that tag.

use super::{DiskIndex, MemberSpec, ShardCore};
use crate::error::ReplicaError;
use holdfast_replica::{DiskStore, NewVolume, ReplicaServer, Tag};
use holdfast_types::{DiskId, Epoch, HistoryId, Lsn, ReplicaId, SlotNo, StripeId};
use std::sync::Arc;

impl ShardCore {
    /// Adds a newly opened disk store that has received no calls. No lease may have been granted
    /// for its replicas after `since_ms`.
    pub fn add_disk(&mut self, mut disk_store: DiskStore, since_ms: u64) -> DiskIndex {
        if self.distrusts_origins {
            disk_store.distrust_origins();
        }
        if self.allows_redirects {
            disk_store.allow_redirects();
        }
        if self.allows_fragments {
            disk_store.allow_fragments();
        }
        self.server.adopt(&disk_store, since_ms);
        let disk_index = self.disks.add(disk_store);
        self.connect_replicas();
        self.touch();
        disk_index
    }

    /// Calls [`DiskStore::allow_fragments`] on every disk store, including those added later.
    pub fn allow_fragments(&mut self) {
        self.allows_fragments = true;
        self.disks.iter_mut().for_each(|(_, disk_store)| disk_store.allow_fragments());
        self.touch();
    }

    /// Calls [`DiskStore::allow_redirects`] on every disk store, including those added later.
    pub fn allow_redirects(&mut self) {
        self.allows_redirects = true;
        self.disks.iter_mut().for_each(|(_, disk_store)| disk_store.allow_redirects());
        self.touch();
    }

    /// Calls [`DiskStore::distrust_origins`] on every disk store, including those added later.
    pub fn distrust_origins(&mut self) {
        self.distrusts_origins = true;
        self.disks.iter_mut().for_each(|(_, disk_store)| disk_store.distrust_origins());
    }

    /// Removes a disk store and returns it.
    pub fn remove_disk(&mut self, disk: DiskId, now_ms: u64) -> Option<(DiskIndex, DiskStore)> {
        let disk_index = self.disks.find(disk)?;
        let mut disk_store = self.disks.take(disk_index)?;
        self.server.disown(&mut disk_store, now_ms);
        self.attached_volumes.search_all_again();
        self.connect_replicas();
        self.touch();
        Some((disk_index, disk_store))
    }

    /// Calls `change` on a disk store of this shard, and schedules a turn to process the effects.
    pub fn change_disk(&mut self, disk: DiskId, change: impl FnOnce(&mut DiskStore)) {
        if let Some(disk_store) = self.disks.by_id(disk) {
            change(disk_store);
            self.touch();
        }
    }

    /// Makes an asynchronous call to a disk store, and returns its tag.
    pub(super) fn call(
        &mut self,
        disk: DiskId,
        what: impl FnOnce(&mut DiskStore, &mut ReplicaServer, Tag),
    ) -> Result<Tag, ReplicaError> {
        self.working_disk(disk)?;
        let tag = self.next_tag();
        let disk_store = self.disks.by_id(disk).ok_or(ReplicaError::NoDisk(disk))?;
        what(disk_store, &mut self.server, tag);
        self.touch();
        Ok(tag)
    }

    pub(super) fn next_tag(&mut self) -> Tag {
        // Attached volume number zero is never used, so these tags cannot collide with an engine's.
        self.last_call += 1;
        Tag(self.last_call)
    }

    /// Creates an empty replica.
    ///
    /// # Errors
    /// The disk is not on this shard, or has failed.
    pub fn create_replica(&mut self, disk: DiskId, new: &NewVolume) -> Result<Tag, ReplicaError> {
        self.call(disk, |disk_store, _, tag| disk_store.create_volume(tag, new))
    }

    /// Deletes a replica that no local engine is using.
    ///
    /// # Errors
    ///
    /// The same as for [`Self::create_replica`]. It also fails if a local engine uses the replica.
    pub fn delete_replica(
        &mut self,
        disk: DiskId,
        stripe: StripeId,
        now_ms: u64,
    ) -> Result<Tag, ReplicaError> {
        self.must_be_unused(disk, stripe)?;
        self.call(disk, |disk_store, server, tag| {
            server.delete(stripe, disk_store, now_ms);
            disk_store.delete_volume(tag, stripe);
        })
    }

    /// Resets a replica that is about to be deleted ([`DiskStore::abandon`]).
    ///
    /// # Errors
    ///
    /// The same as for [`Self::delete_replica`].
    pub fn abandon_replica(
        &mut self,
        disk: DiskId,
        stripe: StripeId,
        replica: ReplicaId,
    ) -> Result<Tag, ReplicaError> {
        self.must_be_unused(disk, stripe)?;
        self.call(disk, |disk_store, _, tag| disk_store.abandon(tag, stripe, replica))
    }

    /// Fails if a local engine uses the volume's replica on this disk. It may use other replicas,
    /// including one that can be created on this disk only after the present one is deleted.
    fn must_be_unused(&self, disk: DiskId, stripe: StripeId) -> Result<(), ReplicaError> {
        let disk_store = self.disks.find(disk).and_then(|index| self.disks.get(index));
        let held = disk_store.and_then(|it| it.volume_report(stripe)).map(|it| it.replica);
        let is_held =
            |spec: MemberSpec| spec.disk == disk && held.is_none_or(|it| it == spec.replica);
        match self.attached_volumes.of(stripe).is_some_and(|it| it.local_specs().any(is_held)) {
            true => Err(ReplicaError::Attached(stripe)),
            false => Ok(()),
        }
    }

    /// Gives a suspect replica an upper bound on the epochs of the promises that it may have lost
    /// ([`DiskStore::set_floor`]).
    ///
    /// # Errors
    ///
    /// The same as for [`Self::create_replica`].
    pub fn set_floor(
        &mut self,
        disk: DiskId,
        stripe: StripeId,
        replica: ReplicaId,
        epoch: Epoch,
    ) -> Result<Tag, ReplicaError> {
        // Do this even if the disk has failed, because the leases of all other volumes wait for it.
        self.floor_leases(stripe, epoch);
        self.call(disk, |disk_store, _, tag| disk_store.set_floor(tag, stripe, replica, epoch))
    }

    /// Resets a suspect replica that is in no quorum, so that it can be rebuilt
    /// ([`DiskStore::reset`]).
    ///
    /// # Errors
    ///
    /// The same as for [`Self::create_replica`].
    pub fn reset_replica(
        &mut self,
        disk: DiskId,
        stripe: StripeId,
        replica: ReplicaId,
        epoch: Epoch,
    ) -> Result<Tag, ReplicaError> {
        self.call(disk, |disk_store, _, tag| disk_store.reset(tag, stripe, replica, epoch))
    }

    /// Continues a volume from this replica under a new history ([`DiskStore::begin_history`]).
    ///
    /// # Errors
    ///
    /// The same as for [`Self::create_replica`].
    pub fn begin_history(
        &mut self,
        disk: DiskId,
        (stripe, replica): (StripeId, ReplicaId),
        epoch: Epoch,
        history: HistoryId,
        now_ms: u64,
    ) -> Result<Tag, ReplicaError> {
        self.call(disk, |disk_store, server, tag| {
            server.leave_history(stripe, epoch, disk_store, now_ms);
            disk_store.begin_history(tag, stripe, replica, epoch, history);
        })
    }

    /// Stores a label with a replica ([`DiskStore::set_replica_label`]).
    ///
    /// # Errors
    ///
    /// Fails if the disk or the replica is not on this shard.
    pub fn set_replica_label(
        &mut self,
        disk: DiskId,
        (stripe, replica): (StripeId, ReplicaId),
        replica_label: Arc<[u8]>,
    ) -> Result<(), ReplicaError> {
        let disk_store = self.disks.by_id(disk).ok_or(ReplicaError::NoDisk(disk))?;
        disk_store.set_replica_label(stripe, replica, replica_label)?;
        self.touch();
        Ok(())
    }

    /// Requests digests of a replica's contents at an LSN ([`DiskStore::digest`]).
    ///
    /// # Errors
    ///
    /// The same as for [`Self::create_replica`].
    pub fn digest(
        &mut self,
        disk: DiskId,
        stripe: StripeId,
        at: Lsn,
        from: SlotNo,
        count: u64,
    ) -> Result<Tag, ReplicaError> {
        self.call(disk, |disk_store, _, tag| disk_store.digest(tag, stripe, at, from, count))
    }

    /// Stops a replica from applying records beyond those it knows to be committed, until
    /// `until_ms`, and returns that LSN ([`DiskStore::hold`]).
    ///
    /// # Errors
    ///
    /// Fails if the disk is not on this shard or the replica refuses.
    pub fn hold(
        &mut self,
        disk: DiskId,
        stripe: StripeId,
        until_ms: u64,
    ) -> Result<Lsn, ReplicaError> {
        let disk_store = self.disks.by_id(disk).ok_or(ReplicaError::NoDisk(disk))?;
        let held = disk_store.hold(stripe, until_ms)?;
        self.touch();
        Ok(held)
    }

    /// Ends a hold.
    ///
    /// # Errors
    /// The disk is not on this shard.
    pub fn release(&mut self, disk: DiskId, stripe: StripeId) -> Result<(), ReplicaError> {
        let disk_store = self.disks.by_id(disk).ok_or(ReplicaError::NoDisk(disk))?;
        disk_store.release(stripe);
        self.touch();
        Ok(())
    }

    /// Declares that the volume's local replica cannot have promised an epoch above `epoch`, so
    /// that it no longer blocks lease grants.
    pub fn floor_leases(&mut self, stripe: StripeId, epoch: Epoch) {
        self.server.floor(stripe, epoch);
    }

    /// Suspends all lease grants until the promised epoch of this volume is known. Its local
    /// replica is on no open disk.
    pub fn suspend_leases(&mut self, stripe: StripeId, now_ms: u64) {
        self.server.suspend(stripe, now_ms);
    }

    /// Declares that a volume was deleted, so that it no longer blocks lease grants.
    pub fn forget_leases(&mut self, stripe: StripeId) {
        self.server.forget(stripe);
    }

    /// Makes one disk, or all with `None`, apply and checkpoint the rest of its log.
    pub fn drain(&mut self, disk: Option<DiskId>) {
        let wanted = |disk_store: &DiskStore| disk.is_none_or(|disk| disk_store.disk_id() == disk);
        self.disks
            .iter_mut()
            .filter(|(_, disk_store)| wanted(disk_store))
            .for_each(|(_, disk_store)| disk_store.drain());
        self.touch();
    }

    /// Returns whether the disk, or all with `None`, has applied its whole log or has failed.
    #[must_use]
    pub fn is_drained(&self, disk: Option<DiskId>) -> bool {
        let wanted = |disk_store: &DiskStore| disk.is_none_or(|disk| disk_store.disk_id() == disk);
        let mut disk_stores = self
            .disks
            .iter()
            .map(|(_, disk_store)| disk_store)
            .filter(|disk_store| wanted(disk_store));
        disk_stores.all(|disk_store| disk_store.is_drained() || disk_store.failure().is_some())
    }

    /// Connects attached volumes to local replicas that have become available.
    pub(super) fn connect_replicas(&mut self) {
        self.attached_volumes.connect_replicas(&self.disks);
    }
}
