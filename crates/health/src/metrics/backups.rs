//! The age of backups, from the metadata leader, and the lag of protection, from the engine's node.

use super::text::{MetricKind::Gauge, MetricsPage};
use crate::context::HealthContext;
use holdfast_cluster::peer::TransferRole;
use holdfast_meta::{TargetName, Volume};
use std::collections::BTreeSet;

pub(super) fn write(context: &HealthContext, page: &mut MetricsPage) {
    let catalogue = context.cluster.catalogue();
    let leads = context.cluster.meta.status().leader == Some(context.cluster.me.id);
    let clock = context.cluster.clock.read();
    type Value<'a> = &'a dyn Fn(&Volume, &TargetName) -> Option<u64>;
    let each: [(&str, &str, Value<'_>); 6] = [
        (
            "holdfast_backup_last_success_timestamp_seconds",
            "Time of the data in a volume's newest intact backup. Without one, the time at which \
             its schedule was set. 0 if that time lies in the future.",
            &|volume, target| {
                let last_ms = volume.last_backup_ms(target);
                last_ms
                    .map(|ms| ms / 1000)
                    .or(schedules(volume, target).map(|it| it.created_s).min())
                    .map(|at_s| clock.success_s(at_s))
            },
        ),
        (
            "holdfast_backup_schedule_interval_seconds",
            "Shortest interval among a volume's backup schedules.",
            &|volume, target| schedules(volume, target).map(|it| it.schedule.interval_s).min(),
        ),
        (
            "holdfast_backup_failing",
            "1 if the last attempt at a backup of a volume has failed, else 0.",
            &|volume, target| Some(catalogue.backup_failure(volume, target).is_some().into()),
        ),
        (
            "holdfast_backup_damaged",
            "1 if an object that a volume's backups or log need is missing or damaged, else 0.",
            &|volume, target| Some(volume.backup_damage(target).is_some().into()),
        ),
        (
            "holdfast_backup_last_check_timestamp_seconds",
            "Time of the last check that all of a volume's objects exist.",
            &|volume, target| {
                Some(volume.backup_check(target)?.checked_ms / 1000).filter(|s| *s > 0)
            },
        ),
        (
            "holdfast_backup_last_read_timestamp_seconds",
            "Time at which the checks last finished reading all of a volume's objects.",
            &|volume, target| Some(volume.backup_check(target)?.read_ms / 1000).filter(|s| *s > 0),
        ),
    ];
    for (metric, help, value) in each {
        let mut family = page.family(metric, Gauge, help);
        let is_reported = |it: &&Volume| leads && it.makes_backups();
        for volume in catalogue.volumes_with_backups().filter(is_reported) {
            let scheduled = volume.schedules.backups.values().map(|it| &it.target);
            for target in volume.backups.targets.keys().chain(scheduled).collect::<BTreeSet<_>>() {
                let labels = [("volume", volume.name.as_str()), ("target", target.as_str())];
                value(volume, target).into_iter().for_each(|value| family.add(&labels, value));
            }
        }
    }
    let help = "Age of the oldest write to a protected volume that cannot be restored yet.";
    let mut family = page.family("holdfast_protection_lag_seconds", Gauge, help);
    for report in context.backups.registry.reports(None) {
        let volume =
            catalogue.volume(report.volume).filter(|_| report.role == TransferRole::Shipper);
        if let Some((volume, protection)) =
            volume.and_then(|it| Some((it, it.backups.protection.as_ref()?)))
        {
            let labels = [("volume", volume.name.as_str()), ("target", protection.target.as_str())];
            family.add(&labels, report.lag_ms.unwrap_or(0) as f64 / 1e3);
        }
    }
}

fn schedules<'a>(
    volume: &'a Volume,
    target: &'a TargetName,
) -> impl Iterator<Item = &'a holdfast_meta::BackupSchedule> {
    volume.schedules.backups.values().filter(move |it| it.target == *target)
}
