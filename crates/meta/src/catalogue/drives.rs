//! The parts of a divided drive (ADR 0099).
//!
//! Below feature level 7, only the first part is registered. Earlier releases therefore apply every
//! command in the same way, and that part can still use all of the drive's space.

use super::Catalogue;
use crate::{Drive, FeatureLevel, Fullness, PartRef, Rejected, Volume};
use holdfast_types::{DiskId, DriveId};
use std::collections::BTreeMap;

impl Catalogue {
    /// Every drive, by id.
    pub fn drives(&self) -> impl Iterator<Item = &Drive> {
        self.drives.values()
    }

    /// The drive with this id.
    #[must_use]
    pub fn drive(&self, id: DriveId) -> Option<&Drive> {
        self.drives.get(id)
    }

    /// The registered parts of all drives, by id.
    pub fn parts(&self) -> impl Iterator<Item = PartRef<'_>> {
        self.drives().flat_map(Drive::parts)
    }

    /// The registered part with this id.
    #[must_use]
    pub fn part(&self, id: DiskId) -> Option<PartRef<'_>> {
        self.drive(id.drive())?.parts().find(|it| it.id == id)
    }

    /// The volumes that have a member or learner on any part of a drive, by id.
    pub fn volumes_on_drive(&self, drive: DriveId) -> impl Iterator<Item = &Volume> {
        let stripes = drive.parts().flat_map(|part| self.stripes_on_disk(part));
        BTreeMap::from_iter(stripes.map(|it| (it.volume.id, it.volume))).into_values()
    }

    /// The parts that are registered together with `disk`.
    pub fn parts_of(&self, disk: DiskId) -> impl Iterator<Item = DiskId> + Clone + use<> {
        let knows_parts = self.feature_level() >= FeatureLevel::V7;
        disk.drive().parts().filter(move |part| knows_parts || *part == disk)
    }

    /// The number of replicas on all parts of a drive.
    #[must_use]
    pub fn drive_replicas(&self, drive: DriveId) -> usize {
        drive.parts().map(|part| self.disk_totals(part).volumes).sum()
    }

    /// The highest fill limit that a part with replicas has reached. Parts differ by the free space that
    /// is too fragmented to be returned.
    #[must_use]
    pub fn drive_fullness(&self, drive: DriveId) -> Fullness {
        let used = drive.parts().filter(|part| self.disk_totals(*part).volumes > 0);
        used.map(|part| self.fullness(part)).max().unwrap_or(self.fullness(drive.first_part()))
    }

    /// Adds the part of a stored record to its drive.
    pub(crate) fn merge_drive(&mut self, record: Drive) {
        let mut drive = self.drive(record.id).unwrap_or(&record).clone();
        record.parts.into_iter().for_each(|part| drive.add_part(part));
        self.drives.put(drive.id, drive);
    }

    pub(super) fn known_part(&self, id: DiskId) -> Result<PartRef<'_>, Rejected> {
        self.part(id).ok_or(Rejected::NoDisk(id.drive()))
    }

    pub(super) fn update_drive<T>(
        &mut self,
        id: DriveId,
        change: impl FnOnce(&mut Drive) -> T,
    ) -> Result<T, Rejected> {
        // Release 0.7 may name a drive by any of its parts.
        let mut drive = self.known_part(id.first_part())?.drive.clone();
        let result = change(&mut drive);
        self.drives.put(drive.id, drive);
        Ok(result)
    }
}
