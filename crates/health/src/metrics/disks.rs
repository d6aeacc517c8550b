//! The disks of this node.

use super::{Gauge, MetricSources, MetricsPage};
use holdfast_engine::runtime::DiskStatus;
use holdfast_local::disks::ephemeral::is_superseded;
use holdfast_meta::Fullness;
use holdfast_types::DriveId;

impl MetricSources {
    pub(super) fn disks(&self, page: &mut MetricsPage) {
        let labels =
            |it: &&DiskStatus<DriveId>| [("disk", it.disk.to_string()), ("path", it.label.clone())];
        let space = |drive: DriveId| self.spaces.iter().find(|space| space.disk == drive);
        let mut disks = page.table(&self.shard.disks, labels);
        disks.gauge("holdfast_disk_size_bytes", "Total data capacity of a disk.", |it| {
            space(it.disk).map_or(0, |space| space.used_bytes + space.free_bytes)
        });
        let help = "Space used by data on a disk.";
        disks.gauge("holdfast_disk_used_bytes", help, |it| it.space.used_bytes);
        let help = "Size of a disk's write-ahead log.";
        disks.gauge("holdfast_disk_log_size_bytes", help, |it| it.log.size_bytes);
        let help = "Bytes in a disk's write-ahead log that have not been applied to the data area.";
        disks.gauge("holdfast_disk_log_used_bytes", help, |it| {
            it.log.size_bytes.saturating_sub(it.log.free_bytes)
        });
        let help = "Usage of the fullest write-ahead log among a disk's shards, from 0 to 1.";
        disks.gauge("holdfast_disk_log_fullest_ratio", help, |it| {
            f64::from(self.shard.fullest_log_percent[&it.disk]) / 100.0
        });
        let help = "In-flight operations on a disk.";
        disks.gauge("holdfast_disk_operations_in_flight", help, |it| it.in_flight);
        let help = "Completed operations on a disk.";
        disks.counter("holdfast_disk_operations_total", help, |it| it.work.operations);
        let help = "Total duration of a disk's completed operations; divide by their count for the \
                    mean latency.";
        disks.counter("holdfast_disk_operation_seconds_total", help, |it| {
            it.work.took.as_secs_f64()
        });
        let help = "Operations that have failed on a disk.";
        disks.counter("holdfast_disk_errors_total", help, |it| it.work.errors);
        let help =
            "Rate that a disk's clients leave to rebuilds, scrubs and backups; 0 if unlimited.";
        disks.gauge("holdfast_disk_background_limit_bytes_per_second", help, |it| {
            it.background_rate.unwrap_or(0)
        });
        let help = "Size of the block maps of a disk's replicas, without their snapshots.";
        disks.gauge("holdfast_disk_map_bytes", help, |it| it.map_cache.map_bytes);
        let help = "Limit of a disk's map cache.";
        disks.gauge("holdfast_disk_map_cache_size_bytes", help, |it| it.map_cache.limit_bytes);
        let help = "Memory used by a disk's map cache.";
        disks.gauge("holdfast_disk_map_cache_used_bytes", help, |it| it.map_cache.used_bytes);
        let help = "Map lookups of client reads that a disk's map cache answered.";
        disks.counter("holdfast_disk_map_cache_hits_total", help, |it| it.map_cache.hits);
        let help = "Map lookups of client reads that had to wait for the disk.";
        disks.counter("holdfast_disk_map_cache_misses_total", help, |it| it.map_cache.misses);
        let help = "1 if a disk is out of service, is missing or cannot be reopened after a restart, else 0. \
                    A wiped disk that has been replaced is 0.";
        let mut family = page.gauge("holdfast_disk_failed", help);
        for open in &self.shard.disks {
            let failed = open.failure.is_some()
                || self.disks.fault(open.disk).is_some()
                || !self.disks.has_all_parts(open.disk);
            family
                .add(&[("disk", &open.disk.to_string()), ("path", &open.label)], u8::from(failed));
        }
        for drive in self.catalogue.drives().filter(|drive| drive.node == self.me) {
            if !self.shard.disks.iter().any(|open| open.disk == drive.id) {
                let failed = u8::from(!is_superseded(&self.catalogue, drive.id));
                family.add(&[("disk", &drive.id.to_string()), ("path", &drive.path)], failed);
            }
        }
        let help =
            "0 if a disk is below its usage limits, 1 if it is nearly full, 2 if it is full.";
        page.table(&self.shard.disks, labels).sparse(
            "holdfast_disk_usage_level",
            Gauge,
            help,
            |it| {
                let limits = self.catalogue.fill_limits(it.disk).unwrap_or(self.fill_limits);
                // The catalogue's level has hysteresis, but it is updated only while there is a quorum.
                let percent = space(it.disk)?.space().percent();
                Some(match self.catalogue.drive_fullness(it.disk) {
                    _ if percent >= limits.full => 2,
                    Fullness::Full => 2,
                    Fullness::Nearly => 1,
                    Fullness::Normal => u8::from(percent >= limits.nearly_full),
                })
            },
        );
    }
}
