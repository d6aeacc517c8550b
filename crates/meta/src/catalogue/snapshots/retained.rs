//! Retained volumes: deleted volumes that are kept because they still have snapshots.

use crate::{
    Catalogue, CommandResult, Snapshot, SnapshotStage, Volume,
    catalogue::{IndexKey, RoleChange},
};
use holdfast_types::{SnapshotId, VolumeId};

impl Catalogue {
    /// Deletes a volume that has snapshots: it loses its name and its schedules, but not its
    /// replicas.
    pub(crate) fn retain_volume(&mut self, id: VolumeId) -> CommandResult {
        let mut volume = self.active(id)?;
        if !volume.keeps_only_snapshots() {
            // Request a snapshot check for a restore or standby, because the check deletes its
            // marker.
            volume.snapshots_unchecked |=
                volume.unfinished_inflow().is_some() && self.marks_inflows();
            volume.change_role(RoleChange::Retain)?;
            volume.replace_attachment(None);
            volume.want_all_replicas();
            // A recovered catalogue may still protect a volume that has since been deleted.
            volume.settings.deletion_protection = false;
            (volume.backups.protection, volume.reverted_to) = (None, None);
        }
        let outcome = self.store(volume);
        self.unschedule_volume(id)?;
        self.delete_backup_snapshots(id, |_| true)?;
        self.settle_retained(id);
        Ok(outcome)
    }

    /// Whether a deleted volume is kept only for a snapshot check that no engine can run. After a
    /// cluster recovery, that is the state of a volume whose replicas were already deleted.
    #[must_use]
    pub fn is_forgettable(&self, volume: &Volume) -> bool {
        self.feature_level() >= crate::FeatureLevel::V6
            && volume.keeps_only_snapshots()
            && match self.feature_level() >= crate::FeatureLevel::V8 {
                true => volume.is_unconfirmed(),
                false => volume.lowest_stripe().unconfirmed.is_some(),
            }
            && !self.snapshots_of(volume.id).any(Snapshot::is_listed)
    }

    /// Whether a deleted volume lists no snapshot, and stays because a check may still find some.
    #[must_use]
    pub fn awaits_only_snapshot_check(&self, volume: &Volume) -> bool {
        volume.keeps_only_snapshots()
            && volume.snapshots_unchecked
            && !self.snapshots_of(volume.id).any(Snapshot::is_listed)
    }

    /// Deletes a retained volume with its last snapshot. Until then, its head is reverted to the
    /// newest snapshot, so that it holds no space of its own.
    pub(super) fn settle_retained(&mut self, id: VolumeId) {
        let can_settle = |it: &&Volume| it.keeps_only_snapshots() && !it.snapshots_unchecked;
        let Some(mut volume) = self.volume(id).filter(can_settle).cloned() else { return };
        let is_needed =
            |it: &Snapshot| it.stage != SnapshotStage::Deleting || self.is_pinned(it.id);
        if !self.snapshots_of(id).any(is_needed) {
            self.purge_volume(volume);
            return;
        }
        volume.revert = self.newest_snapshot(id).filter(|it| Some(*it) != volume.reverted_to);
        self.volumes.put(volume);
    }

    /// The retained volumes whose head still holds space, because their disks lacked free space for
    /// the revert. Deleting such a volume again repeats the revert.
    pub fn unreverted_volumes(&self) -> impl Iterator<Item = &Volume> {
        self.volumes.find(IndexKey::Unreverted).filter(|it| self.newest_snapshot(it.id).is_some())
    }

    /// The ready snapshot with the highest LSN, unless a later one is being created.
    fn newest_snapshot(&self, volume: VolumeId) -> Option<SnapshotId> {
        let ready = self.snapshots_of(volume).filter_map(|it| Some((it.lsn()?, it.id)));
        ready.max().map(|(_, id)| id).filter(|_| !self.is_creating_snapshot(volume))
    }
}
