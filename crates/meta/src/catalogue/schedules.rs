//! The schedules of snapshots, backups and restore drills (ADR 0067).
//!
//! The state machine stores cron expressions and time zones as text, and never evaluates them. A
//! schedule with a selector is copied to each volume that matches, so readers look only at volumes.

mod drills;
mod model;
mod recovery;

pub use drills::{DrillChange, DrillJob, DrillState, DrillSuccess};
pub use model::{ScheduleAction, ScheduleKey, ScheduleOptions, ScheduleSpec, Schedules};
pub use recovery::RECOVERED_LABEL;

use super::snapshots::check_schedule;
use crate::{BackupRejection, BackupSchedule, Catalogue, LifecyclePhase, Rejected, TargetName};
use holdfast_types::VolumeId;

/// The maximum number of schedules per volume and action.
const SCHEDULES_MAX: usize = 8;
/// The maximum number of schedules with a selector. Each label change is matched against all of
/// them.
const SELECTING_MAX: usize = 64;

impl Catalogue {
    /// The schedules that select volumes by label.
    pub fn selecting_schedules(&self) -> impl Iterator<Item = (&ScheduleKey, &ScheduleSpec)> {
        self.cluster.schedules.iter()
    }

    pub(super) fn put_schedule(
        &mut self,
        volume: Option<VolumeId>,
        key: &ScheduleKey,
        spec: Option<&ScheduleSpec>,
    ) -> Result<(), Rejected> {
        if let Some(spec) = spec {
            self.check_spec(key, spec)?;
            if volume.is_some() != spec.options.selector.is_empty() {
                let cause = "a schedule needs either a volume or a selector";
                return Err(Rejected::Text(cause.to_owned()));
            }
        }
        if let Some(id) = volume {
            self.store_schedule(id, key, spec)?;
            return self.select_schedules(id);
        }
        let all = &mut self.cluster_mut().schedules;
        let old = all.remove(key);
        // Replacing the selector would silently end the schedule for the volumes that it has now.
        let replaced = old.as_ref().zip(spec);
        if replaced.is_some_and(|(old, new)| old.options.selector != new.options.selector) {
            return Err(Rejected::Text(format!(
                "schedule {} selects other labels; remove it first, or choose another name",
                key.1
            )));
        }
        all.extend(spec.map(|spec| (key.clone(), spec.clone())));
        if all.len() > SELECTING_MAX {
            return Err(limit(format!(
                "a cluster can have {SELECTING_MAX} schedules with a selector"
            )));
        }
        let affected = self.select(|it| {
            it.phase == LifecyclePhase::Active
                && it.check_writable().is_ok()
                && old.iter().chain(spec).any(|spec| spec.selects(it))
        });
        affected.iter().try_for_each(|volume| self.select_schedules(volume.id))
    }

    fn check_spec(&self, key: &ScheduleKey, spec: &ScheduleSpec) -> Result<(), Rejected> {
        let (action, name) = key;
        check_schedule(name, spec.schedule)?;
        spec.options.check()?;
        match (action, &spec.target) {
            (ScheduleAction::Snapshot, None) => {}
            (ScheduleAction::Backup, Some(target)) => _ = self.writable_target(target)?,
            (ScheduleAction::Drill, Some(target)) => _ = self.backup_target(target)?,
            _ => {
                let cause = "backups and drills need a target, and snapshots take none";
                return Err(Rejected::Text(cause.to_owned()));
            }
        }
        check_totals(*action, "a volume", &[spec.kept_max()])
    }

    /// Gives a volume exactly the schedules that select it. A schedule that was set directly on the
    /// volume takes precedence over one of the same name.
    pub(super) fn select_schedules(&mut self, id: VolumeId) -> Result<(), Rejected> {
        let (volume, cluster) = (self.active(id)?, self.cluster.clone());
        for (key, options) in &volume.schedules.options {
            if !options.selector.is_empty()
                && !cluster.schedules.get(key).is_some_and(|it| it.selects(&volume))
            {
                self.store_schedule(id, key, None)?;
            }
        }
        for (key, spec) in cluster.schedules.iter().filter(|(_, it)| it.selects(&volume)) {
            let is_outdated = |mut held: ScheduleSpec| {
                held.schedule.last_s = spec.schedule.last_s;
                !held.options.selector.is_empty() && held != *spec
            };
            if volume.schedule(key).is_none_or(is_outdated) {
                self.store_schedule(id, key, Some(spec))?;
            }
        }
        Ok(())
    }

