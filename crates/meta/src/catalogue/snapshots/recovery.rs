//! Snapshots after `volume recover` or `cluster recover`, when the replicas are authoritative.

use super::{FoundSnapshot, SnapshotChange};
use crate::{
    Catalogue, CloneOrigin, Command, LabelReport, Lineage, Rejected, Snapshot, SnapshotName,
    SnapshotStage, TrashChange, Volume, VolumeName,
};
use holdfast_types::{Epoch, SnapshotId, StripeId};

impl Catalogue {
    /// Returns a command that restores an unconfirmed volume's clone origin, key owner and deletion
    /// state from a replica's label, if the catalogue lacks the origin or the deletion.
    #[must_use]
    pub fn lineage_to_restore(&self, report: &LabelReport) -> Option<Command> {
        let stripe = report.stripe;
        let volume = self.stripe(stripe).filter(|it| it.unconfirmed.is_some())?.volume;
        let label = report.replica_label.as_ref()?;
        let (name, mut lineage) = (label.name.clone(), Box::new(label.lineage.clone()));
        let version = lineage.trash_version;
        let is_later = version > volume.trash_version && volume.has_first_stripe();
        if is_later && !lineage.retained && !volume.keeps_only_snapshots() {
            let recover = TrashChange::Recover { stripe, name, lineage, version };
            return Some(Command::Trash(recover));
        }
        let is_missing =
            label.lineage.retained && stripe.is_first() && !volume.keeps_only_snapshots()
                || label.lineage.origin.is_some() && volume.origin.is_none()
                || label.lineage.key_owner.is_some() && volume.key_owner.is_none();
        // Release 0.7 has an origin in each stripe's record, so its nodes need an entry for each.
        let is_repeated = lineage.origin.is_some()
            && volume.id.is_striped()
            && self.feature_level() < crate::FeatureLevel::V8;
        lineage.retained &= is_missing;
        let restore = SnapshotChange::RestoreLineage { stripe, name, lineage };
        (is_missing || is_repeated).then_some(Command::Snapshot(restore))
    }

    pub(in crate::catalogue) fn restore_lineage(
        &mut self,
        stripe: StripeId,
        name: &VolumeName,
        lineage: &Lineage,
    ) -> Result<(), Rejected> {
        let (mut volume, held) = self.active_stripe(stripe)?;
        // Ignore the label once the volume is confirmed, because clients may have written new data.
        // Marking the volume as deleted would revert it to its newest snapshot.
        if held.unconfirmed.is_none() {
            return Ok(());
        }
        volume.origin = lineage.origin.clone().map(CloneOrigin::whole);
        // Only the labels of the first stripe name the key's owner.
        if !stripe.is_first() {
            self.volumes.put(volume);
            return Ok(());
        }
        volume.key_owner = lineage.key_owner;
        if let Some(owner) = lineage.key_owner.filter(|_| volume.wrapped_key.is_none()) {
            let mut encrypted = self.encrypted().filter_map(|id| self.volume(id));
            let relative = encrypted.find(|other| other.key_id() == owner);
            volume.wrapped_key = relative.and_then(|other| other.wrapped_key.clone());
        }
        if !lineage.retained {
            self.volumes.put(volume);
            return Ok(());
        }
        // Restore the original name, which adoption changes if it is taken. A retained volume
        // cannot conflict, because it is not indexed by name.
        self.volumes.put(Volume { name: name.clone(), snapshots_unchecked: true, ..volume });
        self.retain_volume(stripe.volume()).map(drop)
    }

    /// Cancels a recovered volume's pending revert and snapshot creations, which may already have
    /// completed. An engine then compares the catalogue's snapshots with the replicas'.
    pub(crate) fn mark_snapshots_unchecked(&mut self, volume: &mut Volume) {
        volume.snapshots_unchecked |= self.snapshots_of(volume.id).next().is_some();
        (volume.revert, volume.reverted_to) = (None, None);
        let is_creating = |it: &&Snapshot| matches!(it.stage, SnapshotStage::Creating(_));
        let creating = self.snapshots_of(volume.id).filter(is_creating).map(|it| it.id);
        // The snapshot check rediscovers any of these that reached the log.
        for id in creating.collect::<Vec<_>>() {
            self.snapshots.remove(id);
        }
    }

    pub(super) fn correct_snapshots(
        &mut self,
        stripe: StripeId,
        epoch: Epoch,
        found: &[FoundSnapshot],
        lost: &[SnapshotId],
        complete: bool,
    ) -> Result<(), Rejected> {
        let id = stripe.volume();
        let mut volume = self.reported_by(id, epoch)?;
        if !volume.snapshots_unchecked {
            return Ok(());
        }
        for &lost in lost {
            if self.snapshots.by_id().get(lost).is_some_and(|it| it.volume == id) {
                self.snapshots.remove(lost);
            }
            volume.revert.take_if(|target| *target == lost);
        }
        for found in found {
            if self.snapshot(found.id.whole()).is_none() {
                self.snapshots.merge(self.restored_snapshot(&volume, found));
            }
        }
        // The report about the first stripe comes last, and ends the check.
        if !stripe.is_first() {
            return Ok(());
        }
        self.volumes.put(Volume { snapshots_unchecked: !complete, ..volume });
        self.end_jobs_without_snapshot(id)?;
        self.settle_retained(id);
        Ok(())
    }

    /// The record for a found snapshot. It gets part of its id as a suffix if its name is taken.
    fn restored_snapshot(&self, volume: &Volume, found: &FoundSnapshot) -> Snapshot {
        let mut label = found.label.clone();
        let is_taken =
            |name: &&SnapshotName| self.snapshot_by_name(&volume.name.at(name)).is_some();
        if let Some(taken) = label.name.as_ref().filter(is_taken) {
            let renamed = format!("{:.54}-{:.8}", taken.as_str(), found.id.to_string());
            (label.name, label.group) = (renamed.parse().ok(), None);
        }
        let namesake = label.name.as_ref().and_then(|name| self.group_by_name(name));
        label.group.take_if(|group| namesake.is_some_and(|other| other != *group));
        label.schedule.take_if(|schedule| !volume.schedules.snapshots.contains_key(schedule));
        let stage = match label.name {
            Some(_) => SnapshotStage::Ready(found.lsn),
            None => SnapshotStage::Deleting,
        };
        let (id, size_bytes, volume_name) = (found.id, found.size_bytes, volume.name.clone());
        let further_lsns = Default::default();
        Snapshot { id, volume: volume.id, volume_name, label, size_bytes, stage, further_lsns }
    }
}
