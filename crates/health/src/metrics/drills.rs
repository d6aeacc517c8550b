//! The results of restore drills, from the metadata leader.

use super::text::{MetricKind::Gauge, MetricsPage};
use holdfast_cluster::Cluster;
use std::collections::BTreeSet;

const METRICS: [(&str, &str); 4] = [
    ("holdfast_drill_failing", "1 if the last restore drill of a volume has failed, else 0."),
    (
        "holdfast_drill_last_success_timestamp_seconds",
        "End of a volume's last successful restore drill. Before the first one, the time at which \
         its schedule was set. 0 if that time lies in the future.",
    ),
    ("holdfast_drill_duration_seconds", "Duration of a volume's last successful restore drill."),
    (
        "holdfast_drill_schedule_interval_seconds",
        "Shortest interval among a volume's drill schedules.",
    ),
];

pub(super) fn write(cluster: &Cluster, page: &mut MetricsPage) {
    let (catalogue, mut rows) = (cluster.catalogue(), Vec::new());
    let leads = cluster.meta.status().leader == Some(cluster.me.id);
    let clock = cluster.clock.read();
    for volume in catalogue.volumes_with_backups().filter(|it| leads && it.makes_backups()) {
        let scheduled = volume.schedules.drills.values().map(|it| &it.target);
        for target in
            volume.drills().map(|(target, _)| target).chain(scheduled).collect::<BTreeSet<_>>()
        {
            let schedules = || volume.schedules.drills.values().filter(|it| it.target == *target);
            let state = volume.drill(target).cloned().unwrap_or_default();
            let last_s = state.success.as_ref().map(|it| it.ended_ms / 1000);
            let values = [
                Some(f64::from(state.error.is_some())),
                last_s
                    .or(schedules().map(|it| it.created_s).min())
                    .map(|it| clock.success_s(it) as f64),
                state.success.map(|it| it.duration_ms as f64 / 1e3),
                schedules().map(|it| it.schedule.interval_s).min().map(|it| it as f64),
            ];
            rows.push(([("volume", volume.name.as_str()), ("target", target.as_str())], values));
        }
    }
    for (column, (metric, help)) in METRICS.into_iter().enumerate() {
        let mut family = page.family(metric, Gauge, help);
        for (labels, values) in &rows {
            values[column].into_iter().for_each(|value| family.add(labels, value));
        }
    }
}
