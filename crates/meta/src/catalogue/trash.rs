//! The trash: deleted volumes that keep their data for a time, and can be undeleted (ADR 0105).

use super::unconfirmed::name_with_id;
use super::{Catalogue, IndexKey, RoleChange, Surrender, TrashEntry, TrashTerm, WriteOff};
use crate::{
    CommandOutcome, CommandResult, Lineage, Rejected, ScheduleAction, Snapshot, SnapshotRejection,
    StripeRef, Volume, VolumeName,
};
use holdfast_types::{SnapshotId, StripeId, VolumeId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// A change of the trash. Log entries encode it by position, so variants are only appended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TrashChange {
    /// Deletes a detached volume, and keeps it in the trash. One that is there gets the new term.
    Put {
        /// The volume to delete.
        volume: VolumeId,
        /// The proposer's Unix time.
        now_s: u64,
        /// The length of the term.
        keep_s: u64,
    },
    /// Takes a volume out of the trash, and resumes its schedules and its protection.
    Undelete {
        /// The volume in the trash.
        volume: VolumeId,
        /// The name that it and its snapshots get.
        name: VolumeName,
    },
    /// Deletes a volume in the trash for good. It is rejected if that stay has ended.
    Purge {
        /// The volume in the trash.
        volume: VolumeId,
        /// The [`Volume::trash_version`] that the proposer has seen.
        version: u32,
        /// The snapshots that are deleted with it, unless they are in use.
        snapshots: Vec<SnapshotId>,
    },
    /// Raises [`TrashTerm::aged_s`] for each volume that still has the given trash version.
    Age(Vec<(VolumeId, u32, u64)>),
    /// Sets [`Catalogue::default_trash_s`].
    SetDefault(u64),
    /// Corrects an unconfirmed volume from a replica's label that has a later trash version.
    Recover {
        /// The replica's stripe.
        stripe: StripeId,
        /// The name in the label.
        name: VolumeName,
        /// The lineage in the label.
        lineage: Box<Lineage>,
        /// The trash version in the label.
        version: u32,
    },
    /// Drops the replicas that a volume in the trash has on one drive. They are not rebuilt.
    GiveWay(Surrender),
    /// Replaces the term of a volume that is in the trash. Without one, the volume is held.
    SetTerm(VolumeId, Option<TrashTerm>),
    /// Sets [`BackupState::spared`](crate::BackupState::spared) of the first volume.
    Spare(VolumeId, BTreeSet<VolumeId>),
    /// Removes a lost node, and purges the volumes in the trash that only it holds.
    WriteOff(WriteOff),
}

impl Snapshot {
    /// Begins the names of a storage class's schedules. The API has the same constant for clients.
    pub const CLASS_SCHEDULE_PREFIX: &str = "csi-class-";

    /// Whether a storage class's schedule has taken the snapshot, so that a purge deletes it.
    #[must_use]
    pub fn is_of_class(&self) -> bool {
        let schedule = self.label.schedule.as_ref();
        schedule.is_some_and(|it| it.as_str().starts_with(Self::CLASS_SCHEDULE_PREFIX))
    }
}

impl Volume {
    /// The term of a volume in the trash. Only a volume that has one expires or gives way.
    #[must_use]
    pub fn trash_term(&self) -> Option<TrashTerm> {
        self.trash_entry()?.term
    }

    /// The name that commands accept. That of a deleted volume is its id, because another volume may
    /// have taken its name.
    #[must_use]
    pub fn shown_name(&self) -> String {
        if self.is_retained() { self.id.to_string() } else { self.name.to_string() }
    }

    /// [`Self::shown_name`] for a message, which also says what a deleted volume is.
    #[must_use]
    pub fn described_name(&self) -> String {
        if !self.is_retained() {
            return self.name.to_string();
        }
        let state = if self.is_in_trash() { "in the trash" } else { "kept for its snapshots" };
        format!("{} (formerly {}, {state})", self.id, self.name)
    }

    /// A number that distinguishes the volume's present stay in the trash from its other ones.
    #[must_use]
    pub fn stay_in_trash(&self) -> Option<u32> {
        self.is_in_trash().then_some(self.trash_version)
    }

    /// Keeps a volume of a recovered catalogue in the trash until an operator decides.
    pub(super) fn hold_in_trash(&mut self) {
        if let Some(entry) = self.trash_entry_mut() {
            entry.term = None;
        }
    }
}

impl Catalogue {
    /// The volumes in the trash, oldest first.
    pub fn trash(&self) -> impl Iterator<Item = &Volume> {
        let entries = self.volumes.find_between(IndexKey::Trash(0), IndexKey::Trash(u64::MAX));
        entries.map(|(_, it)| it.volume)
    }

