//! Control plane operations on the shard's disks and replicas.

use super::{
    DiskChangeError, DiskParts, ReplicaError, SHUTDOWN_DRAIN_MAX, Shard, ShardGone, ShardHandle,
    devices::DiskBackend,
};
use crate::{
    core::EngineMemory,
    shard::{RunQueue, ShardCore},
};
use holdfast_io::{BackingFile, BufPool, DiskWake};
use holdfast_replica::{Event, NewVolume, ReadError, SlotDigest, Tag};
use holdfast_types::{DiskId, Epoch, HistoryId, Lsn, ReplicaId, SlotNo, StripeId};
use std::{io, rc::Rc, sync::Arc};
use tokio::{sync::oneshot, task::spawn_local, time::timeout};

impl ShardHandle {
    /// Creates an empty replica on a disk. Durable on return.
    pub async fn create_replica(&self, disk: DiskId, new: NewVolume) -> Result<(), ReplicaError> {
        self.change_replica(disk, move |core| core.create_replica(disk, &new)).await
    }

    /// Deletes a replica that no local engine is using. Durable on return.
    pub async fn delete_replica(
        &self,
        disk: DiskId,
        stripe: StripeId,
        replica: ReplicaId,
    ) -> Result<(), ReplicaError> {
        self.of_disk(disk).run(move |shard| shard.delete_replica(disk, stripe, replica)).await?
    }

    /// Like [`Self::delete_replica`], but also deletes a suspect replica with a damaged log. Use it
    /// only for a volume that has been deleted from the catalogue.
    pub async fn discard_replica(
        &self,
        disk: DiskId,
        stripe: StripeId,
        replica: ReplicaId,
    ) -> Result<(), ReplicaError> {
        self.of_disk(disk)
            .run(move |shard| async move {
                shard.change(|core| core.abandon_replica(disk, stripe, replica)).await?;
                shard.delete_replica(disk, stripe, replica).await
            })
            .await?
    }

    /// Gives a suspect replica an upper bound on the epochs of the promises that it may have lost
    /// ([`holdfast_replica::DiskStore::set_floor`]). `epoch` must be freshly read from the metadata
    /// group. Durable on return.
    pub async fn set_floor(
        &self,
        disk: DiskId,
        stripe: StripeId,
        replica: ReplicaId,
        epoch: Epoch,
    ) -> Result<(), ReplicaError> {
        self.change_replica(disk, move |core| core.set_floor(disk, stripe, replica, epoch)).await
    }

    /// Declares that the volume's local replica cannot have promised an epoch above `epoch`, so
    /// that it no longer blocks lease grants. [`Self::set_floor`] includes this. Call it directly
    /// for a replica whose disk is not open.
    pub async fn floor_leases(&self, stripe: StripeId, epoch: Epoch) -> Result<(), ShardGone> {
        self.first().with_core(move |core, _| core.floor_leases(stripe, epoch)).await
    }

    /// Suspends all lease grants until the promised epochs of these volumes are known. Their local
    /// replicas are on no open disk. Call it before `set_cluster`.
    pub async fn suspend_leases(&self, stripes: Vec<StripeId>) -> Result<(), ShardGone> {
        let suspend = move |core: &mut ShardCore, now_ms| {
            stripes.into_iter().for_each(|stripe| core.suspend_leases(stripe, now_ms));
        };
        self.first().with_core(suspend).await
    }

    /// Declares that the metadata group has deleted a volume, so that it no longer blocks lease
    /// grants.
    pub async fn forget_leases(&self, stripe: StripeId) -> Result<(), ShardGone> {
        self.first().with_core(move |core, _| core.forget_leases(stripe)).await
    }

    /// Resets a suspect replica that is in no quorum, so that it can be rebuilt.
    /// [`holdfast_replica::DiskStore::reset`] gives the preconditions. Durable on return.
    pub async fn reset_replica(
        &self,
        disk: DiskId,
        stripe: StripeId,
        replica: ReplicaId,
        epoch: Epoch,
    ) -> Result<(), ReplicaError> {
        self.change_replica(disk, move |core| core.reset_replica(disk, stripe, replica, epoch))
            .await
    }

    /// Continues a volume from this replica under a new history, as the metadata group decided at
    /// `epoch` ([`holdfast_replica::DiskStore::begin_history`]). A damaged log is abandoned first.
    /// Durable on return.
    pub async fn begin_history(
        &self,
        disk: DiskId,
        copy: (StripeId, ReplicaId),
        epoch: Epoch,
        history: HistoryId,
    ) -> Result<(), ReplicaError> {
        self.of_disk(disk)
            .run(move |shard| async move {
                // A damaged log accepts no entries, so abandon it first.
                let suspect = shard.inner.core.borrow().disk_stores().any(|(_, disk_store)| {
                    let report = disk_store.volume_report(copy.0);
                    disk_store.disk_id() == disk && report.is_some_and(|report| report.suspect)
                });
                if suspect {
                    shard.change(|core| core.abandon_replica(disk, copy.0, copy.1)).await?;
                }
                let now_ms = shard.inner.clock.now_ms();
                shard.change(|core| core.begin_history(disk, copy, epoch, history, now_ms)).await
            })
            .await?
    }

