//! Backup targets, backup jobs and schedules, protection, restores and standbys (ADR 0054).
//!
//! Every transfer is work of a volume's engine, so it moves with that engine. A volume that has
//! such work and no client gets a maintenance engine.

mod change;
mod checks;
mod copies;
mod inflows;
mod jobs;
mod results;
mod schedules;
mod snapshots;
mod standbys;

pub use change::{BackupChange, BackupRejection};
pub use checks::BackupCheck;
pub use copies::COPY_LABEL;
pub(super) use schedules::KEEP_MAX;
pub use snapshots::BACKUP_LABEL;

use super::{BackupTarget, Catalogue, IndexKey, Protection, Schedules, TargetName, Volume};
use crate::{CommandOutcome, CommandResult, Creation, Incarnation, Rejected, VolumeSource};
use holdfast_types::VolumeId;
use standbys::Promoted;

const TARGETS_MAX: usize = 16;
/// The size limit for all text fields of a target combined, enough for a certificate chain.
const TARGET_BYTES_MAX: usize = 32 << 10;
const KEEP_S_MAX: u64 = 366 * 86_400;

impl Volume {
    /// Whether the volume's engine must be able to read and write its data even without clients.
    #[must_use]
    pub fn has_transfer(&self) -> bool {
        !self.jobs.backups.is_empty()
            || self.jobs.drill.is_some()
            || self.jobs.is_copied
            || self.inflow().is_some()
    }

    /// Whether the volume needs an engine for a transfer or for its protection.
    #[must_use]
    pub fn has_backup_work(&self) -> bool {
        self.has_transfer() || self.backups.protection.as_ref().is_some_and(|it| it.needs_base)
    }

    /// The id of the stored volume that this volume writes to in `target`.
    #[must_use]
    pub fn repository(&self, target: &TargetName) -> VolumeId {
        self.backups.repositories.get(target).copied().unwrap_or(self.id)
    }

    /// The targets that a schedule, a job, the protection or the inflow uses.
    pub(super) fn targets_in_use(&self) -> impl Iterator<Item = &TargetName> {
        let Schedules { backups, drills, .. } = &self.schedules;
        let schedules = backups.values().chain(drills.values()).map(|it| &it.target);
        let jobs = self.jobs.backups.iter().map(|it| &it.target);
        let protection = self.backups.protection.iter().map(|it| &it.target);
        schedules.chain(jobs).chain(protection).chain(self.stored_inflow().map(|it| &it.target))
    }

    /// Gives a volume without an engine a maintenance engine on its first member's node. This
    /// avoids waiting for the repair controller, which moves the engine if that node is down.
    pub(super) fn ensure_engine(&mut self) {
        if self.attached.is_none() && self.maintenance_node.is_none() {
            self.maintenance_node = self.lowest_stripe().set.members.first().map(|it| it.node);
        }
    }

    /// Requests a new base backup, because the contents have changed in a way that the shipped log
    /// does not show.
    pub(super) fn break_protection(&mut self) {
        self.backups.protection.iter_mut().for_each(|protection| protection.needs_base = true);
    }
}

impl Catalogue {
    /// The backup targets, by name.
    pub fn backup_targets(&self) -> impl Iterator<Item = (&TargetName, &BackupTarget)> {
        self.cluster.backup_targets.iter()
    }

    /// The backup target with this name.
    ///
    /// # Errors
    /// The target does not exist.
    pub fn backup_target(&self, name: &TargetName) -> Result<&BackupTarget, BackupRejection> {
        self.cluster.backup_targets.get(name).ok_or_else(|| BackupRejection::NoTarget(name.clone()))
    }

    /// Like [`Self::backup_target`], for a target that is to be written.
    ///
    /// # Errors
    /// The target does not exist, or is read-only.
    pub fn writable_target(&self, name: &TargetName) -> Result<&BackupTarget, BackupRejection> {
        let target = Some(self.backup_target(name)?).filter(|target| !target.read_only);
        target.ok_or_else(|| BackupRejection::ReadOnly(name.clone()))
    }

