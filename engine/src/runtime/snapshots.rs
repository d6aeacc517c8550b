//! Snapshot and clone operations for other threads.

use super::{
    ReplicaError, Shard, ShardGone, ShardHandle, SnapshotAction, SnapshotError, SnapshotPoint,
    local::digests,
};
use holdfast_replica::{Deletion, DiskStore, Event, NewVolume, ReadError, SlotDigest};
use holdfast_types::{DiskId, Epoch, Lsn, SlotNo, SnapshotId, StripeId, VolumeId};
use holdfast_wire::snapshot::{SnapshotReply, SnapshotReport, SnapshotRequest};
use tokio::sync::oneshot;

impl ShardHandle {
    /// Has the volume's engine perform a snapshot operation, if the engine has `epoch`. Returns
    /// once the operation's record is committed, and waits indefinitely for a quorum. An operation
    /// continues when its caller stops waiting. The id of a whole volume addresses all its stripes.
    pub async fn snapshot_action(
        &self,
        volume: VolumeId,
        epoch: Epoch,
        action: SnapshotAction,
    ) -> Result<SnapshotPoint, SnapshotError> {
        if !volume.is_striped() {
            return self.stripe_snapshot_action(volume.first_stripe(), epoch, action).await;
        }
        let shards = self.clone();
        let done = self
            .of_volume(volume)
            .run(move |shard| shard.striped_snapshot_action(shards, volume, epoch, action));
        done.await.unwrap_or(Err(SnapshotError::Stopped))
    }

    /// Like [`Self::snapshot_action`], for one stripe alone.
    ///
    /// # Errors
    /// As for that method.
    pub async fn stripe_snapshot_action(
        &self,
        stripe: StripeId,
        epoch: Epoch,
        action: SnapshotAction,
    ) -> Result<SnapshotPoint, SnapshotError> {
        let done =
            self.of_stripe(stripe).run(move |shard| shard.snapshot_action(stripe, epoch, action));
        done.await.unwrap_or(Err(SnapshotError::Stopped))
    }

    /// Lists a replica's snapshots by LSN ([`holdfast_replica::DiskStore::snapshots`]).
    pub async fn snapshots(
        &self,
        disk: DiskId,
        stripe: StripeId,
    ) -> Result<Vec<SnapshotReport>, ReplicaError> {
        self.of_disk(disk)
            .with_core(move |core, _| Ok(core.working_disk(disk)?.snapshots(stripe)))
            .await?
    }

    /// Returns whether a replica can store a create or a revert
    /// ([`holdfast_replica::DiskStore::has_space_for_snapshot`]).
    pub async fn has_space_for_snapshot(
        &self,
        disk: DiskId,
        stripe: StripeId,
    ) -> Result<bool, ReplicaError> {
        self.of_disk(disk)
            .with_core(move |core, _| core.has_space_for_snapshot(disk, stripe))
            .await?
    }

    /// Asks a replica about its snapshots ([`holdfast_replica::DiskStore::snapshot_request`]).
    pub async fn snapshot_request(
        &self,
        disk: DiskId,
        stripe: StripeId,
        request: SnapshotRequest,
    ) -> Result<Result<SnapshotReply, ReadError>, ReplicaError> {
        let result = |answer| match answer {
            Event::Snapshot { result, .. } => result,
            _ => unreachable!("a snapshot request is answered by a snapshot event"),
        };
        self.call(disk, move |core| core.snapshot_request(disk, stripe, request), result).await
    }

    /// Returns digests of a snapshot's slots that are newer than an LSN, read back from the disk
    /// ([`holdfast_replica::DiskStore::digest_snapshot`]).
    pub async fn digest_snapshot(
        &self,
        disk: DiskId,
        stripe: StripeId,
        snapshot_above: (SnapshotId, Lsn),
        from: SlotNo,
        count: u64,
    ) -> Result<Result<Vec<SlotDigest>, ReadError>, ReplicaError> {
        self.call(
            disk,
            move |core| core.digest_snapshot(disk, stripe, snapshot_above, from, count),
            digests,
        )
        .await
    }

    /// Creates a replica that starts from a snapshot on the same disk
    /// ([`holdfast_replica::DiskStore::create_clone`]). Durable on return.
    pub async fn create_clone(
        &self,
        disk: DiskId,
        new: NewVolume,
        origin: SnapshotId,
        read_only: bool,
        label: std::sync::Arc<[u8]>,
    ) -> Result<(), ReplicaError> {
        self.change_replica(disk, move |core| {
            core.create_clone(disk, &new, origin, read_only, label)
        })
        .await
    }

    /// Returns the bytes that a deletion would free on a disk ([`DiskStore::preview_deletion`]).
    pub async fn preview_deletion(
        &self,
        disk: DiskId,
        deletion: Deletion,
    ) -> Result<Result<u64, ReadError>, ReplicaError> {
        let result = |answer| match answer {
            Event::Snapshot { result: Ok(SnapshotReply::Usage(bytes)), .. } => Ok(bytes),
            Event::Snapshot { result: Err(error), .. } => Err(error),
            _ => unreachable!("a preview is answered by a usage reply"),
        };
        self.call(disk, move |core| core.preview_deletion(disk, deletion), result).await
    }

    /// Reads a value from each disk store that has not failed.
    pub async fn read_disks<T: Send + 'static>(
        &self,
        read: impl Fn(&DiskStore) -> T + Clone + Send + 'static,
    ) -> Result<Vec<(DiskId, T)>, ShardGone> {
        self.gather(move |shard| {
            let core = shard.inner.core.borrow();
            let working = core.disk_stores().filter(|(_, it)| it.failure().is_none());
            working.map(|(_, it)| (it.disk_id(), read(it))).collect()
        })
        .await
    }

    /// Changes a setting of a disk store.
    pub async fn change_disk(
        &self,
        disk: DiskId,
        change: impl FnOnce(&mut DiskStore) + Send + 'static,
    ) -> Result<(), ShardGone> {
        self.of_disk(disk).with_core(move |core, _| core.change_disk(disk, change)).await
    }

    /// Lets a disk merge one of its [`DiskStore::origins`]. This affects only how data is shared.
    pub async fn release_origin(&self, disk: DiskId, origin: SnapshotId) -> Result<(), ShardGone> {
        self.of_disk(disk).with_core(move |core, _| core.release_origin(disk, origin)).await
    }
}

impl Shard {
    pub(super) async fn snapshot_action(
        self,
        stripe: StripeId,
        epoch: Epoch,
        action: SnapshotAction,
    ) -> Result<SnapshotPoint, SnapshotError> {
        let inner = &self.inner;
        let attached = inner.attached(stripe).ok_or(SnapshotError::NoEngine)?;
        let tag = inner.core.borrow_mut().snapshot_action(stripe, epoch, action)?;
        let (done, answer) = oneshot::channel();
        inner.snapshot_calls.borrow_mut().insert(tag, done);
        let result = tokio::select! {
            biased;
            Ok(result) = answer => result,
            () = attached.stopped() => Err(SnapshotError::Stopped),
        };
        inner.snapshot_calls.borrow_mut().remove(&tag);
        result
    }
}
