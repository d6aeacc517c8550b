//! The engines and rebuilds on this node.

use super::{Counter, Gauge, Histogram, MetricSources, MetricsPage};
use holdfast_cluster::name_in;
use holdfast_engine::runtime::{Latencies, MemberState, MemberStatus, StateName, VolumeStatus};
use holdfast_types::{BLOCK_BYTES, VolumeId};
use std::cmp::Reverse;

/// Whether the engine can complete both reads and writes.
pub(super) fn is_serving(volume: &VolumeStatus<VolumeId>) -> bool {
    volume.has_lease && volume.has_quorum && volume.state == StateName::Serving
}

impl MetricSources {
    /// Engines that were not asked to stop.
    fn engines(&self) -> impl Iterator<Item = &VolumeStatus<VolumeId>> {
        self.shard.volumes.iter().filter(|engine| engine.stopped.is_none())
    }

    /// Engines whose I/O and replica series are on the page.
    fn detailed_engines(&self) -> impl Iterator<Item = (String, &VolumeStatus<VolumeId>)> {
        let engines = self.engines().filter(|it| !self.idle.contains(&it.volume));
        engines.map(|it| (self.volume(it.volume), it))
    }

    pub(super) fn volume_io(&self, page: &mut MetricsPage) {
        let help = "Latency of client requests to a volume, by operation, since its engine started on this node.";
        let mut took = page.family("holdfast_volume_request_duration_seconds", Histogram, help);
        for (name, engine) in self.detailed_engines() {
            let Latencies { reads, writes, flushes } = &engine.latencies;
            for (operation, histogram) in [("read", reads), ("write", writes), ("flush", flushes)] {
                took.histogram(&[("volume", &name), ("operation", operation)], histogram);
            }
        }
        let counters = || self.detailed_engines().map(|(name, it)| (name, it.counters));
        let help = "Bytes that clients of a volume have read and written.";
        let mut bytes = page.family("holdfast_volume_bytes_total", Counter, help);
        for (name, it) in counters() {
            bytes.add(&[("volume", &name), ("operation", "read")], it.read_bytes);
            bytes.add(&[("volume", &name), ("operation", "write")], it.write_bytes);
        }
        let help = "Successful requests to a volume; discard includes write-zeroes.";
        let mut operations = page.family("holdfast_volume_operations_total", Counter, help);
        for (name, it) in counters() {
            operations.add(&[("volume", &name), ("operation", "read")], it.reads);
            operations.add(&[("volume", &name), ("operation", "write")], it.writes);
            operations.add(&[("volume", &name), ("operation", "flush")], it.flushes);
            operations.add(&[("volume", &name), ("operation", "discard")], it.discards);
        }
        let help = "Time for which requests to a volume have waited for its limits or its share of a disk.";
        let mut throttled = page.family("holdfast_volume_throttled_seconds_total", Counter, help);
        for (name, it) in counters() {
            throttled.add(&[("volume", &name), ("cause", "limit")], it.limited_ns as f64 / 1e9);
            throttled.add(&[("volume", &name), ("cause", "share")], it.yielded_ns as f64 / 1e9);
        }
    }

    /// The series that an idle engine has too, at least while they are not zero.
    pub(super) fn volume_states(&self, page: &mut MetricsPage) {
        let mut engines = page.table(self.engines(), |it| [("volume", self.volume(it.volume))]);
        // A count of errors stays visible, however long ago they happened.
        let shown = |id, count: u64| (count > 0 || !self.idle.contains(&id)).then_some(count);
        let help = "Failed requests to a volume.";
        engines.sparse("holdfast_volume_errors_total", Counter, help, |it| {
            shown(it.volume, it.counters.errors)
        });
        let help = "Copies of encrypted blocks that were replaced or replayed.";
        engines.sparse("holdfast_volume_forged_blocks_total", Counter, help, |it| {
            shown(it.volume, it.counters.forged_blocks)
        });
        let help = "Reads that were sent to a further replica because they were late.";
        engines.sparse("holdfast_volume_hedged_reads_total", Counter, help, |it| {
            shown(it.volume, it.counters.hedged_reads)
        });
        let help = "Reads that went to another replica because the nearest one was busy.";
        engines.sparse("holdfast_volume_overflowed_reads_total", Counter, help, |it| {
            shown(it.volume, it.counters.overflowed_reads)
        });
        let help = "In-flight requests to a volume.";
        engines.sparse("holdfast_volume_requests_in_flight", Gauge, help, |it| {
            shown(it.volume, it.in_flight as u64)
        });
        let help = "Connections to the engine of a volume.";
        engines.gauge("holdfast_volume_sessions", help, |it| it.sessions);
        let help = "Size of a volume.";
        engines.gauge("holdfast_volume_size_bytes", help, |it| it.blocks * BLOCK_BYTES as u64);
        let help = "1 if a volume is serving reads and writes, 0 if I/O is stalled.";
        engines.gauge("holdfast_volume_serving", help, |it| u8::from(is_serving(it)));
        let help =
            "Idle volumes on this node whose I/O and replica series are only in /metrics/full.";
        page.gauge("holdfast_idle_volumes_omitted", help).add(&[], self.idle.len());
    }

    pub(super) fn replicas(&self, page: &mut MetricsPage) {
        let rows = self.detailed_engines().flat_map(|(name, engine)| {
            one_per_node(engine).into_iter().map(move |it| (name.clone(), it))
        });
        let mut replicas = page.table(rows, |(name, it)| {
            [("volume", name.clone()), ("replica_node", name_in(&self.catalogue, it.node))]
        });
        let help = "1 if the replica on that node is receiving the live write stream, else 0.";
        replicas.gauge("holdfast_replica_streaming", help, |(_, it)| {
            u8::from(it.state == MemberState::Streaming)
        });
        let help = "Writes that the replica on that node has not acknowledged; absent while it \
                    receives no writes.";
        replicas.sparse("holdfast_replica_lag_records", Gauge, help, |(_, it)| it.lag);
        let help = "Bytes queued for the replica on that node.";
        replicas.gauge("holdfast_replica_queue_bytes", help, |(_, it)| it.queued_bytes);
    }

    pub(super) fn rebuilds(&self, page: &mut MetricsPage) {
        let mut rebuilds =
            page.table(&self.shard.catch_ups, |it| [("volume", self.volume(it.volume))]);
        let help = "Rebuild progress of the replica on this node, from 0 to 1.";
        rebuilds.gauge("holdfast_rebuild_done_ratio", help, |it| {
            match it.progress.expected_bytes {
                0 => 1.0,
                expected => it.progress.bytes as f64 / expected as f64,
            }
        });
        let help = "Bytes copied to the replica that is being rebuilt on this node.";
        rebuilds.gauge("holdfast_rebuild_copied_bytes", help, |it| it.progress.bytes);
    }
}

/// Picks one replica per node: while a replica moves between disks, the voter. Among stripes, it is
/// the one that is furthest behind, with the queues of all.
fn one_per_node(engine: &VolumeStatus<VolumeId>) -> Vec<MemberStatus> {
    let mut members = engine.members.clone();
    members.sort_by_key(|copy| {
        let is_good = engine.volume.is_striped() && copy.state == MemberState::Streaming;
        (copy.node, is_good, !copy.voter, Reverse(copy.lag))
    });
    members.dedup_by(|other, kept| {
        let is_same_node = other.node == kept.node;
        kept.queued_bytes += if is_same_node { other.queued_bytes } else { 0 };
        is_same_node
    });
    members
}
