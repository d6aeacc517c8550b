//! Snapshots, groups, clones and schedules (ADR 0053).
//!
//! The catalogue stores an intent, an engine logs the record, and a second command stores the
//! result.

mod change;
mod clones;
mod lifecycle;
mod origins;
mod recovery;
mod retained;
mod schedules;
mod table;

pub use change::{FoundSnapshot, NewClone, SnapshotChange, SnapshotPart, SnapshotRejection};
pub use clones::CLONE_EPOCH;
pub(super) use schedules::{KEEP_MAX, check_schedule};
pub(crate) use table::SnapshotTable;

use super::{Catalogue, Snapshot, SnapshotStage, Volume};
use crate::{CommandOutcome, CommandResult, Rejected, SnapshotName, VolumeName};
use holdfast_types::{SnapshotId, VolumeId};
use table::Key;

/// The most snapshots of one volume, including those that are being deleted.
pub const SNAPSHOTS_PER_VOLUME_MAX: usize = 1024;
/// The maximum number of volumes in a group. All of them stay paused until the slowest has paused.
pub const GROUP_VOLUMES_MAX: usize = 64;
/// The most snapshots in the cluster, which keeps the catalogue within its size limit.
const SNAPSHOTS_MAX: usize = 100_000;

impl Catalogue {
    /// The snapshot with this id, in any stage.
    #[must_use]
    pub fn snapshot(&self, id: SnapshotId) -> Option<&Snapshot> {
        self.snapshots.by_id().get(id).filter(|it| !it.is_fragment())
    }

    /// The number of snapshots, including those that are being deleted.
    #[must_use]
    pub fn snapshot_count(&self) -> usize {
        self.snapshots.by_id().len()
    }

    /// The listed snapshot named `VOLUME@NAME`.
    #[must_use]
    pub fn snapshot_by_name(&self, full_name: &VolumeName) -> Option<&Snapshot> {
        self.snapshots.find(Key::FullName(full_name.as_str().into())).next()
    }

    /// The listed snapshots whose `VOLUME@NAME` starts with `prefix` and sorts after `after`, in
    /// that order.
    pub fn snapshots_after(&self, prefix: &str, after: &str) -> impl Iterator<Item = &Snapshot> {
        // Names are printable ASCII, so NUL and DEL sort below and above any of their characters.
        let (first, last) = (format!("{after}\0").max(prefix.to_owned()), format!("{prefix}\x7f"));
        self.snapshots.find_between(Key::FullName(first.into()), Key::FullName(last.into()))
    }

