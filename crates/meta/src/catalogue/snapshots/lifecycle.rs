//! Creating, deleting and reverting to snapshots.

use super::{
    GROUP_VOLUMES_MAX, SNAPSHOTS_MAX, SNAPSHOTS_PER_VOLUME_MAX, SnapshotPart, SnapshotRejection,
};
use crate::{
    Attachment, BackupRejection, Catalogue, FeatureLevel, Rejected, Snapshot, SnapshotLabel,
    SnapshotStage, Volume, VolumeName, VolumeRole,
};
use holdfast_types::{Epoch, Lsn, NodeId, SnapshotId, VolumeId};
use std::collections::BTreeSet;

/// The limits on the number and total size of user labels, chosen so that a stored label fits in a
/// log record.
const LABELS_MAX: usize = 16;
const LABELS_BYTES_MAX: usize = 512;

impl Volume {
    /// Refuses to change a snapshot's view or a retained volume.
    pub(crate) fn check_writable(&self) -> Result<(), SnapshotRejection> {
        match self.role {
            VolumeRole::Retained => Err(SnapshotRejection::Retained(self.name.clone())),
            VolumeRole::Trashed(..) => Err(SnapshotRejection::InTrash(self.name.clone(), self.id)),
            VolumeRole::SnapshotView => Err(SnapshotRejection::ReadOnly(self.name.clone())),
            VolumeRole::Primary | VolumeRole::Restoring(..) | VolumeRole::Standby(..) => Ok(()),
        }
    }

    pub(crate) fn check_attachable(&self, attachment: Attachment) -> Result<(), Rejected> {
        if self.is_standby() {
            return Err(BackupRejection::Standby(self.name.clone()).into());
        }
        if self.is_retained() || !attachment.read_only {
            self.check_writable()?;
        }
        self.revert.map_or(Ok(()), |_| Err(SnapshotRejection::Busy(self.name.clone()).into()))
    }
}

impl Catalogue {
    /// Checks that `volume` can get a snapshot with `label` now.
    ///
    /// # Errors
    /// The reason why [`SnapshotChange::Begin`](super::SnapshotChange::Begin) would be rejected.
    pub fn check_new_snapshot(
        &self,
        volume: &Volume,
        label: &SnapshotLabel,
    ) -> Result<(), Rejected> {
        let bytes: usize = label.labels.iter().map(|(key, value)| key.len() + value.len()).sum();
        if label.labels.len() > LABELS_MAX
            || bytes > LABELS_BYTES_MAX
            || label.labels.contains_key("")
        {
            return Err(Rejected::Text(format!(
                "a snapshot can have up to {LABELS_MAX} labels with {LABELS_BYTES_MAX} bytes in \
                 total, and a label's key cannot be empty"
            )));
        }
        volume.check_writable()?;
        volume.check_no_inflow()?;
        self.require_confirmed(volume.id)?;
        let full_name = label.name.as_ref().map(|name| volume.name.at(name));
        // A recovery can lose a snapshot but keep its view. That view blocks the name, or it would
        // be served in place of the new snapshot.
        let is_taken =
            |it: &VolumeName| self.snapshot_by_name(it).is_some() || self.by_name(it).is_some();
        let rejection = if let Some(taken) = full_name.filter(is_taken) {
            SnapshotRejection::NameTaken(taken.into())
        } else if volume.revert.is_some() || volume.snapshots_unchecked {
            SnapshotRejection::Busy(volume.name.clone())
        } else if self.snapshots_of(volume.id).count() >= SNAPSHOTS_PER_VOLUME_MAX {
            SnapshotRejection::Limit(format!(
                "volume {} has reached the limit of {SNAPSHOTS_PER_VOLUME_MAX} snapshots",
                volume.name
            ))
        } else if self.snapshots.by_id().record_count() >= SNAPSHOTS_MAX {
            SnapshotRejection::Limit(format!(
                "the cluster has reached the limit of {SNAPSHOTS_MAX} snapshots"
            ))
        } else {
            return Ok(());
        };
        Err(rejection.into())
    }