    /// Stores a label with a replica. It reaches the disk within seconds
    /// ([`holdfast_replica::DiskStore::set_replica_label`]).
    pub async fn set_replica_label(
        &self,
        disk: DiskId,
        copy: (StripeId, ReplicaId),
        replica_label: Arc<[u8]>,
    ) -> Result<(), ReplicaError> {
        self.of_disk(disk)
            .with_core(move |core, _| core.set_replica_label(disk, copy, replica_label))
            .await?
    }

    /// Stops a replica from applying records beyond those it knows to be committed, for `for_ms`,
    /// and returns that LSN ([`holdfast_replica::DiskStore::hold`]). This lets replicas be
    /// compared. Another call changes the expiry time.
    pub async fn hold(
        &self,
        disk: DiskId,
        stripe: StripeId,
        for_ms: u64,
    ) -> Result<Lsn, ReplicaError> {
        self.of_disk(disk)
            .with_core(move |core, now_ms| core.hold(disk, stripe, now_ms.saturating_add(for_ms)))
            .await?
    }

    /// Ends a hold.
    pub async fn release(&self, disk: DiskId, stripe: StripeId) -> Result<(), ReplicaError> {
        self.of_disk(disk).with_core(move |core, _| core.release(disk, stripe)).await?
    }

    /// Returns digests of a replica's contents at an LSN, read back from its disk
    /// ([`holdfast_replica::DiskStore::digest`]).
    pub async fn digest(
        &self,
        disk: DiskId,
        stripe: StripeId,
        at: Lsn,
        from: SlotNo,
        count: u64,
    ) -> Result<Result<Vec<SlotDigest>, ReadError>, ReplicaError> {
        self.call(disk, move |core| core.digest(disk, stripe, at, from, count), digests).await
    }

    /// Runs [`Shard::change`] on the shard that owns `disk`.
    pub(super) async fn change_replica(
        &self,
        disk: DiskId,
        call: impl FnOnce(&mut ShardCore) -> Result<Tag, ReplicaError> + Send + 'static,
    ) -> Result<(), ReplicaError> {
        self.of_disk(disk).run(|shard| async move { shard.change(call).await }).await?
    }

    /// Runs [`Shard::call`] on the shard that owns `disk`. `result` also runs there, because an
    /// event cannot leave its thread.
    pub(super) async fn call<T: Send + 'static>(
        &self,
        disk: DiskId,
        call: impl FnOnce(&mut ShardCore) -> Result<Tag, ReplicaError> + Send + 'static,
        result: fn(Event) -> T,
    ) -> Result<T, ReplicaError> {
        self.of_disk(disk)
            .run(move |shard| async move { shard.call(call).await.map(result) })
            .await?
    }
}

/// Returns the result of a digest request.
pub(super) fn digests(answer: Event) -> Result<Vec<SlotDigest>, ReadError> {
    match answer {
        Event::Digest { result, .. } => result,
        _ => unreachable!("a digest request is answered by `Digest`"),
    }
}

impl Shard {
    async fn delete_replica(
        self,
        disk: DiskId,
        stripe: StripeId,
        replica: ReplicaId,
    ) -> Result<(), ReplicaError> {
        let now_ms = self.inner.clock.now_ms();
        self.change(|core| {
            let disk_store = core.disk_stores().find(|(_, it)| it.disk_id() == disk);
            let held = disk_store.and_then(|(_, it)| it.volume_report(stripe));
            // A new replica may have taken the place of the one that the caller has examined.
            if held.is_some_and(|held| held.replica != replica) {
                return Err(holdfast_replica::StoreError::VolumeExists(stripe).into());
            }
            core.delete_replica(disk, stripe, now_ms)
        })
        .await
    }

    /// Makes a disk store change a replica, and waits for the result.
    async fn change(
        &self,
        call: impl FnOnce(&mut ShardCore) -> Result<Tag, ReplicaError>,
    ) -> Result<(), ReplicaError> {
        match self.call(call).await? {
            Event::VolumeChanged { result, .. } => result.map_err(ReplicaError::from),
            _ => unreachable!("a volume change is answered by `VolumeChanged`"),
        }
    }

    /// Calls a disk store and waits for the result.
    async fn call(
        &self,
        call: impl FnOnce(&mut ShardCore) -> Result<Tag, ReplicaError>,
    ) -> Result<Event, ReplicaError> {
        let (done, answer) = oneshot::channel();
        let tag = call(&mut self.inner.core.borrow_mut())?;
        self.inner.calls.borrow_mut().insert(tag, done);
        Ok(answer.await.map_err(|_| ShardGone)?)
    }

