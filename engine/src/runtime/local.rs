//! Control plane operations on the shard's disks and replicas.

use super::{
    DiskChangeError, DiskParts, ReplicaError, SHUTDOWN_DRAIN_MAX, Shard, ShardGone,
    devices::DiskBackend,
};
use crate::{
    core::EngineMemory,
    shard::{RunQueue, ShardCore},
};
use holdfast_io::{BackingFile, BufPool, DiskWake};
use holdfast_replica::{Event, NewVolume, ReadError, SlotDigest, Tag};
use holdfast_types::{DiskId, Epoch, HistoryId, Lsn, ReplicaId, SlotNo, StripeId};
use std::{convert::Infallible, io, rc::Rc, sync::Arc};
use tokio::{sync::oneshot, task::spawn_local, time::timeout};

impl Shard {
    /// See [`super::ShardHandle::create_replica`].
    ///
    /// # Errors
    ///
    /// Fails in the same cases as that method.
    pub async fn create_replica(&self, disk: DiskId, new: NewVolume) -> Result<(), ReplicaError> {
        self.change(|core| core.create_replica(disk, &new)).await
    }

    /// See [`super::ShardHandle::delete_replica`].
    ///
    /// # Errors
    ///
    /// Fails in the same cases as that method.
    pub async fn delete_replica(
        &self,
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
                return Err(holdfast_replica::DiskStoreError::VolumeExists(stripe).into());
            }
            core.delete_replica(disk, stripe, now_ms)
        })
        .await
    }

    /// See [`super::ShardHandle::set_floor`].
    ///
    /// # Errors
    ///
    /// Fails in the same cases as that method.
    pub async fn set_floor(
        &self,
        disk: DiskId,
        stripe: StripeId,
        replica: ReplicaId,
        epoch: Epoch,
    ) -> Result<(), ReplicaError> {
        self.change(|core| core.set_floor(disk, stripe, replica, epoch)).await
    }

    /// See [`super::ShardHandle::floor_leases`].
    pub fn floor_leases(&self, stripe: StripeId, epoch: Epoch) {
        self.inner.core.borrow_mut().floor_leases(stripe, epoch);
    }

    /// See [`super::ShardHandle::suspend_leases`].
    pub fn suspend_leases(&self, stripes: &[StripeId]) {
        let (mut core, now_ms) = (self.inner.core.borrow_mut(), self.inner.clock.now_ms());
        for stripe in stripes {
            core.suspend_leases(*stripe, now_ms);
        }
    }

    /// See [`super::ShardHandle::forget_leases`].
    pub fn forget_leases(&self, stripe: StripeId) {
        self.inner.core.borrow_mut().forget_leases(stripe);
    }

    /// See [`super::ShardHandle::discard_replica`].
    ///
    /// # Errors
    ///
    /// Fails in the same cases as that method.
    pub async fn discard_replica(
        &self,
        disk: DiskId,
        stripe: StripeId,
        replica: ReplicaId,
    ) -> Result<(), ReplicaError> {
        self.change(|core| core.abandon_replica(disk, stripe, replica)).await?;
        self.delete_replica(disk, stripe, replica).await
    }

    /// See [`super::ShardHandle::reset_replica`].
    ///
    /// # Errors
    ///
    /// Fails in the same cases as that method.
    pub async fn reset_replica(
        &self,
        disk: DiskId,
        stripe: StripeId,
        replica: ReplicaId,
        epoch: Epoch,
    ) -> Result<(), ReplicaError> {
        self.change(|core| core.reset_replica(disk, stripe, replica, epoch)).await
    }

    /// See [`super::ShardHandle::begin_history`].
    ///
    /// # Errors
    ///
    /// Fails in the same cases as that method.
    pub async fn begin_history(
        &self,
        disk: DiskId,
        copy: (StripeId, ReplicaId),
        epoch: Epoch,
        history: HistoryId,
    ) -> Result<(), ReplicaError> {
        // A damaged log accepts no entries, so abandon it first.
        let suspect = self.inner.core.borrow().disk_stores().any(|(_, disk_store)| {
            let report = disk_store.volume_report(copy.0);
            disk_store.disk_id() == disk && report.is_some_and(|report| report.suspect)
        });
        if suspect {
            self.change(|core| core.abandon_replica(disk, copy.0, copy.1)).await?;
        }
        let now_ms = self.inner.clock.now_ms();
        self.change(|core| core.begin_history(disk, copy, epoch, history, now_ms)).await
    }

    /// See [`super::ShardHandle::set_replica_label`].
    ///
    /// # Errors
    ///
    /// Fails in the same cases as that method.
    pub fn set_replica_label(
        &self,
        disk: DiskId,
        copy: (StripeId, ReplicaId),
        replica_label: Arc<[u8]>,
    ) -> Result<(), ReplicaError> {
        self.inner.core.borrow_mut().set_replica_label(disk, copy, replica_label)
    }

    /// Makes a disk store change a replica, and waits for the result.
    pub(super) async fn change(
        &self,
        call: impl FnOnce(&mut ShardCore) -> Result<Tag, ReplicaError>,
    ) -> Result<(), ReplicaError> {
        match self.call(call).await? {
            Event::VolumeChanged { result, .. } => result.map_err(ReplicaError::from),
            _ => unreachable!("a volume change is answered by `VolumeChanged`"),
        }
    }

    /// Calls a disk store and waits for the result.
    pub(super) async fn call(
        &self,
        call: impl FnOnce(&mut ShardCore) -> Result<Tag, ReplicaError>,
    ) -> Result<Event, ReplicaError> {
        let (done, answer) = oneshot::channel();
        let tag = call(&mut self.inner.core.borrow_mut())?;
        self.inner.calls.borrow_mut().insert(tag, done);
        Ok(answer.await.map_err(|_| ShardGone)?)
    }

    /// See [`super::ShardHandle::hold`].
    ///
    /// # Errors
    ///
    /// Fails in the same cases as that method.
    pub fn hold(&self, disk: DiskId, stripe: StripeId, for_ms: u64) -> Result<Lsn, ReplicaError> {
        let until_ms = self.inner.clock.now_ms().saturating_add(for_ms);
        self.inner.core.borrow_mut().hold(disk, stripe, until_ms)
    }

    /// See [`super::ShardHandle::release`].
    ///
    /// # Errors
    ///
    /// Fails in the same cases as that method.
    pub fn release(&self, disk: DiskId, stripe: StripeId) -> Result<(), ReplicaError> {
        self.inner.core.borrow_mut().release(disk, stripe)
    }

    /// See [`super::ShardHandle::digest`].
    ///
    /// # Errors
    ///
    /// Fails in the same cases as that method.
    pub async fn digest(
        &self,
        disk: DiskId,
        stripe: StripeId,
        at: Lsn,
        from: SlotNo,
        count: u64,
    ) -> Result<Result<Vec<SlotDigest>, ReadError>, ReplicaError> {
        match self.call(|core| core.digest(disk, stripe, at, from, count)).await? {
            Event::Digest { result, .. } => Ok(result),
            _ => unreachable!("a digest request is answered by `Digest`"),
        }
    }

    /// See [`super::ShardHandle::add_disk`].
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

    /// See [`holdfast_replica::DiskStore::mark_failed`].
    pub fn fail_disk(&self, disk: DiskId, cause: String) {
        self.inner.core.borrow_mut().change_disk(disk, |disk_store| disk_store.mark_failed(cause));
    }

    /// See [`super::ShardHandle::remove_disk`].
    ///
    /// # Errors
    ///
    /// Fails in the same cases as that method.
    pub async fn remove_disk(&self, disk: DiskId) -> Result<(), DiskChangeError<Infallible>> {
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