    pub(super) fn begin_snapshots(
        &mut self,
        label: &SnapshotLabel,
        parts: &[SnapshotPart],
    ) -> Result<(), Rejected> {
        let volumes: BTreeSet<_> = parts.iter().map(|part| part.volume).collect();
        if !(1..=GROUP_VOLUMES_MAX).contains(&parts.len()) || volumes.len() != parts.len() {
            let text = format!("a group must have 1 to {GROUP_VOLUMES_MAX} different volumes");
            return Err(Rejected::Text(text));
        }
        let group_name = label.group.and(label.name.as_ref());
        if let Some(taken) = group_name.filter(|name| self.group_by_name(name).is_some()) {
            return Err(SnapshotRejection::NameTaken(taken.to_string()).into());
        }
        for &SnapshotPart { id, volume, engine } in parts {
            let mut held = self.active(volume)?;
            self.check_new_snapshot(&held, label)?;
            if self.snapshot(id).is_some() {
                return Err(SnapshotRejection::NameTaken(id.to_string()).into());
            }
            let starts_engine = self.require_engine(&mut held, engine)?;
            let epoch = if starts_engine { held.epoch.next() } else { held.epoch };
            self.snapshots.put(Snapshot {
                id,
                volume,
                volume_name: held.name.clone(),
                label: label.clone(),
                size_bytes: held.size_bytes,
                stage: SnapshotStage::Creating(epoch),
                further_lsns: Default::default(),
            });
            self.volumes.put(held);
        }
        Ok(())
    }

    /// Whether a snapshot that awaits the next engine survives skipped epochs.
    #[must_use]
    pub fn rebinds_snapshots(&self) -> bool {
        self.feature_level() >= FeatureLevel::V9
    }

    /// Binds the snapshots that await the volume's next engine to the epoch after `last`. No engine can
    /// have logged them, because their epoch has not been granted.
    pub(in crate::catalogue) fn rebind_snapshots(&mut self, volume: &Volume, last: Epoch) {
        if !self.rebinds_snapshots() || last <= volume.epoch {
            return;
        }
        let next = SnapshotStage::Creating(volume.epoch.next());
        let waiting = self.snapshots_of(volume.id).filter(|it| it.stage == next);
        for snapshot in waiting.cloned().collect::<Vec<_>>() {
            self.snapshots
                .put(Snapshot { stage: SnapshotStage::Creating(last.next()), ..snapshot });
        }
    }

    /// Gives a volume without an engine a maintenance engine on `node`, and returns whether it did.
    fn require_engine(&self, volume: &mut Volume, node: NodeId) -> Result<bool, Rejected> {
        let has_none = volume.attached.is_none() && volume.maintenance_node.is_none();
        if has_none {
            volume.maintenance_node = Some(self.known_node(node)?.id);
        }
        Ok(has_none)
    }

    pub(super) fn finish_snapshots(&mut self, parts: &[(SnapshotId, Lsn)]) -> Result<(), Rejected> {
        for &(id, lsn) in parts.iter().filter(|(id, _)| *id == id.whole()) {
            let snapshot = self.snapshot(id).filter(|it| it.stage != SnapshotStage::Deleting);
            let snapshot = snapshot.ok_or(SnapshotRejection::NoSnapshot(id))?.clone();
            if snapshot.lsn().is_none() {
                // Refresh the size, because the volume may have grown before the engine logged the
                // snapshot.
                let size_bytes = self.active(snapshot.volume)?.size_bytes;
                let stage = SnapshotStage::Ready(lsn);
                let further = parts.iter().filter(|(part, _)| *part != id && part.whole() == id);
                let further_lsns = further.map(|(part, lsn)| (part.place().index, *lsn)).collect();
                let ready = Snapshot { size_bytes, stage, further_lsns, ..snapshot.clone() };
                self.snapshots.put(ready);
                self.advance_schedule(&snapshot)?;
                self.settle_retained(snapshot.volume);
            }
        }
        Ok(())
    }

