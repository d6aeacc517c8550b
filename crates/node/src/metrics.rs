//! `/metrics`: this node in numbers. Everything is counted where it happens, without a lock, and read here by one message to the shard.
//!
//! Each node speaks of itself: of the engines, replicas and disks that are on it. So a scrape asks no other node, and what all say
//! together is the cluster.

mod text;

use crate::{
    context::NodeContext,
    storage::space::{self, SpaceReport},
};
use holdfast_engine::runtime::{
    DiskStatus, Latencies, MemberState, MemberStatus, ShardGone, ShardStatus, StateName,
    VolumeStatus,
};
use holdfast_meta::{Catalogue, MetaStatus};
use holdfast_types::{NodeId, VolumeId};
use std::sync::Arc;
use text::{MetricKind, MetricsPage};

/// What is told of one node.
struct MetricSources {
    me: NodeId,
    shard: ShardStatus,
    spaces: Vec<SpaceReport>,
    disks: crate::storage::disks::DiskInventory,
    meta: MetaStatus,
    catalogue: Arc<Catalogue>,
}

/// The page, as of now.
pub(crate) async fn page(member: &NodeContext) -> Result<String, ShardGone> {
    let sources = MetricSources {
        me: member.me.id,
        shard: member.shard.status().await?,
        spaces: space::of_disks(&member.shard, Some(Vec::new())).await?,
        disks: member.disks.clone(),
        meta: member.meta.status(),
        catalogue: member.catalogue(),
    };
    let mut page = MetricsPage::default();
    let about = [("version", env!("CARGO_PKG_VERSION")), ("node", &*member.me.name)];
    page.family(
        "holdfast_build_info",
        MetricKind::Gauge,
        "Build information of the running program.",
    )
    .add(&about, 1);
    sources.volumes(&mut page);
    sources.replicas(&mut page);
    sources.rebuilds(&mut page);
    sources.disks(&mut page);
    sources.leases(&mut page);
    sources.group(&mut page);
    let help = "Volumes that this node's control plane has examined, by the kind of work.";
    let mut work =
        page.family("holdfast_control_volumes_examined_total", MetricKind::Counter, help);
    member.work.totals().for_each(|(kind, volumes)| work.add(&[("work", kind)], volumes));
    Ok(page.0)
}

impl MetricSources {
    /// The name of a volume, or the id of one that was deleted, whose name may be in use again.
    fn volume(&self, id: VolumeId) -> String {
        self.catalogue
            .volume(id)
            .filter(|it| !it.retained)
            .map_or_else(|| id.to_string(), |volume| volume.name.to_string())
    }

    fn node(&self, id: NodeId) -> String {
        self.catalogue.node(id).map_or_else(|| id.to_string(), |node| node.name.clone())
    }

    /// Engines that were not asked to stop.
    fn engines(&self) -> impl Iterator<Item = (String, &VolumeStatus)> {
        let engines = self.shard.volumes.iter().filter(|volume| volume.stopped.is_none());
        engines.map(|volume| (self.volume(volume.volume), volume))
    }

