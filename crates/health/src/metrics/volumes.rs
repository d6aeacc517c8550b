//! The engines and rebuilds on this node.

use super::{
    MetricSources,
    text::{MetricKind, MetricsPage},
};
use holdfast_engine::runtime::{Latencies, MemberState, MemberStatus, StateName, VolumeStatus};
use holdfast_types::VolumeId;
use std::cmp::Reverse;

/// Whether the engine can complete both reads and writes.
pub(super) fn is_serving(volume: &VolumeStatus<VolumeId>) -> bool {
    volume.has_lease && volume.has_quorum && volume.state == StateName::Serving
}

impl MetricSources {
    /// Engines that were not asked to stop.
    fn engines(&self) -> impl Iterator<Item = (String, &VolumeStatus<VolumeId>)> {
        let engines = self.shard.volumes.iter().filter(|volume| volume.stopped.is_none());
        engines.map(|volume| (self.volume(volume.volume), volume))
    }

    /// Engines whose I/O and replica series are on the page.
    fn detailed_engines(&self) -> impl Iterator<Item = (String, &VolumeStatus<VolumeId>)> {
        self.engines().filter(|(_, volume)| !self.idle.contains(&volume.volume))
    }

    pub(super) fn volume_io(&self, page: &mut MetricsPage) {
        let mut took = page.family(
            "holdfast_volume_request_duration_seconds",
            MetricKind::Histogram,
            "Latency of client requests to a volume, by operation, since its engine started on this node.",
        );
        for (name, volume) in self.detailed_engines() {
            let Latencies { reads, writes, flushes } = &volume.latencies;
            for (operation, histogram) in [("read", reads), ("write", writes), ("flush", flushes)] {
                took.histogram(&[("volume", &name), ("operation", operation)], histogram);
            }
        }
        let mut bytes = page.family(
            "holdfast_volume_bytes_total",
            MetricKind::Counter,
            "Bytes that clients of a volume have read and written.",
        );
        for (name, volume) in self.detailed_engines() {
            let counters = volume.counters;
            bytes.add(&[("volume", &name), ("operation", "read")], counters.read_bytes);
            bytes.add(&[("volume", &name), ("operation", "write")], counters.write_bytes);
        }
        let mut operations = page.family(
            "holdfast_volume_operations_total",
            MetricKind::Counter,
            "Successful requests to a volume; discard includes write-zeroes.",
        );
        for (name, volume) in self.detailed_engines() {
            let counters = volume.counters;
            for (operation, count) in [
                ("read", counters.reads),
                ("write", counters.writes),
                ("flush", counters.flushes),
                ("discard", counters.discards),
            ] {
                operations.add(&[("volume", &name), ("operation", operation)], count);
            }
        }
        let mut throttled = page.family(
            "holdfast_volume_throttled_seconds_total",
            MetricKind::Counter,
            "Time for which requests to a volume have waited for its limits or its share of a disk.",
        );
        for (name, volume) in self.detailed_engines() {
            let counters = volume.counters;
            for (cause, ns) in [("limit", counters.limited_ns), ("share", counters.yielded_ns)] {
                throttled.add(&[("volume", &name), ("cause", cause)], ns as f64 / 1e9);
            }
        }
        type Value<'a> = &'a dyn Fn(&VolumeStatus<VolumeId>) -> u64;
        let each: [(&str, MetricKind, &str, Value<'_>); 3] = [
            (
                "holdfast_volume_errors_total",
                MetricKind::Counter,
                "Failed requests to a volume.",
                &|volume| volume.counters.errors,
            ),
            (
                "holdfast_volume_forged_blocks_total",
                MetricKind::Counter,
                "Copies of encrypted blocks that were replaced or replayed.",
                &|volume| volume.counters.forged_blocks,
            ),
            (
                "holdfast_volume_requests_in_flight",
                MetricKind::Gauge,
                "In-flight requests to a volume.",
                &|volume| volume.in_flight as u64,
            ),
        ];
        for (metric, kind, help, value) in each {
            let mut family = page.family(metric, kind, help);
            for (name, volume) in self.engines() {
                // A count of errors stays visible, however long ago they happened.
                if value(volume) > 0 || !self.idle.contains(&volume.volume) {
                    family.add(&[("volume", &name)], value(volume));
                }
            }
        }
    }

    /// The series that every engine has, even an idle one.
    pub(super) fn volume_states(&self, page: &mut MetricsPage) {
        type Value<'a> = &'a dyn Fn(&VolumeStatus<VolumeId>) -> u64;
        let each: [(&str, &str, Value<'_>); 3] = [
            ("holdfast_volume_sessions", "Connections to the engine of a volume.", &|volume| {
                volume.sessions as u64
            }),
            ("holdfast_volume_size_bytes", "Size of a volume.", &|volume| {
                volume.blocks * holdfast_types::BLOCK_BYTES as u64
            }),
            (
                "holdfast_volume_serving",
                "1 if a volume is serving reads and writes, 0 if I/O is stalled.",
                &|volume| u64::from(is_serving(volume)),
            ),
        ];
        for (metric, help, value) in each {
            let mut family = page.family(metric, MetricKind::Gauge, help);
            self.engines()
                .for_each(|(name, volume)| family.add(&[("volume", &name)], value(volume)));
        }
        let help =
            "Idle volumes on this node whose I/O and replica series are only in /metrics/full.";
        page.family("holdfast_idle_volumes_omitted", MetricKind::Gauge, help)
            .add(&[], self.idle.len());
    }

    pub(super) fn replicas(&self, page: &mut MetricsPage) {
        type Value<'a> = &'a dyn Fn(&MemberStatus) -> Option<u64>;
        let each: [(&str, &str, Value<'_>); 3] = [
            (
                "holdfast_replica_streaming",
                "1 if the replica on that node is receiving the live write stream, else 0.",
                &|copy| Some(u64::from(copy.state == MemberState::Streaming)),
            ),
            (
                "holdfast_replica_lag_records",
                "Writes that the replica on that node has not acknowledged; absent while it \
                 receives no writes.",
                &|copy| copy.lag,
            ),
            (
                "holdfast_replica_queue_bytes",
                "Bytes queued for the replica on that node.",
                &|copy| Some(copy.queued_bytes as u64),
            ),
        ];
        for (metric, help, value) in each {
            let mut family = page.family(metric, MetricKind::Gauge, help);
            for (volume, engine) in self.detailed_engines() {
                // One series per node: while a replica moves between disks, that of the voter. Among
                // stripes, it is that of the one that is furthest behind, with the queues of all.
                let mut members = engine.members.clone();
                members.sort_by_key(|copy| {
                    let is_good =
                        engine.volume.is_striped() && copy.state == MemberState::Streaming;
                    (copy.node, is_good, !copy.voter, Reverse(copy.lag))
                });
                members.dedup_by(|other, kept| {
                    let is_same_node = other.node == kept.node;
                    kept.queued_bytes += if is_same_node { other.queued_bytes } else { 0 };
                    is_same_node
                });
                for copy in &members {
                    let labels = [("volume", &*volume), ("replica_node", &*self.node(copy.node))];
                    value(copy).into_iter().for_each(|value| family.add(&labels, value));
                }
            }
        }
    }

    pub(super) fn rebuilds(&self, page: &mut MetricsPage) {
        let filled = |passed: u64, of: u64| if of == 0 { 1.0 } else { passed as f64 / of as f64 };
        let mut family = page.family(
            "holdfast_rebuild_done_ratio",
            MetricKind::Gauge,
            "Rebuild progress of the replica on this node, from 0 to 1.",
        );
        for fill in &self.shard.catch_ups {
            let done = filled(fill.progress.bytes, fill.progress.expected_bytes);
            family.add(&[("volume", &self.volume(fill.volume))], done);
        }
        let mut family = page.family(
            "holdfast_rebuild_copied_bytes",
            MetricKind::Gauge,
            "Bytes copied to the replica that is being rebuilt on this node.",
        );
        for fill in &self.shard.catch_ups {
            family.add(&[("volume", &self.volume(fill.volume))], fill.progress.bytes);
        }
    }
}
