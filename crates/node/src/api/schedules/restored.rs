//! Gives a restored volume or a standby its stored schedules.

use crate::{api::errors, cluster::Cluster, controllers::schedules::earlier_cron};
use holdfast_api::types::{ErrorBody, PutSchedule, StoredSchedule, VolumeSettings};
use holdfast_meta::{
    ScheduleAction::{Backup, Drill, Snapshot},
    TargetName,
};

/// Sets the schedules of a volume that already has its labels.
///
/// A restore must not affect other volumes, so a schedule that had a selector is set on this volume
/// only. That schedule is skipped if the volume already has one of the same name.
pub(in crate::api) async fn apply(
    cluster: &Cluster,
    volume: &str,
    target: &TargetName,
    settings: &VolumeSettings,
) -> Result<(), ErrorBody> {
    let held = errors::volume(cluster, volume)?;
    let mut all = vec![(Snapshot, &settings.snapshot_schedules)];
    if cluster.catalogue().writable_target(target).is_ok() {
        all.extend([(Backup, &settings.backup_schedules), (Drill, &settings.drill_schedules)]);
    }
    for (action, stored) in all {
        for StoredSchedule { name, interval_s, keep, options } in stored.clone() {
            if !options.selector.is_empty()
                && held.schedule(&(action, errors::parse(&name)?)).is_some()
            {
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
            super::set(cluster, action, &holdfast_api::types::Expect::default(), put).await?;
        }
    }
    Ok(())
}
