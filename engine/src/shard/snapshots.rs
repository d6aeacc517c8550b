//! Control plane operations on snapshots and clones. An asynchronous call to a disk store returns a
//! tag, and its result arrives through [`super::ShardIo::call_completed`].

use super::ShardCore;
use crate::{
    core::{EngineEvent, SnapshotAction, SnapshotError},
    error::ReplicaError,
};
use holdfast_replica::{Deletion, DiskStore, NewVolume, Tag};
use holdfast_types::{DiskId, Epoch, Lsn, SlotNo, SnapshotId, StripeId};
use holdfast_wire::snapshot::SnapshotRequest;

impl ShardCore {
    /// Passes a snapshot operation to the volume's engine, which performs it only if it has
    /// `epoch`. The result arrives through [`super::ShardIo::snapshot_done`], unless the engine is
    /// retired first.
    ///
    /// # Errors
    ///
    /// Fails if the volume has no engine on this shard.
    pub fn snapshot_action(
        &mut self,
        stripe: StripeId,
        epoch: Epoch,
        action: SnapshotAction,
    ) -> Result<Tag, SnapshotError> {
        let tag = self.next_tag();
        let attached_volume = self.attached_volumes.of(stripe).ok_or(SnapshotError::NoEngine)?;
        attached_volume.request_queue.queue_event(EngineEvent::Snapshot { tag, epoch, action });
        Ok(tag)
    }

    /// Returns the disk store of a disk that has not failed.
    ///
    /// # Errors
    ///
    /// The same as for [`Self::create_replica`].
    pub fn working_disk(&self, disk: DiskId) -> Result<&DiskStore, ReplicaError> {
        let found = self.disks.find(disk).and_then(|at| self.disks.get(at));
        let disk_store = found.ok_or(ReplicaError::NoDisk(disk))?;
        match disk_store.failure() {
            Some(failure) => Err(holdfast_replica::StoreError::Disk(failure.clone()).into()),
            None => Ok(disk_store),
        }
    }

    /// Returns whether a replica can store a create or a revert
    /// ([`DiskStore::has_space_for_snapshot`]).
    ///
    /// # Errors
    ///
    /// The same as for [`Self::create_replica`].
    pub fn has_space_for_snapshot(
        &mut self,
        disk: DiskId,
        stripe: StripeId,
    ) -> Result<bool, ReplicaError> {
        self.working_disk(disk)?;
        let mut has_space = false;
        self.change_disk(disk, |disk_store| has_space = disk_store.has_space_for_snapshot(stripe));
        Ok(has_space)
    }

    /// Asks a replica about its snapshots ([`DiskStore::snapshot_request`]).
    ///
    /// # Errors
    ///
    /// The same as for [`Self::create_replica`].
    pub fn snapshot_request(
        &mut self,
        disk: DiskId,
        stripe: StripeId,
        request: SnapshotRequest,
    ) -> Result<Tag, ReplicaError> {
        self.call(disk, |disk_store, _, tag| disk_store.snapshot_request(tag, stripe, request))
    }

    /// Measures what a deletion would free on a disk ([`DiskStore::preview_deletion`]).
    ///
    /// # Errors
    ///
    /// The same as for [`Self::create_replica`].
    pub fn preview_deletion(
        &mut self,
        disk: DiskId,
        deletion: Deletion,
    ) -> Result<Tag, ReplicaError> {
        self.call(disk, |disk_store, _, tag| disk_store.preview_deletion(tag, deletion))
    }

    /// Requests digests of a snapshot's slots that are newer than `above`
    /// ([`DiskStore::digest_snapshot`]).
    ///
    /// # Errors
    ///
    /// The same as for [`Self::create_replica`].
    pub fn digest_snapshot(
        &mut self,
        disk: DiskId,
        stripe: StripeId,
        (snapshot, above): (SnapshotId, Lsn),
        from: SlotNo,
        count: u64,
    ) -> Result<Tag, ReplicaError> {
        self.call(disk, |disk_store, _, tag| {
            disk_store.digest_snapshot(tag, stripe, snapshot, above, from, count);
        })
    }

    /// Creates a replica that starts from a snapshot on the same disk
    /// ([`DiskStore::create_clone`]).
    ///
    /// # Errors
    ///
    /// The same as for [`Self::create_replica`].
    pub fn create_clone(
        &mut self,
        disk: DiskId,
        new: &NewVolume,
        origin: SnapshotId,
        read_only: bool,
        label: std::sync::Arc<[u8]>,
    ) -> Result<Tag, ReplicaError> {
        self.call(disk, |disk_store, _, tag| {
            disk_store.create_clone(tag, new, origin, read_only, label)
        })
    }

    /// Lets a disk merge a snapshot that it keeps only as the origin of clones
    /// ([`DiskStore::release_origin`]).
    pub fn release_origin(&mut self, disk: DiskId, origin: SnapshotId) {
        self.change_disk(disk, |disk_store| disk_store.release_origin(origin));
    }
}