    /// See [`ShardHandle::add_disk`].
    ///
    /// # Errors
    ///
    /// Fails in the same cases as that method.
    pub fn add_disk<E>(
        &self,
        build: impl FnOnce(&BufPool) -> Result<DiskParts, E>,
    ) -> Result<DiskId, DiskChangeError<E>> {
        let inner = &self.inner;
        let (mut device, disk_store) =
            DiskBackend::new(build(&inner.pool).map_err(DiskChangeError::Build)?);
        let (id, mut core) = (device.id, inner.core.borrow_mut());
        if inner.siblings.routes.lock().disks.get(id).is_some() {
            return Err(DiskChangeError::Present(id));
        }
        listen(&mut device, &inner.run_queue).map_err(DiskChangeError::Unusable)?;
        // Use the current time, not the lock time, because this process may have granted leases
        // since.
        let disk_index = core.add_disk(disk_store, inner.clock.now_ms());
        inner.devices.borrow_mut().put(disk_index, device);
        inner.siblings.routes.lock().disks.insert(id, self.index());
        Ok(id)
    }

    /// Lists the files that the next start needs to open a disk. Returns `None` if the disk is not
    /// here or has failed.
    #[must_use]
    pub fn backing(&self, disk: DiskId) -> Option<Vec<BackingFile>> {
        let (core, devices) = (self.inner.core.borrow(), self.inner.devices.borrow());
        let (disk_index, device) = devices.iter().find(|(_, device)| device.id == disk)?;
        let disk_store =
            core.disk_store(disk_index).filter(|disk_store| disk_store.failure().is_none())?;
        Some(disk_store.backing(&*device.disk))
    }

    /// See [`holdfast_replica::DiskStore::enlarge`].
    pub fn enlarge_disk(&self, disk: DiskId, device_bytes: u64, capacity_bytes: Option<u64>) {
        let mut core = self.inner.core.borrow_mut();
        core.change_disk(disk, |disk_store| disk_store.enlarge(device_bytes, capacity_bytes));
    }

    /// See [`ShardCore::limit_memory`].
    pub fn limit_memory(&self, engines: EngineMemory, catch_up_bytes: u64) {
        self.inner.core.borrow_mut().limit_memory(engines, catch_up_bytes);
    }

    /// Calls [`holdfast_replica::DiskStore::allow_fragments`] on all current and future disks.
    pub fn allow_fragments(&self) {
        self.inner.core.borrow_mut().allow_fragments();
    }

    /// Calls [`holdfast_replica::DiskStore::allow_redirects`] on all current and future disks.
    pub fn allow_redirects(&self) {
        self.inner.core.borrow_mut().allow_redirects();
    }

    /// Calls [`holdfast_replica::DiskStore::distrust_origins`] on all current and future disks.
    pub fn distrust_origins(&self) {
        self.inner.core.borrow_mut().distrust_origins();
    }

    /// See [`holdfast_replica::DiskStore::mark_failed`].
    pub fn fail_disk(&self, disk: DiskId, cause: String) {
        self.inner.core.borrow_mut().change_disk(disk, |disk_store| disk_store.mark_failed(cause));
    }

    /// See [`ShardHandle::remove_disk`].
    ///
    /// # Errors
    ///
    /// Fails in the same cases as that method.
    pub async fn remove_disk(&self, disk: DiskId) -> Result<(), DiskChangeError<!>> {
        let inner = &self.inner;
        {
            let mut core = inner.core.borrow_mut();
            let found = core.disk_stores().find(|(_, disk_store)| disk_store.disk_id() == disk);
            match found.map(|(_, disk_store)| {
                disk_store.volumes().is_empty() || disk_store.failure().is_some()
            }) {
                None => return Err(DiskChangeError::NoDisk(disk)),
                Some(false) => return Err(DiskChangeError::InUse(disk)),
                Some(true) => core.drain(Some(disk)),
            }
        }
        if !self.drained(Some(disk)).await {
            tracing::warn!(%disk, "removing the disk before its log is fully applied; the log will be replayed when \
                 the disk is next opened");
        }
        let removed = inner.core.borrow_mut().remove_disk(disk, inner.clock.now_ms());
        let Some((disk_index, _)) = removed else { return Err(DiskChangeError::NoDisk(disk)) };
        inner.devices.borrow_mut().remove(disk_index);
        inner.siblings.routes.lock().disks.remove(disk);
        Ok(())
    }

    /// Waits until the disks have applied their logs. Returns `false` on timeout.
    pub(super) async fn drained(&self, disk: Option<DiskId>) -> bool {
        let drained = async {
            while !self.inner.core.borrow().is_drained(disk) {
                self.inner.turned.notified().await;
            }
        };
        timeout(SHUTDOWN_DRAIN_MAX, drained).await.is_ok()
    }
}

/// Spawns a task that wakes the driver whenever the disk has completions.
pub(super) fn listen(device: &mut DiskBackend, run_queue: &Rc<RunQueue>) -> io::Result<()> {
    let Some(wake) = DiskWake::new(device.disk.as_ref())? else {
        let error = format!("the disk at {} has no descriptor to wait on", device.label);
        return Err(io::Error::other(error));
    };
    let run_queue = run_queue.clone();
    let task = spawn_local(async move {
        while wake.woken().await.is_ok() {
            run_queue.wake();
        }
    });
    device.waker = Some(task.abort_handle());
    Ok(())
}
