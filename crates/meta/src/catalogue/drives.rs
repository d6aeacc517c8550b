//! The parts of a divided drive (ADR 0099). Each has a record, with the drive's path, capacity and settings.
//!
//! Below feature level 7, only the first part is registered. Earlier releases therefore apply every
//! command in the same way, and that part can still use all of the drive's space.

use super::Catalogue;
use crate::{Disk, FeatureLevel, Fullness, Rejected};
use holdfast_types::DiskId;

impl Catalogue {
    /// The disks that users see: the first part of each drive.
    pub fn drives(&self) -> impl Iterator<Item = &Disk> {
        self.disks().filter(|disk| disk.id.is_drive())
    }

    /// The parts that a command for `disk` affects.
    pub fn parts_of(&self, disk: DiskId) -> impl Iterator<Item = DiskId> + Clone + use<> {
        let knows_parts = self.feature_level() >= FeatureLevel::V7;
        disk.parts().filter(move |part| knows_parts || *part == disk)
    }

    /// Like [`Self::parts_of`], without the parts that are not registered.
    pub(super) fn registered_parts(&self, disk: DiskId) -> Vec<DiskId> {
        self.parts_of(disk).filter(|part| self.disk(*part).is_some()).collect()
    }

    /// The number of replicas on all parts of a drive.
    #[must_use]
    pub fn drive_replicas(&self, disk: DiskId) -> usize {
        disk.parts().map(|part| self.disk_totals(part).volumes).sum()
    }

    /// The highest fill limit that a part with replicas has reached. Parts differ by the free space that
    /// is too fragmented to be returned.
    #[must_use]
    pub fn drive_fullness(&self, disk: DiskId) -> Fullness {
        let used = disk.parts().filter(|part| self.disk_totals(*part).volumes > 0);
        used.map(|part| self.fullness(part)).max().unwrap_or(self.fullness(disk))
    }

    /// Changes a setting on all parts of a drive.
    pub(super) fn update_drive<T>(
        &mut self,
        id: DiskId,
        change: impl Fn(&mut Disk) -> T,
    ) -> Result<T, Rejected> {
        for part in self.registered_parts(id).into_iter().filter(|part| *part != id) {
            self.update_disk(part, &change)?;
        }
        self.update_disk(id, change)
    }
}
