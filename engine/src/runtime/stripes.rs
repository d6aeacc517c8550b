//! Joins the engines of a volume's stripes, which run on the shards of one node (ADR 0098).

use super::{
    AttachError, AttachVolume, REQUEST_BYTES_MAX, Shard, ShardGone, ShardHandle, SnapshotAction,
    SnapshotError, SnapshotPoint,
};
use crate::{core::SharedLimits, cut};
use futures_util::future::{join_all, select_all, try_join_all};
use holdfast_block::{BlockDevice, ClientEnd, Geometry, ServerEnd, StripedDevice, channel};
use holdfast_types::{BLOCK_BYTES, Epoch, IdMap, SnapshotId, StripeId, VolumeId};
use std::{cell::RefCell, rc::Rc};
use tokio::{sync::OnceCell, task::spawn_local};

type SnapshotResult = Result<SnapshotPoint, SnapshotError>;

/// One shard's access to a striped volume.
pub(super) struct StripedVolume {
    epoch: Epoch,
    pub(super) device: Rc<StripedDevice>,
    /// The outcome of each create, which answers a repeated call until the snapshot is deleted.
    cuts: RefCell<IdMap<SnapshotId, Rc<OnceCell<SnapshotResult>>>>,
}

impl ShardHandle {
    /// Runs `task` for all stripes of a volume concurrently, each on the shard of its engine.
    ///
    /// # Errors
    /// A shard has stopped.
    pub async fn each_stripe<F, Fut, T>(
        &self,
        volume: VolumeId,
        task: F,
    ) -> Result<Vec<T>, ShardGone>
    where
        F: FnOnce(Shard, StripeId) -> Fut + Clone + Send + 'static,
        Fut: Future<Output = T> + 'static,
        T: Send + 'static,
    {
        let mut calls = Vec::new();
        for (stripe, task) in volume.stripes().zip(std::iter::repeat(task)) {
            calls.push(self.of_stripe(stripe).run(move |shard| task(shard, stripe)));
        }
        join_all(calls).await.into_iter().collect()
    }

    /// Runs `task` on every shard that can have clients of the volume.
    ///
    /// # Errors
    /// A shard has stopped.
    pub async fn each_with_clients<F, Fut, T>(
        &self,
        volume: VolumeId,
        task: F,
    ) -> Result<Vec<T>, ShardGone>
    where
        F: FnOnce(Shard) -> Fut + Clone + Send + 'static,
        Fut: Future<Output = T> + 'static,
        T: Send + 'static,
    {
        match volume.is_striped() {
            true => self.each(task).await,
            false => Ok(vec![self.of_volume(volume).run(task).await?]),
        }
    }

    /// Attaches all stripes of a volume, which have the same epoch and size. The volume has a
    /// [device](Shard::device) only when every stripe has fenced its replicas and reached that size.
    ///
    /// # Errors
    /// As for [`Self::attach`]. No engine is left running.
    pub async fn attach_stripes(&self, stripes: Vec<AttachVolume>) -> Result<(), AttachError> {
        let AttachVolume { stripe, epoch, size_blocks, logical_block_bytes, read_only, .. } =
            stripes[0];
        let volume = stripe.volume();
        let geometry = Geometry {
            size_bytes: size_blocks * BLOCK_BYTES as u64,
            logical_block_bytes,
            preferred_block_bytes: BLOCK_BYTES as u32,
            max_request_bytes: REQUEST_BYTES_MAX,
            read_only,
        };
        let attaches: Vec<_> = stripes.into_iter().map(|stripe| self.attach(stripe)).collect();
        if let Err(error) = try_join_all(attaches).await {
            let _ = self.stop_engine(volume).await;
            return Err(error);
        }
        if volume.is_striped() {
            self.connect_stripes(volume, epoch, geometry).await?;
        }
        Ok(())
    }

    /// Gives every shard a device for the volume, with a channel to each stripe.
    async fn connect_stripes(
        &self,
        volume: VolumeId,
        epoch: Epoch,
        geometry: Geometry,
    ) -> Result<(), ShardGone> {
        let limits = SharedLimits::default();
        let mut by_shard: Vec<Vec<ClientEnd>> = self.all().iter().map(|_| Vec::new()).collect();
        for stripe in volume.stripes() {
            let (clients, servers): (Vec<_>, Vec<_>) = by_shard.iter().map(|_| channel()).unzip();
            by_shard.iter_mut().zip(clients).for_each(|(ends, end)| ends.push(end));
            let limits = limits.clone();
            self.of_stripe(stripe)
                .run(move |shard| async move { shard.serve_stripe(stripe, limits, servers) })
                .await?;
        }
        for (thread, ends) in self.all().iter().zip(by_shard) {
            let geometry = geometry.clone();
            thread
                .run(move |shard| async move { shard.add_striped(volume, epoch, geometry, ends) })
                .await?;
        }
        Ok(())
    }