    /// Stores the interval and the retention count in the fields that release 0.5 reads, and the
    /// newer options separately.
    fn store_schedule(
        &mut self,
        id: VolumeId,
        key: &ScheduleKey,
        spec: Option<&ScheduleSpec>,
    ) -> Result<(), Rejected> {
        let (action, name) = key;
        let mut volume = self.active(id)?;
        volume.check_writable()?;
        let others = volume.all_schedules().filter(|(it, _)| it.0 == *action && it != key);
        let kept: Vec<_> =
            others.map(|(_, it)| it.kept_max()).chain(spec.map(ScheduleSpec::kept_max)).collect();
        check_totals(*action, &format!("volume {}", volume.name), &kept)?;
        match spec.filter(|it| it.options != ScheduleOptions::default()) {
            Some(spec) => volume.schedules.options.insert(key.clone(), spec.options.clone()),
            None => volume.schedules.options.remove(key),
        };
        self.volumes.put(volume);
        let targeted = spec.and_then(ScheduleSpec::targeted);
        match action {
            ScheduleAction::Snapshot => self.set_schedule(id, name, spec.map(|it| it.schedule)),
            ScheduleAction::Backup => self.set_backup_schedule(id, name, targeted),
            ScheduleAction::Drill => {
                let mut volume = self.active(id)?;
                BackupSchedule::replace(&mut volume.schedules.drills, name, targeted);
                self.store_ending_failures(volume);
                Ok(())
            }
        }
    }

    /// Refuses the removal of a target that a schedule with a selector uses, and stops its drills.
    pub(super) fn unschedule_target(&mut self, target: &TargetName) -> Result<(), Rejected> {
        let user = self.selecting_schedules().find(|(_, it)| it.target.as_ref() == Some(target));
        if let Some(((action, name), _)) = user {
            return Err(Rejected::Text(format!(
                "the {action} schedule {name} uses target {target}; remove it first"
            )));
        }
        for volume in self.select(|it| it.drill(target).is_some()) {
            self.release_drill(volume.id, target);
        }
        Ok(())
    }

    /// Drops the schedules and the drills of a deleted volume.
    pub(super) fn unschedule_volume(&mut self, id: VolumeId) -> Result<(), Rejected> {
        self.update(id, |it| {
            it.schedules = Schedules::default();
            it.backups.targets.values_mut().for_each(|record| record.drill = None);
        })?;
        if self.feature_level() >= crate::FeatureLevel::V6 && !self.active(id)?.is_in_trash() {
            self.update(id, |it| _ = it.settings.labels.remove(RECOVERED_LABEL))?;
        }
        if let Some(view) = self.drill_view(id).cloned() {
            self.drop_drill_job(view);
        }
        Ok(())
    }
}

/// Checks the limits on a volume's schedules for `action`. `kept` holds the maximum number of items
/// that each schedule retains.
fn check_totals(action: ScheduleAction, volume: &str, kept: &[u64]) -> Result<(), Rejected> {
    let kept_max = match action {
        ScheduleAction::Snapshot => super::snapshots::KEEP_MAX,
        ScheduleAction::Backup | ScheduleAction::Drill => super::backups::KEEP_MAX,
    };
    if kept.len() > SCHEDULES_MAX {
        Err(limit(format!("{volume} can have at most {SCHEDULES_MAX} {action} schedules")))
    } else if kept.iter().sum::<u64>() > kept_max {
        Err(limit(format!("the schedules of {volume} can keep at most {kept_max} {action}s")))
    } else {
        Ok(())
    }
}

fn limit(text: String) -> Rejected {
    BackupRejection::Limit(text).into()
}
