//! Gives a restored volume or a standby its stored schedules.

use crate::schedules::earlier_cron;
use holdfast_api::types::{ErrorBody, PutSchedule, StoredSchedule, StoredSettings};
use holdfast_cluster::{Cluster, api::errors};
use holdfast_meta::{
    InitialSetting,
    ScheduleAction::{Backup, Drill, Snapshot},
    ScheduleKey, TargetName,
};
use holdfast_values::selector::selects;

/// The schedules for `volume`, which gets the stored labels too.
///
/// A restore must not affect other volumes, so a schedule that had a selector is set on this volume
/// only. That schedule is skipped if the volume already has one of the same name.
pub(crate) fn settings(
    cluster: &Cluster,
    volume: &str,
    target: &TargetName,
    settings: &StoredSettings,
) -> Result<Vec<InitialSetting>, ErrorBody> {
    let (catalogue, mut found) = (cluster.catalogue(), Vec::new());
    let has_schedule = |key: &ScheduleKey| {
        let mut namesakes = catalogue.selecting_schedules().filter(|(it, _)| *it == key);
        namesakes.any(|(_, it)| selects(&it.options.selector, &settings.labels))
            || catalogue.find_volume(volume).is_some_and(|it| it.schedule(key).is_some())
    };
    let mut all = vec![(Snapshot, &settings.snapshot_schedules)];
    if catalogue.writable_target(target).is_ok() {
        all.extend([(Backup, &settings.backup_schedules), (Drill, &settings.drill_schedules)]);
    }
    for (action, stored) in all {
        for StoredSchedule { name, interval_s, keep, options } in stored.clone() {
            if !options.selector.is_empty() && has_schedule(&(action, errors::parse(&name)?)) {
                continue;
            }
            let earlier =
                earlier_cron(options.cron.as_deref(), options.time_zone.as_deref(), interval_s);
            let put = PutSchedule {
                name,
                volume: Some(volume.to_owned()),
                selector: Default::default(),
                target: (action != Snapshot).then(|| target.to_string()),
                interval_s: options.cron.is_none().then_some(interval_s),
                cron: earlier.or(options.cron),
                time_zone: options.time_zone,
                keep: (action != Drill).then_some(keep),
                keep_daily: options.keep_daily,
                keep_weekly: options.keep_weekly,
                keep_monthly: options.keep_monthly,
            };
            let (key, spec) = super::parse(cluster, action, &put)?;
            found.push(InitialSetting::Schedule(key, Box::new(spec)));
        }
    }
    Ok(found)
}