    /// The volumes and snapshot views that use a target or have had a backup, by id.
    pub fn volumes_with_backups(&self) -> impl Iterator<Item = &Volume> {
        self.volumes.find(IndexKey::Backups)
    }

    pub(super) fn change_backups(&mut self, change: &BackupChange) -> CommandResult {
        match change {
            BackupChange::PutTarget(name, target) => self.put_target(name, target),
            BackupChange::RemoveTarget(name) => self.remove_target(name),
            BackupChange::Begin(jobs) => {
                jobs.iter().try_for_each(|(view, job)| self.begin_job(view, job))
            }
            BackupChange::End { view, job, is_complete } => self.end_job(*view, *job, *is_complete),
            BackupChange::NoteCheck { volume, target, check } => {
                self.note_check(*volume, target, check)
            }
            BackupChange::NoteListing { volume, target, listing } => {
                self.note_listing(*volume, target, *listing)
            }
            BackupChange::NoteLines { volume, target, lines } => {
                self.backup_target(target)?;
                let note = |it: &mut Volume| it.target_record(target).other_lines.clone_from(lines);
                self.update(*volume, note).map(drop)
            }
            BackupChange::NoteError { volume, target, error } => {
                self.note_error(*volume, target, error)
            }
            BackupChange::SetSchedule { volume, name, schedule } => {
                self.set_backup_schedule(*volume, name, schedule.clone())
            }
            BackupChange::PutSchedule { volume, key, spec } => {
                self.put_schedule(*volume, key, spec.as_deref())
            }
            BackupChange::Drill { volume, target, requested_ms, change } => {
                self.change_drill(*volume, target, *requested_ms, change)
            }
            BackupChange::Protect { volume, protection } => {
                self.protect(*volume, protection.clone())?;
                self.confirm_protection(*volume)
            }
            BackupChange::SetNeedsBase { volume, epoch, needs_base } => {
                self.reported_by(*volume, *epoch)?;
                let set = |it: &mut Protection| it.needs_base = *needs_base;
                self.update(*volume, |it| it.backups.protection.iter_mut().for_each(set)).map(drop)
            }
            BackupChange::CreateFrom { volume, rules, wrapped, inflow, source } => {
                let source = VolumeSource::of(crate::Inflow::clone(inflow), source.clone());
                let new = Creation::of_summary(volume, rules, source);
                self.create(&Creation { wrapped_key: wrapped.clone(), ..new }).map(drop)
            }
            BackupChange::Demote { volume, target, repository } => {
                self.demote(*volume, target, *repository)
            }
            BackupChange::Advance { volume, epoch, stage } => {
                self.advance_inflow(*volume, *epoch, stage)
            }
            BackupChange::OpenForCopies(view) => self.open_for_copies(view),
            BackupChange::Branch { volume, from, to, stored_epoch, now_ms } => {
                let branch = |it: &mut Volume| {
                    if it.backups.branch == *from {
                        it.backups.branch = *to;
                        it.backups.epoch_offset = it.backups.epoch_offset.max(*stored_epoch);
                        it.break_protection();
                        it.mark_recovered(Incarnation(now_ms.saturating_mul(1000)));
                    }
                };
                self.update(*volume, branch).map(drop)
            }
            BackupChange::Promote(volume) => self.request_promotion(*volume),
            BackupChange::EndInflow { volume, epoch, keep_s } => {
                self.end_inflow(*volume, *epoch, Promoted::WithTakeover { keep_s: *keep_s })
            }
            BackupChange::Relink { volume, target, repository, keep_s } => {
                self.relink(*volume, target, *repository, *keep_s)
            }
            BackupChange::SetGuard { volume, from, to } => self.set_guard(*volume, *from, *to),
            BackupChange::FindInflow { volume, epoch, inflow } => {
                self.find_inflow(*volume, *epoch, inflow)
            }
            BackupChange::PromoteLocally { volume, epoch, repository } => {
                self.end_inflow(*volume, *epoch, Promoted::Locally { repository: *repository })
            }
        }?;
        Ok(CommandOutcome::Done)
    }

