//! Reads a shard's state for the control plane, either whole or for a few volumes.

use super::{Shard, ShardStatus, VolumeStatus, status::CatchUpStatus};
use holdfast_replica::DiskSpace;
use holdfast_types::{DiskId, StripeId};

impl Shard {
    /// Returns a volume's status, or `None` if it has no engine on this shard.
    #[must_use]
    pub fn volume_status(&self, stripe: StripeId) -> Option<VolumeStatus> {
        let attached = self.inner.attached(stripe)?;
        attached.status(self.index(), &mut self.inner.core.borrow_mut(), self.inner.clock.now_ms())
    }

    /// See [`super::ShardHandle::status`].
    #[must_use]
    pub fn status(&self) -> ShardStatus {
        self.inspect(None)
    }

    /// See [`super::ShardHandle::status_of`].
    #[must_use]
    pub fn status_of(&self, stripes: &[StripeId]) -> ShardStatus {
        self.inspect(Some(stripes))
    }

    fn inspect(&self, only: Option<&[StripeId]>) -> ShardStatus {
        let inner = &self.inner;
        let peers = inner.peers_status();
        let attached: Vec<_> = match only {
            None => inner.attached.borrow().values().cloned().collect(),
            Some(only) => only.iter().filter_map(|stripe| inner.attached(*stripe)).collect(),
        };
        let (mut core, now_ms) = (inner.core.borrow_mut(), inner.clock.now_ms());
        let volumes =
            attached.iter().filter_map(|attached| attached.status(self.index(), &mut core, now_ms));
        let mut volumes: Vec<_> = volumes.collect();
        volumes.sort_unstable_by_key(|status| status.volume);
        // A stripe's only flushes are the barriers of `IDENTIFY`, which the first stripe counts for all.
        for status in volumes.iter_mut().filter(|status| !status.volume.is_first()) {
            (status.counters.flushes, status.latencies.flushes) = Default::default();
        }
        for stripes in volumes.chunk_by_mut(|a, b| a.volume.volume() == b.volume.volume()) {
            stripes[0].counters.flushes +=
                self.striped(stripes[0].volume.volume()).map_or(0, |it| it.device.flushes());
        }
        // The flushes that no engine has seen were answered at once.
        for status in &mut volumes {
            let unseen = status.counters.flushes.saturating_sub(status.latencies.flushes.count());
            status.latencies.flushes.counts[0] += unseen;
        }
        let devices = inner.devices.borrow();
        let disks = devices.iter().filter_map(|(at, device)| {
            Some(device.status(self.index(), core.disk_store(at)?, only))
        });
        let pulls = core.pulls().into_iter();
        let pulls = pulls.filter(|pull| only.is_none_or(|only| only.contains(&pull.stripe)));
        ShardStatus {
            disks: disks.collect(),
            volumes,
            peers,
            streams: only.map_or_else(|| inner.inbound.streams(), |_| Vec::new()),
            catch_ups: pulls.map(|pull| CatchUpStatus::new(pull, now_ms)).collect(),
            unfloored: core.unfloored(),
        }
    }

    /// Returns the id, label and space usage of each disk that has not failed. With `only`, the
    /// usage lists only the replicas of those volumes.
    #[must_use]
    pub fn space(&self, only: Option<&[StripeId]>) -> Vec<(DiskId, String, DiskSpace)> {
        let (core, devices) = (self.inner.core.borrow(), self.inner.devices.borrow());
        let spaces = devices.iter().filter_map(|(at, device)| {
            let store = core.disk_store(at).filter(|store| store.failure().is_none())?;
            let space = only.map_or_else(|| store.disk_space(), |only| store.disk_space_of(only));
            Some((device.id, device.label.clone(), space))
        });
        spaces.collect()
    }

    /// Lists the volumes whose engine runs on this shard and has not stopped.
    #[must_use]
    pub fn running_engines(&self) -> Vec<StripeId> {
        let attached = self.inner.attached.borrow();
        attached.values().filter(|it| !it.is_stopped()).map(|it| it.id()).collect()
    }

    /// Resolves when the volume's current engine has stopped, or at once if it has none.
    pub async fn engine_stopped(&self, stripe: StripeId) {
        if let Some(attached) = self.inner.attached(stripe) {
            attached.stopped().await;
        }
    }
}