    fn volumes(&self, page: &mut MetricsPage) {
        let mut took = page.family(
            "holdfast_volume_request_duration_seconds",
            MetricKind::Histogram,
            "Latency of client requests to a volume, by operation, since its engine started on this node.",
        );
        for (name, volume) in self.engines() {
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
        for (name, volume) in self.engines() {
            let counters = volume.counters;
            bytes.add(&[("volume", &name), ("operation", "read")], counters.read_bytes);
            bytes.add(&[("volume", &name), ("operation", "write")], counters.write_bytes);
        }
        let mut operations = page.family(
            "holdfast_volume_operations_total",
            MetricKind::Counter,
            "Successful requests to a volume; discard includes write-zeroes.",
        );
        for (name, volume) in self.engines() {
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
        let serves = |volume: &VolumeStatus| {
            let ready = volume.has_lease && volume.has_quorum;
            u64::from(ready && volume.state == StateName::Serving)
        };
        type Value<'a> = &'a dyn Fn(&VolumeStatus) -> u64;
        let each: [(&str, MetricKind, &str, Value<'_>); 6] = [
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
            (
                "holdfast_volume_sessions",
                MetricKind::Gauge,
                "Connections to the engine of a volume.",
                &|volume| volume.sessions as u64,
            ),
            ("holdfast_volume_size_bytes", MetricKind::Gauge, "Size of a volume.", &|volume| {
                volume.blocks * holdfast_types::BLOCK_BYTES as u64
            }),
            (
                "holdfast_volume_serving",
                MetricKind::Gauge,
                "1 if a volume is serving reads and writes, 0 if I/O is stalled.",
                &serves,
            ),
        ];
        for (metric, kind, help, value) in each {
            let mut family = page.family(metric, kind, help);
            self.engines()
                .for_each(|(name, volume)| family.add(&[("volume", &name)], value(volume)));
        }
    }

    fn replicas(&self, page: &mut MetricsPage) {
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
            for (volume, engine) in self.engines() {
                // One series per node: while a replica moves between disks, that of the voter.
                let mut members: Vec<_> = engine.members.iter().collect();
                members.sort_by_key(|copy| (copy.node, !copy.voter));
                members.dedup_by_key(|copy| copy.node);
                for copy in members {
                    let labels = [("volume", &*volume), ("replica_node", &*self.node(copy.node))];
                    value(copy).into_iter().for_each(|value| family.add(&labels, value));
                }
            }
        }
    }

    fn rebuilds(&self, page: &mut MetricsPage) {
        let filled = |passed: u64, of: u64| if of == 0 { 1.0 } else { passed as f64 / of as f64 };
        let mut family = page.family(
            "holdfast_rebuild_done_ratio",
            MetricKind::Gauge,
            "Rebuild progress of the replica on this node, from 0 to 1.",
        );
        for fill in &self.shard.catch_ups {
            let done = filled(fill.progress.passed, fill.progress.of);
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

    fn disks(&self, page: &mut MetricsPage) {
        type Value<'a> = &'a dyn Fn(&DiskStatus) -> f64;
        let space = |disk: &DiskStatus| self.spaces.iter().find(|space| space.disk == disk.disk);
        let size = |disk: &DiskStatus| {
            space(disk).map_or(0.0, |space| (space.used_bytes + space.free_bytes) as f64)
        };
        let each: [(&str, MetricKind, &str, Value<'_>); 8] = [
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
        ];
        for (metric, kind, help, value) in each {
            let mut family = page.family(metric, kind, help);
            for disk in &self.shard.disks {
                let labels = [("disk", &*disk.disk.to_string()), ("path", &*disk.label)];
                family.add(&labels, value(disk));
            }
        }
        let help =
            "1 if a disk is out of service, is missing or would not survive a restart, else 0.";
        let mut family = page.family("holdfast_disk_failed", MetricKind::Gauge, help);
        for disk in &self.shard.disks {
            let failed = disk.failure.is_some() || self.disks.fault(disk.disk).is_some();
            family
                .add(&[("disk", &disk.disk.to_string()), ("path", &disk.label)], u8::from(failed));
        }
        for disk in self.catalogue.disks().filter(|disk| disk.node == self.me) {
            if !self.shard.disks.iter().any(|open| open.disk == disk.id) {
                family.add(&[("disk", &disk.id.to_string()), ("path", &disk.path)], 1);
            }
        }
    }

    fn leases(&self, page: &mut MetricsPage) {
        let help = "Remaining time of the lease that another node has granted to the engines on this node.";
        let mut family = page.family("holdfast_lease_remaining_seconds", MetricKind::Gauge, help);
        for peer in &self.shard.peers {
            let left = peer.lease_ms as f64 / 1e3;
            family.add(&[("peer", &self.node(peer.node))], left);
        }
        let help = "1 if another node is reachable, else 0.";
        let mut family = page.family("holdfast_peer_up", MetricKind::Gauge, help);
        for peer in &self.shard.peers {
            family.add(&[("peer", &self.node(peer.node))], u8::from(peer.alive));
        }
    }

    fn group(&self, page: &mut MetricsPage) {
        let meta = &self.meta;
        let leads = meta.leader == Some(self.me);
        let each: [(&str, &str, u64); 5] = [
            (
                "holdfast_group_leader",
                "1 if this node leads the metadata group, else 0.",
                u64::from(leads),
            ),
            (
                "holdfast_group_has_leader",
                "1 if this node knows a leader of the metadata group, else 0.",
                u64::from(meta.leader.is_some()),
            ),
            ("holdfast_group_term", "Raft term of the metadata group.", meta.term),
            (
                "holdfast_group_applied_index",
                "Index of the last metadata log entry that this node has applied.",
                meta.last_applied,
            ),
            (
                "holdfast_group_failed",
                "1 if this node has stopped participating in the metadata group because its \
                 store has failed, else 0.",
                u64::from(meta.failed.is_some()),
            ),
        ];
        for (metric, help, value) in each {
            page.family(metric, MetricKind::Gauge, help).add(&[], value);
        }
        let help = "Nodes in the metadata group.";
        let mut members = page.family("holdfast_group_members", MetricKind::Gauge, help);
        members.add(&[("role", "voter")], meta.voters.len());
        members.add(&[("role", "learner")], meta.learners.len());
    }
}