    pub(in crate::catalogue) fn delete_snapshots(
        &mut self,
        ids: &[SnapshotId],
        matches: impl Fn(&Snapshot) -> bool,
    ) -> Result<(), Rejected> {
        for &id in ids {
            let Some(snapshot) = self.snapshot(id).filter(|it| matches(it)).cloned() else {
                continue;
            };
            self.check_deletable(&snapshot)?;
            if let Some(idle) = self.snapshot_view_of(id).cloned() {
                self.purge_volume(idle);
            }
            let volume = snapshot.volume;
            self.snapshots.put(Snapshot { stage: SnapshotStage::Deleting, ..snapshot });
            self.settle_retained(volume);
        }
        Ok(())
    }

    /// Checks that a snapshot can be deleted now.
    ///
    /// # Errors
    /// It is attached, being backed up, or the target of a revert.
    pub fn check_deletable(&self, snapshot: &Snapshot) -> Result<(), Rejected> {
        if let Some(copy) = self.running_copy(snapshot.id) {
            return Err(match copy.is_in_trash() {
                true => SnapshotRejection::CopyInTrash(copy.name.clone(), copy.id).into(),
                false => BackupRejection::Copying(copy.name.clone()).into(),
            });
        }
        let view = self.snapshot_view_of(snapshot.id);
        if let Some(view) = view.filter(|it| !it.jobs.backups.is_empty()) {
            return Err(BackupRejection::Uploading(view.name.clone()).into());
        }
        if let Some(view) = view.filter(|it| it.attached.is_some()) {
            return Err(SnapshotRejection::Exported(view.name.clone()).into());
        }
        let reverts = |it: &&Volume| it.revert == Some(snapshot.id) && !it.keeps_only_snapshots();
        match self.volume(snapshot.volume).filter(reverts) {
            Some(volume) => Err(SnapshotRejection::Busy(volume.name.clone()).into()),
            None => Ok(()),
        }
    }

    pub(super) fn forget_snapshots(&mut self, ids: &[SnapshotId]) -> Result<(), Rejected> {
        let mut volumes = BTreeSet::new();
        for &id in ids {
            let deleted = self.snapshot(id).filter(|it| it.stage == SnapshotStage::Deleting);
            if let Some(deleted) = deleted {
                volumes.insert(deleted.volume);
                self.snapshots.remove(id);
            }
        }
        volumes.into_iter().for_each(|volume| self.settle_retained(volume));
        Ok(())
    }

    pub(super) fn begin_revert(&mut self, id: SnapshotId, engine: NodeId) -> Result<(), Rejected> {
        let (_, mut volume) = self.usable_snapshot(id)?;
        volume.check_writable()?;
        volume.check_no_inflow()?;
        volume.check_detached()?;
        // A snapshot that was requested earlier must not capture the reverted data.
        if volume.revert.is_some_and(|other| other != id) || self.is_creating_snapshot(volume.id) {
            return Err(SnapshotRejection::Busy(volume.name).into());
        }
        self.require_engine(&mut volume, engine)?;
        self.volumes.put(Volume { revert: Some(id), reverted_to: None, ..volume });
        Ok(())
    }

    pub(super) fn end_revert(
        &mut self,
        volume: VolumeId,
        epoch: Epoch,
        snapshot: SnapshotId,
        succeeded: bool,
    ) -> Result<(), Rejected> {
        // Accept only the current engine's report, because clients may have written since an
        // earlier engine's revert.
        let mut held = self.reported_by(volume, epoch)?;
        if held.revert.take_if(|target| *target == snapshot).is_some() {
            held.reverted_to = succeeded.then_some(snapshot);
            if succeeded || self.feature_level() < crate::FeatureLevel::V6 {
                held.break_protection();
            }
            self.volumes.put(held);
        }
        Ok(())
    }
}
