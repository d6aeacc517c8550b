//! Records which shard owns each disk and each attached volume. Only the control plane reads this.

use holdfast_types::{DiskId, StripeId};
use std::{
    collections::HashMap,
    hash::Hash,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

/// A handle to the node's routing tables. Cloned handles share the same tables.
#[derive(Clone, Debug)]
pub(super) struct Routes(Arc<Mutex<RouteTables>>);

#[derive(Debug)]
pub(super) struct RouteTables {
    /// Each shard registers and removes its own disks.
    pub(super) disks: Owners<DiskId>,
    pub(super) volumes: Owners<StripeId>,
}

/// Maps keys to the index of their shard.
#[derive(Debug)]
pub(super) struct Owners<K> {
    shards: HashMap<K, usize>,
    /// The number of keys that each shard owns.
    counts: Vec<usize>,
}

impl Routes {
    pub(super) fn new(shards: usize) -> Self {
        let tables = RouteTables { disks: Owners::new(shards), volumes: Owners::new(shards) };
        Self(Arc::new(Mutex::new(tables)))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, RouteTables> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl RouteTables {
    /// Chooses a volume's shard. In order of preference, this is the shard of its local replica's
    /// disk, its current shard, or the shard with the fewest volumes.
    pub(super) fn choose(&self, stripe: StripeId, disk: Option<DiskId>) -> usize {
        let of_disk = disk.and_then(|disk| self.disks.get(disk));
        of_disk.or(self.volumes.get(stripe)).unwrap_or_else(|| self.volumes.emptiest())
    }
}

impl<K: Eq + Hash + Copy> Owners<K> {
    fn new(shards: usize) -> Self {
        Self { shards: HashMap::new(), counts: vec![0; shards] }
    }

    pub(super) fn get(&self, key: K) -> Option<usize> {
        self.shards.get(&key).copied()
    }

    pub(super) fn insert(&mut self, key: K, shard: usize) {
        self.remove(key);
        self.shards.insert(key, shard);
        self.counts[shard] += 1;
    }

    pub(super) fn remove(&mut self, key: K) {
        if let Some(shard) = self.shards.remove(&key) {
            self.counts[shard] -= 1;
        }
    }

    /// Returns the shard that owns the fewest keys. Ties go to the last shard, because the first
    /// shard also renews leases.
    pub(super) fn emptiest(&self) -> usize {
        (0..self.counts.len()).rev().min_by_key(|shard| self.counts[*shard]).unwrap_or(0)
    }
}