    fn put_target(&mut self, name: &TargetName, target: &BackupTarget) -> Result<(), Rejected> {
        let BackupTarget { url, endpoint, region, ca_certificates, credentials, .. } = target;
        let texts = [endpoint, region, ca_certificates].into_iter().flatten().chain([url]);
        if texts.map(String::len).sum::<usize>() + credentials.len() > TARGET_BYTES_MAX {
            let kib = TARGET_BYTES_MAX >> 10;
            return Err(Rejected::Text(format!("a target's settings must not exceed {kib} KiB")));
        }
        let targets = &mut self.cluster_mut().backup_targets;
        let old = targets.insert(name.clone(), target.clone());
        if old.is_some_and(|old| (&old.url, &old.key_id) != (&target.url, &target.key_id)) {
            return Err(BackupRejection::TargetExists(name.clone()).into());
        }
        if targets.len() > TARGETS_MAX {
            let limit = format!("a cluster can have {TARGETS_MAX} backup targets");
            return Err(BackupRejection::Limit(limit).into());
        }
        Ok(())
    }

    fn remove_target(&mut self, name: &TargetName) -> Result<(), Rejected> {
        self.backup_target(name)?;
        let reads = |it: &&Volume| it.unfinished_restore().is_some_and(|it| it.target == *name);
        if let Some(volume) = self.trash().find(reads) {
            return Err(BackupRejection::TargetInUse(name.clone(), volume.name.clone()).into());
        }
        self.unschedule_target(name)?;
        for mut volume in self.volumes_with_backups().cloned().collect::<Vec<_>>() {
            if volume.targets_in_use().any(|target| target == name) {
                return Err(BackupRejection::TargetInUse(name.clone(), volume.name).into());
            }
            let id = volume.id;
            if volume.backups.targets.remove(name).is_some() {
                self.volumes.put(volume);
                self.delete_backup_snapshots(id, |it| snapshots::is_kept_for(it, name))?;
            }
        }
        self.cluster_mut().backup_targets.remove(name);
        Ok(())
    }

    fn relink(
        &mut self,
        id: VolumeId,
        target: &TargetName,
        repository: VolumeId,
        keep_s: Option<u64>,
    ) -> Result<(), Rejected> {
        self.writable_target(target)?;
        let mut volume = self.active(id)?;
        volume.check_writable()?;
        volume.check_no_inflow()?;
        let is_moved = volume.repository(target) != repository;
        volume.backups.repositories.insert(target.clone(), repository);
        let record = volume.target_record(target);
        if is_moved && self.derives_backup_reports() {
            record.forget_results();
        }
        // If the stored volume changes, protection restarts with a new base backup.
        let moved = volume.backups.protection.take_if(|it| is_moved && it.target == *target);
        let keep_s = keep_s.filter(|_| !volume.backups.is_protection_confirmed);
        let resumed =
            moved.map(|it| it.keep_s).or(keep_s).filter(|_| volume.backups.protection.is_none());
        self.volumes.put(volume);
        resumed.map_or(Ok(()), |keep_s| self.protect(id, Some((target.clone(), keep_s))))
    }

    /// Keeps a relink from undoing what an operator has just decided for a recovered volume.
    fn confirm_protection(&mut self, id: VolumeId) -> Result<(), Rejected> {
        let mut volume = self.active(id)?;
        if self.feature_level() >= crate::FeatureLevel::V7 && volume.recovered_ms().is_some() {
            volume.backups.is_protection_confirmed = true;
            self.volumes.put(volume);
        }
        Ok(())
    }

    fn protect(&mut self, id: VolumeId, wanted: Option<(TargetName, u64)>) -> Result<(), Rejected> {
        let mut volume = self.active(id)?;
        volume.check_writable()?;
        let old = volume.backups.protection.take();
        if let Some((target, keep_s)) = wanted {
            self.writable_target(&target)?;
            if !(1..=KEEP_S_MAX).contains(&keep_s) {
                let text = "the retention must be between one second and one year";
                return Err(Rejected::Text(text.to_owned()));
            }
            let needs_base = old.is_none_or(|old| old.needs_base || old.target != target);
            volume.backups.protection = Some(Protection { target, keep_s, needs_base });
            if needs_base {
                volume.ensure_engine();
            }
        }
        self.store_ending_failures(volume);
        Ok(())
    }
}