    /// The listed snapshots of all volumes that have this name.
    pub fn snapshots_named(
        &self,
        name: &SnapshotName,
    ) -> impl Iterator<Item = &Snapshot> + use<'_> {
        self.snapshots.find(Key::Name(name.as_str().into()))
    }

    /// A volume's snapshots in any stage, by id.
    pub fn snapshots_of(&self, volume: VolumeId) -> impl Iterator<Item = &Snapshot> {
        self.snapshots.find(Key::Volume(volume))
    }

    /// The listed snapshots of the group with this id.
    pub fn group(&self, id: SnapshotId) -> impl Iterator<Item = &Snapshot> {
        self.snapshots.find(Key::Group(id))
    }

    /// The id of the group with this name.
    #[must_use]
    pub fn group_by_name(&self, name: &SnapshotName) -> Option<SnapshotId> {
        self.snapshots.find(Key::GroupName(name.as_str().into())).next()?.label.group
    }

    /// The listed snapshots that belong to a group, in the order of the groups' names.
    pub fn grouped_snapshots(&self) -> impl Iterator<Item = &Snapshot> {
        self.snapshots.find_between(Key::GroupName("".into()), Key::GroupName("\x7f".into()))
    }

    /// The snapshots that are [provisional](Snapshot::is_provisional).
    pub fn provisional_snapshots(&self) -> impl Iterator<Item = &Snapshot> {
        self.snapshots.find(Key::Provisional)
    }

    /// The deleted snapshots of a volume whose deletion an engine can log now.
    pub fn deletable_snapshots(&self, volume: VolumeId) -> impl Iterator<Item = SnapshotId> {
        self.snapshots.find(Key::Deleting(volume)).map(|it| it.id).filter(|id| !self.is_pinned(*id))
    }

    /// Whether the volume needs an engine for its snapshots or its backups.
    #[must_use]
    pub fn has_snapshot_work(&self, volume: &Volume) -> bool {
        !volume.is_unconfirmed() && self.has_engine_work(volume)
    }

    pub(super) fn has_engine_work(&self, volume: &Volume) -> bool {
        self.has_pending_snapshot(volume)
            || volume.has_backup_work()
            || self.deletable_snapshots(volume.id).next().is_some()
    }

    /// Whether a snapshot is bound to an epoch of the volume that has not been granted yet.
    #[must_use]
    pub fn awaits_next_engine(&self, volume: &Volume) -> bool {
        let next = SnapshotStage::Creating(volume.epoch.next());
        self.snapshots.find(Key::Creating(volume.id)).any(|it| it.stage == next)
    }

    /// Whether a snapshot is being created, reverted to, or checked.
    pub(super) fn has_pending_snapshot(&self, volume: &Volume) -> bool {
        volume.revert.is_some()
            || volume.snapshots_unchecked
            || self.is_creating_snapshot(volume.id)
    }

    fn is_creating_snapshot(&self, volume: VolumeId) -> bool {
        self.snapshots.find(Key::Creating(volume)).next().is_some()
    }

    /// A copy of a snapshot that is ready, and of its volume, if the replicas certainly have it.
    pub(super) fn usable_snapshot(&self, id: SnapshotId) -> Result<(Snapshot, Volume), Rejected> {
        let snapshot = self.snapshot(id).filter(|it| it.stage != SnapshotStage::Deleting);
        let snapshot = snapshot.ok_or(SnapshotRejection::NoSnapshot(id))?;
        self.require_confirmed(snapshot.volume)?;
        let volume = self.active(snapshot.volume)?;
        if snapshot.lsn().is_none() || volume.snapshots_unchecked {
            return Err(SnapshotRejection::Busy(volume.name).into());
        }
        Ok((snapshot.clone(), volume))
    }

    pub(super) fn change_snapshots(&mut self, change: &SnapshotChange) -> CommandResult {
        match change {
            SnapshotChange::Begin { label, parts } => self.begin_snapshots(label, parts),
            SnapshotChange::Finish(parts) => self.finish_snapshots(parts),
            SnapshotChange::Abandon(ids) => self.delete_snapshots(ids, Snapshot::is_provisional),
            SnapshotChange::Delete(ids) => self.delete_snapshots(ids, |_| true),
            SnapshotChange::Forget(ids) => self.forget_snapshots(ids),
            SnapshotChange::Revert { snapshot, engine } => self.begin_revert(*snapshot, *engine),
            SnapshotChange::EndRevert { volume, epoch, snapshot, succeeded } => {
                self.end_revert(*volume, *epoch, *snapshot, *succeeded)
            }
            SnapshotChange::Clone(new) => self.create(&new.creation()).map(drop),
            SnapshotChange::RestartClone { stripe, generation, member } => {
                self.restart_clone(*stripe, *generation, *member)
            }
            SnapshotChange::SetSchedule { volume, name, schedule } => {
                self.set_schedule(*volume, name, *schedule)
            }
            SnapshotChange::RequestCheck(volume) => {
                // Release 0.7 names the stripe whose replicas differ.
                let volume = volume.first_stripe().volume();
                self.update(volume, |it| it.snapshots_unchecked = true).map(drop)
            }
            SnapshotChange::Checked { stripe, epoch, found, lost, complete } => {
                self.correct_snapshots(*stripe, *epoch, found, lost, *complete)
            }
            SnapshotChange::RestoreLineage { stripe, name, lineage } => {
                self.restore_lineage(*stripe, name, lineage)
            }
        }?;
        Ok(CommandOutcome::Done)
    }
}