    /// The stripes of the volumes in the trash that give way when space is needed, oldest first.
    pub fn expendable_stripes(&self) -> impl Iterator<Item = StripeRef<'_>> {
        self.trash().filter(|it| it.trash_term().is_some()).flat_map(Volume::stripes)
    }

    /// The term of deletions that name none, once it has been chosen. Zero bypasses the trash.
    #[must_use]
    pub fn default_trash_s(&self) -> Option<u64> {
        self.cluster.default_trash_s
    }

    pub(super) fn change_trash(&mut self, change: &TrashChange) -> CommandResult {
        match change {
            &TrashChange::Put { volume, now_s, keep_s } => {
                check_term(keep_s)?;
                self.active(volume)?.check_unused()?;
                self.put_in_trash(volume, Some(TrashTerm { since_s: now_s, keep_s, aged_s: 0 }))?;
            }
            TrashChange::Undelete { volume, name } => self.undelete(*volume, name)?,
            TrashChange::Purge { volume, version, snapshots } => {
                self.purge_from_trash(*volume, *version, snapshots)?;
            }
            TrashChange::Age(ages) => {
                ages.iter().for_each(|&(id, version, aged_s)| self.age(id, version, aged_s));
            }
            &TrashChange::SetDefault(keep_s) => {
                check_term(keep_s)?;
                self.cluster_mut().default_trash_s = Some(keep_s);
            }
            TrashChange::Recover { stripe, name, lineage, version } => {
                self.restore_lineage(*stripe, name, lineage)?;
                self.recover_trash(stripe.volume(), name, *version)?;
            }
            TrashChange::GiveWay(surrender) => self.surrender(surrender)?,
            &TrashChange::SetTerm(id, term) => {
                check_term(term.map_or(0, |it| it.keep_s))?;
                self.volume(id).filter(|it| it.is_in_trash()).ok_or(Rejected::NoVolume(id))?;
                self.put_in_trash(id, term)?;
            }
            TrashChange::Spare(id, spared) => {
                self.update(*id, |it| it.backups.spared.clone_from(spared))?;
            }
            TrashChange::WriteOff(write_off) => return self.write_off(write_off),
        }
        Ok(CommandOutcome::Done)
    }

    pub(super) fn put_in_trash(
        &mut self,
        id: VolumeId,
        term: Option<TrashTerm>,
    ) -> Result<(), Rejected> {
        let mut volume = self.active(id)?;
        let entry = match volume.trash_entry() {
            Some(entry) => TrashEntry { term, ..entry.clone() },
            None => {
                let newest = self.trash().last().and_then(Volume::trash_entry);
                let number = newest.map_or(0, |it| it.number + 1);
                let protection = volume.backups.protection.take();
                TrashEntry { number, term, schedules: volume.schedules.clone(), protection }
            }
        };
        volume.change_role(RoleChange::Trash(Box::new(entry)))?;
        volume.trash_version = volume.trash_version.saturating_add(1) | 1;
        self.volumes.put(volume);
        self.unschedule_volume(id)
    }

    fn undelete(&mut self, id: VolumeId, name: &VolumeName) -> Result<(), Rejected> {
        let mut volume = self.active(id)?;
        match self.by_name(name) {
            Some(holder) if holder.id == id => return Ok(()),
            Some(_) => return Err(Rejected::NameTaken(name.clone())),
            None => {}
        }
        let entry = volume.trash_entry().cloned().ok_or(Rejected::NoVolume(id))?;
        volume.change_role(RoleChange::Undelete)?;
        volume.trash_version = volume.trash_version.saturating_add(1);
        volume.want_all_replicas();
        self.resume_settings(&mut volume, entry);
        self.volumes.put(volume);
        self.rename(id, name)?;
        // The schedules with a selector may have changed. Their limits must not block the undelete.
        self.attempt(|it| it.select_schedules(id));
        Ok(())
    }

    /// Gives a volume its schedules and its protection back, except those whose target is gone.
    fn resume_settings(&self, volume: &mut Volume, entry: TrashEntry) {
        let TrashEntry { mut schedules, protection, .. } = entry;
        schedules.backups.retain(|_, it| self.writable_target(&it.target).is_ok());
        schedules.drills.retain(|_, it| self.backup_target(&it.target).is_ok());
        schedules.options.retain(|(action, name), _| match action {
            ScheduleAction::Snapshot => true,
            ScheduleAction::Backup => schedules.backups.contains_key(name),
            ScheduleAction::Drill => schedules.drills.contains_key(name),
        });
        volume.schedules = schedules;
        volume.backups.protection =
            protection.filter(|it| self.writable_target(&it.target).is_ok());
        // The target may have expired the log meanwhile.
        volume.break_protection();
        if volume.has_backup_work() {
            volume.ensure_engine();
        }
    }

    /// Renames a volume, its snapshots and their views, and the origins of their clones.
    fn rename(&mut self, id: VolumeId, name: &VolumeName) -> Result<(), Rejected> {
        if name.is_snapshot_view() {
            return Err(SnapshotRejection::ReadOnly(name.clone()).into());
        }
        let outdated = self.snapshots_of(id).filter(|it| it.volume_name != *name);
        for old in outdated.cloned().collect::<Vec<_>>() {
            let snapshot = Snapshot { volume_name: name.clone(), ..old };
            if let Some(full_name) = snapshot.full_name().filter(|_| snapshot.is_listed()) {
                if self.snapshot_by_name(&full_name).is_some() || self.by_name(&full_name).is_some()
                {
                    return Err(SnapshotRejection::NameTaken(full_name.into()).into());
                }
                if let Some(view) = self.snapshot_view_of(snapshot.id).cloned() {
                    // Its clients reconnect by name.
                    if view.attached.is_some() {
                        return Err(SnapshotRejection::Exported(view.name).into());
                    }
                    self.volumes.put(Volume { name: full_name, ..view });
                }
            }
            let clones = self.volumes.find(IndexKey::Origin(snapshot.id));
            for mut clone in clones.cloned().collect::<Vec<_>>() {
                clone.origin.iter_mut().for_each(|it| it.volume_name.clone_from(name));
                self.volumes.put(clone);
            }
            self.snapshots.put(snapshot);
        }
        self.update(id, |it| it.name.clone_from(name)).map(drop)
    }

    pub(super) fn purge_from_trash(
        &mut self,
        id: VolumeId,
        version: u32,
        snapshots: &[SnapshotId],
    ) -> Result<(), Rejected> {
        self.stay(id, version).ok_or(Rejected::NoVolume(id))?;
        let own = snapshots.iter().filter_map(|it| self.snapshot(*it)).filter(|it| it.volume == id);
        let unused: Vec<_> =
            own.filter(|it| self.check_deletable(it).is_ok()).map(|it| it.id).collect();
        self.delete_snapshots(&unused, |_| true)?;
        self.give_up_data(id).map(drop)
    }

    fn age(&mut self, id: VolumeId, version: u32, aged_s: u64) {
        if let Some(mut volume) = self.stay(id, version).cloned()
            && let Some(term) = volume.trash_entry_mut().and_then(|it| it.term.as_mut())
        {
            term.aged_s = term.aged_s.max(aged_s);
            self.volumes.put(volume);
        }
    }

    /// The volume, if it is in the trash with this trash version.
    pub(super) fn stay(&self, id: VolumeId, version: u32) -> Option<&Volume> {
        self.volume(id).filter(|it| it.is_in_trash() && it.trash_version == version)
    }

    fn recover_trash(
        &mut self,
        id: VolumeId,
        name: &VolumeName,
        version: u32,
    ) -> Result<(), Rejected> {
        let mut volume = self.active(id)?;
        if !volume.is_unconfirmed() || version <= volume.trash_version {
            return Ok(());
        }
        // The volume has been deleted since the catalogue was saved, whatever happened afterwards.
        volume.replace_attachment(None);
        let (is_in_trash, known_name) = (version % 2 == 1, volume.name.clone());
        let was_in_trash = volume.is_in_trash();
        volume.settings.deletion_protection &= !is_in_trash;
        self.volumes.put(volume);
        self.put_in_trash(id, None)?;
        // The holder of the label's name may have yet to report its own deletion.
        let interim = name_with_id(name.as_str(), id);
        let others = [(!is_in_trash).then_some(&interim), (!was_in_trash).then_some(&known_name)];
        let correct = if is_in_trash { Self::rename } else { Self::undelete };
        for name in [name].into_iter().chain(others.into_iter().flatten()) {
            if self.attempt(|it| correct(it, id, name)) {
                break;
            }
        }
        self.return_name(&known_name);
        self.update(id, |it| it.trash_version = version | u32::from(it.is_in_trash())).map(drop)
    }

    /// Gives a free name to the undeleted volume that has waited for it, unless that one is in use.
    fn return_name(&mut self, name: &VolumeName) {
        let waits = |it: &&Volume| {
            it.trash_version > 0
                && it.is_listed()
                && it.attached.is_none()
                && it.name == name_with_id(name.as_str(), it.id)
        };
        let waiting = self.volumes().find(waits).map(|it| it.id);
        if let Some(id) = waiting.filter(|_| self.by_name(name).is_none()) {
            self.attempt(|it| it.rename(id, name));
        }
    }

    /// Makes a change completely or not at all, and returns whether it succeeded.
    fn attempt(&mut self, change: impl FnOnce(&mut Self) -> Result<(), Rejected>) -> bool {
        let mut next = self.clone();
        change(&mut next).map(|()| *self = next).is_ok()
    }
}

fn check_term(keep_s: u64) -> Result<(), Rejected> {
    match keep_s {
        ..=TrashTerm::KEEP_S_MAX => Ok(()),
        _ => Err(Rejected::Text("a volume can stay in the trash for at most one year".to_owned())),
    }
}
