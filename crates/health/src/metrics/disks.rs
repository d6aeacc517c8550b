//! The disks of this node.

use super::{
    MetricSources,
    text::{MetricKind, MetricsPage},
};
use holdfast_engine::runtime::DiskStatus;
use holdfast_meta::Fullness;
use holdfast_types::DriveId;

impl MetricSources {
    pub(super) fn disks(&self, page: &mut MetricsPage) {
        type Value<'a> = &'a dyn Fn(&DiskStatus<DriveId>) -> f64;
        let space =
            |disk: &DiskStatus<DriveId>| self.spaces.iter().find(|space| space.disk == disk.disk);
        let size = |disk: &DiskStatus<DriveId>| {
            space(disk).map_or(0.0, |space| (space.used_bytes + space.free_bytes) as f64)
        };
        let each: [(&str, MetricKind, &str, Value<'_>); 15] = [
            (
                "holdfast_disk_size_bytes",
                MetricKind::Gauge,
                "Total data capacity of a disk.",
                &size,
            ),
            (
                "holdfast_disk_used_bytes",
                MetricKind::Gauge,
                "Space used by data on a disk.",
                &|disk| disk.space.used_bytes as f64,
            ),
            (
                "holdfast_disk_log_size_bytes",
                MetricKind::Gauge,
                "Size of a disk's write-ahead log.",
                &|disk| disk.log.size_bytes as f64,
            ),
            (
                "holdfast_disk_log_used_bytes",
                MetricKind::Gauge,
                "Bytes in a disk's write-ahead log that have not been applied to the data area.",
                &|disk| disk.log.size_bytes.saturating_sub(disk.log.free_bytes) as f64,
            ),
            (
                "holdfast_disk_log_fullest_ratio",
                MetricKind::Gauge,
                "Usage of the fullest write-ahead log among a disk's shards, from 0 to 1.",
                &|disk| f64::from(self.shard.fullest_log_percent[&disk.disk]) / 100.0,
            ),
            (
                "holdfast_disk_operations_in_flight",
                MetricKind::Gauge,
                "In-flight operations on a disk.",
                &|disk| disk.in_flight as f64,
            ),
            (
                "holdfast_disk_operations_total",
                MetricKind::Counter,
                "Completed operations on a disk.",
                &|disk| disk.work.operations as f64,
            ),
            (
                "holdfast_disk_operation_seconds_total",
                MetricKind::Counter,
                "Total duration of a disk's completed operations; divide by their count for the \
                 mean latency.",
                &|disk| disk.work.took.as_secs_f64(),
            ),
            (
                "holdfast_disk_errors_total",
                MetricKind::Counter,
                "Operations that have failed on a disk.",
                &|disk| disk.work.errors as f64,
            ),
            (
                "holdfast_disk_background_limit_bytes_per_second",
                MetricKind::Gauge,
                "Rate that a disk's clients leave to rebuilds, scrubs and backups; 0 if unlimited.",
                &|disk| disk.background_rate.unwrap_or(0) as f64,
            ),
            (
                "holdfast_disk_map_bytes",
                MetricKind::Gauge,
                "Size of the block maps of a disk's replicas, without their snapshots.",
                &|disk| disk.map_cache.map_bytes as f64,
            ),
            (
                "holdfast_disk_map_cache_size_bytes",
                MetricKind::Gauge,
                "Limit of a disk's map cache.",
                &|disk| disk.map_cache.limit_bytes as f64,
            ),
            (
                "holdfast_disk_map_cache_used_bytes",
                MetricKind::Gauge,
                "Memory used by a disk's map cache.",
                &|disk| disk.map_cache.used_bytes as f64,
            ),
            (
                "holdfast_disk_map_cache_hits_total",
                MetricKind::Counter,
                "Map lookups of client reads that a disk's map cache answered.",
                &|disk| disk.map_cache.hits as f64,
            ),
            (
                "holdfast_disk_map_cache_misses_total",
                MetricKind::Counter,
                "Map lookups of client reads that had to wait for the disk.",
                &|disk| disk.map_cache.misses as f64,
            ),
        ];
        for (metric, kind, help, value) in each {
            let mut family = page.family(metric, kind, help);
            for disk in &self.shard.disks {
                let labels = [("disk", &*disk.disk.to_string()), ("path", &*disk.label)];
                family.add(&labels, value(disk));
            }
        }
        let help = "1 if a disk is out of service, is missing or cannot be reopened after a restart, else 0.";
        let mut family = page.family("holdfast_disk_failed", MetricKind::Gauge, help);
        for disk in &self.shard.disks {
            let failed = disk.failure.is_some()
                || self.disks.fault(disk.disk).is_some()
                || !self.disks.has_all_parts(disk.disk);
            family
                .add(&[("disk", &disk.disk.to_string()), ("path", &disk.label)], u8::from(failed));
        }
        for disk in self.catalogue.drives().filter(|disk| disk.node == self.me) {
            if !self.shard.disks.iter().any(|open| open.disk == disk.id) {
                family.add(&[("disk", &disk.id.to_string()), ("path", &disk.path)], 1);
            }
        }
        let help =
            "0 if a disk is below its usage limits, 1 if it is nearly full, 2 if it is full.";
        let mut family = page.family("holdfast_disk_usage_level", MetricKind::Gauge, help);
        for disk in &self.shard.disks {
            let Some(space) = space(disk) else { continue };
            let limits = self.catalogue.fill_limits(disk.disk).unwrap_or(self.fill_limits);
            // The catalogue's level has hysteresis, but it is updated only while there is a quorum.
            let percent = space.space().percent();
            let level = match self.catalogue.drive_fullness(disk.disk) {
                _ if percent >= limits.full => 2,
                Fullness::Full => 2,
                Fullness::Nearly => 1,
                Fullness::Normal => u8::from(percent >= limits.nearly_full),
            };
            family.add(&[("disk", &disk.disk.to_string()), ("path", &disk.label)], level);
        }
    }
}