    /// Removes the devices of a volume whose engines have stopped, and closes their sessions.
    pub(super) async fn disconnect_stripes(&self, volume: VolumeId) -> Result<(), ShardGone> {
        let remove = move |shard: Shard| async move {
            if let Some(striped) = shard.inner.striped.borrow_mut().remove(&volume) {
                striped.device.close_sessions();
            }
        };
        if volume.is_striped() { self.each(remove).await.map(drop) } else { Ok(()) }
    }

    /// Resolves when the engine of any stripe has stopped, or at once if a stripe has none.
    ///
    /// # Errors
    /// A shard has stopped.
    pub async fn engine_stopped(&self, volume: VolumeId) -> Result<(), ShardGone> {
        let stopped = |stripe| {
            Box::pin(
                self.of_stripe(stripe)
                    .run(move |shard| async move { shard.engine_stopped(stripe).await }),
            )
        };
        select_all(volume.stripes().map(stopped)).await.0
    }
}

impl Shard {
    /// Returns the device of a whole volume, if it serves clients on this shard.
    #[must_use]
    pub fn device(&self, volume: VolumeId) -> Option<Rc<dyn BlockDevice>> {
        match volume.is_striped() {
            true => Some(self.striped(volume)?.device.clone()),
            false => Some(self.volume(volume.first_stripe())?),
        }
    }

    /// The devices of the stripes behind [`Self::device`], if there are several.
    #[must_use]
    pub fn stripe_devices(&self, volume: VolumeId) -> Option<Vec<Rc<dyn BlockDevice>>> {
        Some(self.striped(volume)?.device.stripes().to_vec())
    }

    /// Like [`Self::device`], on the volume's own shard, if its engine has `epoch`.
    #[must_use]
    pub fn device_at(&self, volume: VolumeId, epoch: Epoch) -> Option<Rc<dyn BlockDevice>> {
        self.inner
            .attached(volume.first_stripe())
            .filter(|it| it.epoch == epoch)
            .and(self.device(volume))
    }

    /// Returns the device at the other end of a channel.
    #[must_use]
    pub fn remote_device(&self, end: ClientEnd, geometry: Geometry) -> Rc<dyn BlockDevice> {
        let (device, driver) = end.connect(geometry, self.pool());
        spawn_local(driver);
        device
    }

    /// Serves `device` to the other end of a channel.
    pub fn serve_device(&self, end: ServerEnd, device: Rc<dyn BlockDevice>) {
        spawn_local(end.serve(device, self.pool()));
    }

    pub(super) fn striped(&self, volume: VolumeId) -> Option<Rc<StripedVolume>> {
        self.inner.striped.borrow().get(&volume).cloned()
    }

    /// If the engine has already stopped, dropping `ends` closes the sessions that need it.
    fn serve_stripe(&self, stripe: StripeId, limits: SharedLimits, ends: Vec<ServerEnd>) {
        if let Some(queue) = self.volume(stripe) {
            self.inner.core.borrow_mut().share_limits(queue.attached_volume(), limits);
            ends.into_iter().for_each(|end| self.serve_device(end, queue.clone()));
        }
    }

    fn add_striped(
        &self,
        volume: VolumeId,
        epoch: Epoch,
        geometry: Geometry,
        ends: Vec<ClientEnd>,
    ) {
        let stripes = volume.stripes().zip(ends).map(|(stripe, end)| match self.volume(stripe) {
            Some(queue) => queue,
            None => self.remote_device(end, geometry.clone()),
        });
        let device = Rc::new(StripedDevice::new(stripes.collect(), geometry));
        let striped = StripedVolume { epoch, device, cuts: RefCell::default() };
        self.inner.striped.borrow_mut().insert(volume, Rc::new(striped));
    }

    /// Has the engines of all stripes perform `action`, and returns the point of the first.
    pub(super) async fn striped_snapshot_action(
        self,
        shards: ShardHandle,
        volume: VolumeId,
        epoch: Epoch,
        action: SnapshotAction,
    ) -> SnapshotResult {
        let striped = self.striped(volume).ok_or(SnapshotError::NoEngine)?;
        if striped.epoch != epoch {
            return Err(SnapshotError::OtherEpoch(striped.epoch));
        }
        let on_all = async |action: SnapshotAction| {
            let call = move |shard: Shard, id: StripeId| {
                shard.snapshot_action(id, epoch, action.on(id.place()))
            };
            let results =
                shards.each_stripe(volume, call).await.map_err(|_| SnapshotError::Stopped)?;
            Ok(results.into_iter().collect::<Result<Vec<_>, _>>()?[0])
        };
        match action {
            SnapshotAction::Create { id, label, paused } => {
                let outcome = striped.cuts.borrow_mut().entry(id).or_default().clone();
                *outcome
                    .get_or_init(|| cut::create((id, label, paused), SnapshotId::random(), on_all))
                    .await
            }
            SnapshotAction::Delete { id } => {
                on_all(action).await.inspect(|_| drop(striped.cuts.borrow_mut().remove(&id)))
            }
            _ => on_all(action).await,
        }
    }
}
