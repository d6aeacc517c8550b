//! Tells the user which schedules and protection a volume has come back without, and how to get them.

use crate::schedules::to_api;
use holdfast_api::types::{StoredSchedule, StoredSettings};
use holdfast_meta::{
    Catalogue,
    ScheduleAction::{self, Backup, Drill, Snapshot},
    TargetName, Volume,
};
use holdfast_types::advice;
use holdfast_volumes::creation::both;
use std::collections::{BTreeMap, BTreeSet};

/// The remedy if the former settings are not known.
pub const SET_AGAIN: &str = "set them again with `holdfast snapshot schedule set`, \
    `holdfast backup schedule set` and `holdfast volume protect`";

/// The schedules and the protection that a volume had.
#[derive(Debug, Default)]
pub struct FormerSettings {
    /// The schedules by action and name, each with its target. That of snapshots is not used.
    schedules: BTreeMap<(ScheduleAction, String), (String, StoredSchedule)>,
    /// The protection's target, and its retention in seconds.
    protection: Option<(String, u64)>,
    /// The targets that had schedules or protection whose details are not known.
    other_targets: Vec<String>,
}

impl FormerSettings {
    /// The settings that `target` has stored.
    pub(crate) fn stored(target: &TargetName, settings: &StoredSettings) -> Self {
        let by_action = [
            (Snapshot, &settings.snapshot_schedules),
            (Backup, &settings.backup_schedules),
            (Drill, &settings.drill_schedules),
        ];
        let schedules = by_action.into_iter().flat_map(|(action, all)| {
            all.iter().map(move |it| ((action, it.name.clone()), (target.to_string(), it.clone())))
        });
        Self {
            schedules: schedules.collect(),
            protection: settings.protection_keep_s.map(|keep_s| (target.to_string(), keep_s)),
            other_targets: settings.other_targets.clone(),
        }
    }

    /// Adds the settings of a volume in the trash, which are current and cover all targets. Its
    /// schedules with a selector belong to the cluster, which may have removed them on purpose.
    pub(crate) fn with_trashed(mut self, volume: Option<&Volume>) -> Self {
        let Some((volume, entry)) = volume.and_then(|it| it.trash_entry().map(|entry| (it, entry)))
        else {
            return self;
        };
        let before = Volume { schedules: entry.schedules.clone(), ..volume.clone() };
        for ((action, name), spec) in before.all_schedules() {
            let (name, options) = (name.to_string(), to_api(&spec));
            if options.selector.is_empty() {
                let target = spec.target.map(|it| it.to_string()).unwrap_or_default();
                let (interval_s, keep) = (spec.schedule.interval_s, spec.schedule.keep);
                let stored = StoredSchedule { name: name.clone(), interval_s, keep, options };
                self.schedules.insert((action, name), (target, stored));
            }
        }
        self.protection = entry.protection.as_ref().map(|it| (it.target.to_string(), it.keep_s));
        self
    }

    /// Names the settings that a volume, whose record in the trash was `trashed`, lacks in `catalogue`.
    pub fn lost_in_trash(catalogue: &Catalogue, trashed: &Volume) -> Option<String> {
        let former = Self::default().with_trashed(Some(trashed));
        former.missing(catalogue, catalogue.volume(trashed.id)?)
    }

    /// Names the settings that `volume` lacks, with the commands that set them.
    pub fn missing(&self, catalogue: &Catalogue, volume: &Volume) -> Option<String> {
        let (name, id) = (&volume.name, &volume.id);
        let held: BTreeSet<_> =
            volume.all_schedules().map(|((action, name), _)| (action, name.to_string())).collect();
        let (mut what, mut commands, mut targets) = (Vec::new(), Vec::new(), BTreeSet::new());
        for ((action, _), (target, it)) in self.schedules.iter().filter(|it| !held.contains(it.0)) {
            let (times, keep) = (times(it), retention(it));
            what.push(format!("its {action} schedule {}", it.name));
            commands.push(match action {
                Snapshot => advice::schedule_snapshots(name, &it.name, &times, &keep, id),
                Backup => advice::schedule_backups(name, &it.name, &times, &keep, target, id),
                Drill => advice::schedule_drills(name, &it.name, &times, target, id),
            });
            targets.extend((*action != Snapshot).then_some(target));
        }
        if let (Some((target, keep_s)), None) = (&self.protection, &volume.backups.protection) {
            what.push("its continuous protection".to_owned());
            commands.push(advice::protect(name, target, keep_s, id));
            targets.insert(target);
        }
        let is_writable =
            |it: &str| it.parse().is_ok_and(|it| catalogue.writable_target(&it).is_ok());
        let unusable = targets.iter().filter(|it| !is_writable(it));
        let first: String = unusable
            .map(|it| format!("add {it} as a writable target (holdfast backup target add), and "))
            .collect();
        let known = (!what.is_empty()).then(|| {
            let (what, commands) = (what.join(", "), commands.join("` and `"));
            format!("volume {name} has come back without {what}; to change that, {first}run `{commands}`")
        });
        let in_use = volume.automatic_targets();
        let unknown =
            self.other_targets.iter().filter(|it| !targets.contains(it) && !in_use.contains(*it));
        let unknown = Vec::from_iter(unknown.map(String::as_str)).join(", ");
        let unknown = (!unknown.is_empty()).then(|| {
            format!("volume {name} lacks the schedules or protection that it had for {unknown}; {SET_AGAIN}")
        });
        both(known, unknown)
    }
}

fn times(schedule: &StoredSchedule) -> Vec<(&'static str, String)> {
    let every = || advice::Argument::<advice::Seconds>::quoted(&schedule.interval_s);
    let cron = schedule.options.cron.clone().map(|it| ("--cron", it));
    let zone = schedule.options.time_zone.clone().map(|it| ("--time-zone", it));
    [cron.unwrap_or_else(|| ("--every", every()))].into_iter().chain(zone).collect()
}

fn retention(schedule: &StoredSchedule) -> Vec<(&'static str, u32)> {
    let all = [
        ("--keep", Some(schedule.keep)),
        ("--keep-daily", schedule.options.keep_daily),
        ("--keep-weekly", schedule.options.keep_weekly),
        ("--keep-monthly", schedule.options.keep_monthly),
    ];
    all.into_iter().filter_map(|(flag, count)| Some((flag, count.filter(|it| *it > 0)?))).collect()
}
