//! The age of backups and the results of restore drills, from the metadata leader, and the lag of
//! protection, from the engine's node.

use super::{Gauge, MetricSources, MetricsPage};
use holdfast_cluster::{
    Cluster,
    peer::{TransferReport, TransferRole},
};
use holdfast_meta::{TargetName, Volume};
use std::collections::BTreeSet;

impl MetricSources {
    /// The volumes whose backups this node reports, each with every one of its `targets` once.
    fn by_target<'a, T: Iterator<Item = &'a TargetName>>(
        &'a self,
        targets: impl Fn(&'a Volume) -> T,
    ) -> Vec<(&'a Volume, &'a TargetName)> {
        let leads = self.meta.leader == Some(self.me);
        let volumes =
            self.catalogue.volumes_with_backups().filter(|it| leads && it.makes_backups());
        let pairs =
            |it| BTreeSet::from_iter(targets(it)).into_iter().map(move |target| (it, target));
        volumes.flat_map(pairs).collect()
    }

    pub(super) fn backups(&self, cluster: &Cluster, page: &mut MetricsPage) {
        let clock = cluster.clock.read();
        let rows = self.by_target(|volume| {
            volume
                .backups
                .targets
                .keys()
                .chain(volume.schedules.backups.values().map(|it| &it.target))
        });
        let mut backups = page.table(rows, |(volume, target)| labels(volume, target));
        let help = "Time of the data in a volume's newest intact backup. Without one, the time at \
                    which its schedule was set. 0 if that time lies in the future.";
        let name = "holdfast_backup_last_success_timestamp_seconds";
        backups.sparse(name, Gauge, help, |&(volume, target)| {
            let schedules = volume.schedules.backups.values().filter(|it| it.target == *target);
            let last_s = volume.last_backup_ms(target).map(|ms| ms / 1000);
            Some(clock.success_s(last_s.or(schedules.map(|it| it.created_s).min())?))
        });
        let help = "Shortest interval among a volume's backup schedules.";
        let name = "holdfast_backup_schedule_interval_seconds";
        backups.sparse(name, Gauge, help, |&(volume, target)| {
            let schedules = volume.schedules.backups.values().filter(|it| it.target == *target);
            schedules.map(|it| it.schedule.interval_s).min()
        });
        let help = "1 if the last attempt at a backup of a volume has failed, else 0.";
        backups.gauge("holdfast_backup_failing", help, |(volume, target)| {
            u8::from(self.catalogue.backup_failure(volume, target).is_some())
        });
        let help =
            "1 if an object that a volume's backups or log need is missing or damaged, else 0.";
        backups.gauge("holdfast_backup_damaged", help, |(volume, target)| {
            u8::from(volume.backup_damage(target).is_some())
        });
        let help = "Time of the last check that all of a volume's objects exist.";
        let name = "holdfast_backup_last_check_timestamp_seconds";
        backups.sparse(name, Gauge, help, |(volume, target)| {
            Some(volume.backup_check(target)?.checked_ms / 1000).filter(|s| *s > 0)
        });
        let help = "Time at which the checks last finished reading all of a volume's objects.";
        let name = "holdfast_backup_last_read_timestamp_seconds";
        backups.sparse(name, Gauge, help, |(volume, target)| {
            Some(volume.backup_check(target)?.read_ms / 1000).filter(|s| *s > 0)
        });
    }

    pub(super) fn protection(&self, transfers: &[TransferReport], page: &mut MetricsPage) {
        let shippers = transfers.iter().filter(|it| it.role == TransferRole::Shipper);
        let rows = shippers.filter_map(|it| {
            let volume = self.catalogue.volume(it.volume)?;
            Some((volume, &volume.backups.protection.as_ref()?.target, it.lag_ms.unwrap_or(0)))
        });
        let mut lags = page.table(rows, |(volume, target, _)| labels(volume, target));
        let help = "Age of the oldest write to a protected volume that cannot be restored yet.";
        lags.gauge("holdfast_protection_lag_seconds", help, |(.., lag_ms)| *lag_ms as f64 / 1e3);
    }

    pub(super) fn drills(&self, cluster: &Cluster, page: &mut MetricsPage) {
        let clock = cluster.clock.read();
        let rows = self.by_target(|volume| {
            let scheduled = volume.schedules.drills.values().map(|it| &it.target);
            volume.drills().map(|(target, _)| target).chain(scheduled)
        });
        let mut drills = page.table(rows, |(volume, target)| labels(volume, target));
        let help = "1 if the last restore drill of a volume has failed, else 0.";
        drills.gauge("holdfast_drill_failing", help, |(volume, target)| {
            u8::from(volume.drill(target).is_some_and(|it| it.error.is_some()))
        });
        let help = "End of a volume's last successful restore drill. Before the first one, the time \
                    at which its schedule was set. 0 if that time lies in the future.";
        let name = "holdfast_drill_last_success_timestamp_seconds";
        drills.sparse(name, Gauge, help, |&(volume, target)| {
            let schedules = volume.schedules.drills.values().filter(|it| it.target == *target);
            let last_s =
                volume.drill(target).and_then(|it| Some(it.success.as_ref()?.ended_ms / 1000));
            Some(clock.success_s(last_s.or(schedules.map(|it| it.created_s).min())?))
        });
        let help = "Duration of a volume's last successful restore drill.";
        drills.sparse("holdfast_drill_duration_seconds", Gauge, help, |(volume, target)| {
            Some(volume.drill(target)?.success.as_ref()?.duration_ms as f64 / 1e3)
        });
        let help = "Shortest interval among a volume's drill schedules.";
        let name = "holdfast_drill_schedule_interval_seconds";
        drills.sparse(name, Gauge, help, |&(volume, target)| {
            let schedules = volume.schedules.drills.values().filter(|it| it.target == *target);
            schedules.map(|it| it.schedule.interval_s).min()
        });
    }
}

fn labels(volume: &Volume, target: &TargetName) -> [(&'static str, String); 2] {
    [("volume", volume.name.as_str().to_owned()), ("target", target.as_str().to_owned())]
}
