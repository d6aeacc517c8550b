//! The table of a shard's attached volumes.

use super::{AttachedVolumeNo, ShardObserver, attached_volume::AttachedVolume};
use holdfast_types::{Epoch, IdMap, VolumeId};

/// The maximum number of volumes attached to one shard.
pub const ATTACHED_VOLUMES_MAX: usize = 4096;
/// A disk store tag has 15 bits for the attached volume number. Zero is reserved for control plane calls, and
/// the 16th bit marks the replica server's tags.
const NUMBER_MAX: u16 = (1 << 15) - 1;

/// The attached volumes, indexed by attached volume number and by volume identifier.
#[derive(Default)]
pub(super) struct AttachedVolumes {
    by_no: IdMap<AttachedVolumeNo, Box<AttachedVolume>>,
    by_id: IdMap<VolumeId, AttachedVolumeNo>,
    last: u16,
}

impl AttachedVolumes {
    /// Allocates an unused attached volume number, cycling through the range so that numbers are reused as
    /// late as possible. A late reply to an earlier engine must not reach a newer one.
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
        self.by_id.insert(attached_volume.request_queue.volume(), no);
        self.by_no.insert(no, Box::new(attached_volume));
    }

    pub(super) fn remove(&mut self, no: AttachedVolumeNo) -> Option<Box<AttachedVolume>> {
        let attached_volume = self.by_no.remove(&no)?;
        self.by_id.remove(&attached_volume.request_queue.volume());
        Some(attached_volume)
    }

    pub(super) fn find(&self, volume: VolumeId) -> Option<AttachedVolumeNo> {
        self.by_id.get(&volume).copied()
    }

    pub(super) fn get(&self, no: AttachedVolumeNo) -> Option<&AttachedVolume> {
        self.by_no.get(&no).map(Box::as_ref)
    }

    pub(super) fn get_mut(&mut self, no: AttachedVolumeNo) -> Option<&mut AttachedVolume> {
        self.by_no.get_mut(&no).map(Box::as_mut)
    }

    pub(super) fn of(&self, volume: VolumeId) -> Option<&AttachedVolume> {
        self.find(volume).and_then(|no| self.get(no))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &AttachedVolume> {
        self.by_no.values().map(Box::as_ref)
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut AttachedVolume> {
        self.by_no.values_mut().map(Box::as_mut)
    }

    /// See [`AttachedVolume::fence_off`].
    pub(super) fn fence_off(
        &mut self,
        volume: VolumeId,
        promised: Epoch,
        witness: &mut impl ShardObserver,
    ) {
        if let Some(attached_volume) = self.find(volume).and_then(|no| self.get_mut(no)) {
            attached_volume.fence_off(promised, witness);
        }
    }
}
