//! The table of a shard's attached volumes.

use super::{
    AttachedVolumeNo, ShardObserver, attached_volume::AttachedVolume, disk_table::DiskTable,
};
use holdfast_types::{Epoch, IdMap, StripeId};
use std::collections::BTreeSet;

/// The maximum number of volumes attached to one shard.
pub const ATTACHED_VOLUMES_MAX: usize = 4096;
/// The highest attached volume number, for which a disk store tag has 15 bits. Zero is reserved for
/// control plane calls, and the 16th bit marks the replica server's tags.
const NUMBER_MAX: u16 = (1 << 15) - 1;

/// The attached volumes, indexed by attached volume number and by volume identifier.
#[derive(Default)]
pub(super) struct AttachedVolumes {
    by_no: IdMap<AttachedVolumeNo, Box<AttachedVolume>>,
    by_id: IdMap<StripeId, AttachedVolumeNo>,
    last: u16,
    /// The volumes that are not idle. Frequent events visit only these.
    active: Vec<AttachedVolumeNo>,
    /// The volumes that have become idle since the last [`Self::take_recently_active`].
    were_active: BTreeSet<AttachedVolumeNo>,
    /// The volumes that may have a local member whose replica has not been found on a disk.
    searching: BTreeSet<AttachedVolumeNo>,
}

impl AttachedVolumes {
    /// Allocates an unused attached volume number, cycling through the range so that numbers are
    /// reused as late as possible. A late reply to an earlier engine must not reach a newer one.
    pub(super) fn free_no(&mut self) -> Option<AttachedVolumeNo> {
        if self.by_no.len() >= ATTACHED_VOLUMES_MAX {
            return None;
        }
        loop {
            self.last = self.last % NUMBER_MAX + 1;
            if !self.by_no.contains_key(&AttachedVolumeNo(self.last)) {
                return Some(AttachedVolumeNo(self.last));
            }
        }
    }

    pub(super) fn insert(&mut self, attached_volume: AttachedVolume) {
        let no = attached_volume.request_queue.attached_volume();
        self.by_id.insert(attached_volume.request_queue.stripe(), no);
        self.by_no.insert(no, Box::new(attached_volume));
        self.active.push(no);
        self.searching.insert(no);
    }

    pub(super) fn remove(&mut self, no: AttachedVolumeNo) -> Option<Box<AttachedVolume>> {
        let attached_volume = self.by_no.remove(&no)?;
        self.were_active.remove(&no);
        self.by_id.remove(&attached_volume.request_queue.stripe());
        Some(attached_volume)
    }

    pub(super) fn find(&self, stripe: StripeId) -> Option<AttachedVolumeNo> {
        self.by_id.get(&stripe).copied()
    }

    pub(super) fn get(&self, no: AttachedVolumeNo) -> Option<&AttachedVolume> {
        self.by_no.get(&no).map(Box::as_ref)
    }

    pub(super) fn get_mut(&mut self, no: AttachedVolumeNo) -> Option<&mut AttachedVolume> {
        self.by_no.get_mut(&no).map(Box::as_mut)
    }

    pub(super) fn of(&self, stripe: StripeId) -> Option<&AttachedVolume> {
        self.find(stripe).and_then(|no| self.get(no))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &AttachedVolume> {
        self.by_no.values().map(Box::as_ref)
    }

    /// The volumes that are not idle. An idle engine waits for neither credits nor leases, and
    /// receives the current ones when it next runs.
    pub(super) fn active(&self) -> impl Iterator<Item = &AttachedVolume> {
        self.active.iter().filter_map(|no| self.get(*no))
    }

    /// Returns a volume whose engine is about to run, and counts it as active.
    #[inline]
    pub(super) fn activate(&mut self, no: AttachedVolumeNo) -> Option<&mut AttachedVolume> {
        let attached_volume = self.by_no.get_mut(&no)?;
        if attached_volume.is_idle.take() {
            self.active.push(no);
        }
        Some(attached_volume)
    }

    /// Drops the idle and the removed volumes from [`Self::active`].
    pub(super) fn prune_active(&mut self) {
        self.active.retain(|no| {
            let Some(attached_volume) = self.by_no.get(no) else { return false };
            let is_idle = attached_volume.is_idle.get();
            if is_idle {
                self.were_active.insert(*no);
            }
            !is_idle
        });
    }

    /// Returns the volumes that have been active at any time since the previous call.
    pub(super) fn take_recently_active(&mut self) -> BTreeSet<AttachedVolumeNo> {
        let mut all = std::mem::take(&mut self.were_active);
        all.extend(&self.active);
        all
    }

    /// Includes a volume in the next [`Self::connect_replicas`], because its members have changed.
    pub(super) fn search_again(&mut self, no: AttachedVolumeNo) {
        self.searching.insert(no);
    }

    /// Includes all volumes in the next [`Self::connect_replicas`], because a disk was removed.
    pub(super) fn search_all_again(&mut self) {
        self.searching.extend(self.by_no.keys());
    }

    /// Connects volumes to local replicas that have become available.
    pub(super) fn connect_replicas(&mut self, disks: &DiskTable) {
        self.searching
            .retain(|no| self.by_no.get_mut(no).is_some_and(|it| !it.connect_replicas(disks)));
    }

    /// See [`AttachedVolume::fence_off`].
    pub(super) fn fence_off(
        &mut self,
        stripe: StripeId,
        promised: Epoch,
        observer: &mut impl ShardObserver,
    ) {
        if let Some(attached_volume) = self.find(stripe).and_then(|no| self.get_mut(no)) {
            attached_volume.fence_off(promised, observer);
        }
    }
}
