//! Turns the nodes' load samples into rates.

use super::health_summary::ClusterHealth;
use crate::{context::HealthContext, diagnostics::forecast::full_in_s, view::rebuild_progress};
use holdfast_api::types::{
    Activity, ActivityFilter, ActivitySort, DiskActivity, IoRates, NodeActivity, RebuildActivity,
    ShardActivity, VolumeActivity,
};
use holdfast_cluster::{
    Cluster, name_of,
    peer::{DiskSample, LoadSample, QueryError, VolumeSample},
};
use holdfast_local::clock;
use holdfast_meta::{Catalogue, Drive, Node};
use holdfast_types::{NodeId, VolumeId};
use std::collections::{BTreeMap, BTreeSet};

/// The number of volumes that are listed by default, and at most.
const LISTED_DEFAULT: usize = 50;
pub(super) const LISTED_MAX: usize = 500;

/// One load sample of every node.
pub(super) struct ClusterLoad {
    at_ms: u64,
    nodes: BTreeMap<NodeId, Result<LoadSample, QueryError>>,
    /// The volumes that are not idle.
    active: BTreeMap<VolumeId, RateSum>,
}

/// Sums of per-second figures, from which mean latencies can be computed.
#[derive(Clone, Copy, Default)]
struct RateSum {
    reads: f64,
    read_bytes: f64,
    read_us: f64,
    writes: f64,
    write_bytes: f64,
    write_us: f64,
    errors: f64,
    in_flight: u64,
}

impl RateSum {
    fn add(&mut self, volume: &VolumeSample, interval_us: u64) {
        let rate = |count| per_second(count, interval_us);
        self.reads += rate(volume.io.reads);
        self.read_bytes += rate(volume.io.read_bytes);
        self.read_us += rate(volume.io.read_us);
        self.writes += rate(volume.io.writes);
        self.write_bytes += rate(volume.io.write_bytes);
        self.write_us += rate(volume.io.write_us);
        self.errors += rate(volume.io.errors);
        self.in_flight = self.in_flight.saturating_add(volume.in_flight);
    }

    fn of<'a>(samples: impl IntoIterator<Item = &'a LoadSample>) -> Self {
        let mut sum = Self::default();
        for sample in samples {
            sample.volumes.iter().for_each(|volume| sum.add(volume, sample.interval_us));
        }
        sum
    }

    fn rates(&self) -> IoRates {
        let mean = |us: f64, requests: f64| (requests > 0.0).then(|| (us / requests) as u64);
        IoRates {
            read_iops: tenths(self.reads),
            write_iops: tenths(self.writes),
            read_bytes_per_s: self.read_bytes as u64,
            write_bytes_per_s: self.write_bytes as u64,
            read_latency_us: mean(self.read_us, self.reads),
            write_latency_us: mean(self.write_us, self.writes),
            errors_per_s: tenths(self.errors),
            in_flight: self.in_flight,
        }
    }
}

fn per_second(count: u64, interval_us: u64) -> f64 {
    count as f64 * 1e6 / interval_us.max(1) as f64
}

fn tenths(value: f64) -> f64 {
    (value * 10.0).round() / 10.0
}

impl ClusterLoad {
    pub(super) async fn collect(cluster: &Cluster) -> Self {
        let nodes = super::loads(cluster, cluster.node_ids()).await;
        let mut active = BTreeMap::<VolumeId, RateSum>::new();
        for sample in nodes.values().flatten() {
            for volume in &sample.volumes {
                active.entry(volume.stripe.volume()).or_default().add(volume, sample.interval_us);
            }
        }
        Self { at_ms: clock::now().as_millis() as u64, nodes, active }
    }

    /// The volumes that are not idle, the highest first.
    pub(super) fn ranked(&self, sort: ActivitySort) -> Vec<VolumeId> {
        let figure = |rates: IoRates| match sort {
            ActivitySort::Iops => rates.iops(),
            ActivitySort::Throughput => rates.bytes_per_s() as f64,
            // A volume whose requests do not complete is the slowest of all.
            ActivitySort::Latency if rates.iops() == 0.0 && rates.in_flight > 0 => f64::MAX,
            ActivitySort::Latency => rates.latency_us().unwrap_or(0) as f64,
            ActivitySort::InFlight => rates.in_flight as f64,
        };
        let mut all: Vec<_> =
            self.active.iter().map(|(id, it)| (figure(it.rates()), *id)).collect();
        all.sort_by(|a, b| b.0.total_cmp(&a.0));
        all.into_iter().map(|(_, id)| id).collect()
    }

    pub(super) fn activity(
        &self,
        context: &HealthContext,
        health: &ClusterHealth,
        only: Option<VolumeId>,
        filter: &ActivityFilter,
    ) -> Activity {
        let catalogue = context.cluster.catalogue();
        let mut candidates = Vec::from_iter(only);
        if only.is_none() {
            candidates = self.ranked(filter.sort.unwrap_or_default());
            candidates.extend(health.worst.iter().chain(&health.first_by_name));
        }
        let mut listed = BTreeSet::new();
        let volumes = candidates.into_iter().filter(|id| listed.insert(*id));
        let volumes = volumes.filter_map(|id| self.volume(context, &catalogue, health, id));
        let count = filter.top.map_or(LISTED_DEFAULT, |top| top as usize).min(LISTED_MAX);
        let mut nodes: Vec<_> =
            catalogue.active_nodes().map(|node| self.node(&catalogue, node)).collect();
        nodes.sort_by(|a, b| a.name.cmp(&b.name));
        let mut disks: Vec<_> = catalogue.drives().map(|drive| self.disk(context, drive)).collect();
        disks.sort_by(|a, b| (&a.node, &a.path).cmp(&(&b.node, &b.path)));
        let counts = health.summary.volumes;
        Activity {
            at_ms: self.at_ms,
            node: context.cluster.me.name.clone(),
            total: RateSum::of(self.nodes.values().flatten()).rates(),
            volume_count: counts.healthy + counts.rebuilding + counts.degraded + counts.in_danger,
            active_volume_count: self.active.len() as u64,
            volumes: volumes.take(count).collect(),
            nodes,
            disks,
        }
    }

    fn sample(&self, node: NodeId) -> Option<&LoadSample> {
        self.nodes.get(&node)?.as_ref().ok()
    }

    fn volume(
        &self,
        context: &HealthContext,
        catalogue: &Catalogue,
        health: &ClusterHealth,
        id: VolumeId,
    ) -> Option<VolumeActivity> {
        let volume = catalogue.volume(id)?;
        let nodes: BTreeSet<NodeId> = volume.copies().map(|replica| replica.node).collect();
        let rebuilds = nodes.into_iter().filter_map(|node| {
            let stripes = self.sample(node)?.rebuilds.iter().filter(|it| it.stripe.volume() == id);
            let rebuild = stripes.clone().next()?;
            Some(RebuildActivity {
                node: name_of(&context.cluster, node),
                source: rebuild.source.map(|source| name_of(&context.cluster, source)),
                progress: rebuild_progress::sum(stripes.map(|it| it.progress))?,
            })
        });
        Some(VolumeActivity {
            name: volume.shown_name(),
            size_bytes: volume.size_bytes,
            node: volume.attached.map(|attached| name_of(&context.cluster, attached.node)),
            health: health.conditions.state(id),
            io: self.active.get(&id).map(RateSum::rates).unwrap_or_default(),
            rebuilds: rebuilds.collect(),
        })
    }

    fn node(&self, catalogue: &Catalogue, node: &Node) -> NodeActivity {
        let sample = self.sample(node.id);
        let error = self.nodes.get(&node.id).and_then(|answer| answer.as_ref().err());
        let (shards, interval_us) = sample.map_or((&[][..], 0), |it| (&it.shards, it.interval_us));
        let cpu = shards.iter().filter_map(|shard| shard.cpu).max_by_key(|cpu| cpu.demand_us());
        let percent = |us| tenths((per_second(us, interval_us) / 1e4).min(100.0));
        let shards = shards.iter().map(|shard| ShardActivity {
            cpu_percent: shard.cpu.map(|cpu| percent(cpu.run_us)),
            cpu_wait_percent: shard.cpu.map(|cpu| percent(cpu.wait_us)),
            engines: shard.engines,
            disks: shard.disks,
        });
        let disks = catalogue.drives().filter(|drive| drive.node == node.id);
        NodeActivity {
            name: node.name.clone(),
            zone: node.zone.clone(),
            online: error.is_none_or(|error| matches!(error, QueryError::Unsupported(_))),
            error: error.map(ToString::to_string),
            cpu_percent: cpu.map(|cpu| percent(cpu.run_us)),
            cpu_wait_percent: cpu.map(|cpu| percent(cpu.wait_us)),
            shards: shards.collect(),
            engines: catalogue.engine_count(node.id) as u64,
            replicas: disks.map(|drive| catalogue.drive_replicas(drive.id) as u64).sum(),
            io: RateSum::of(sample).rates(),
        }
    }

    fn disk(&self, context: &HealthContext, drive: &Drive) -> DiskActivity {
        let known = DiskActivity {
            id: drive.id.to_string(),
            node: name_of(&context.cluster, drive.node),
            path: drive.path.clone(),
            ..DiskActivity::default()
        };
        let Some(sample) = self.sample(drive.node) else { return known };
        let Some(live) = sample.disks.iter().find(|live| live.drive == drive.id) else {
            let failure = Some("its node has not opened the disk".to_owned());
            return DiskActivity { failure, ..known };
        };
        let DiskSample { work, space, trend, .. } = *live;
        DiskActivity {
            shard: Some(live.shard),
            failure: live.failure.clone(),
            operations_per_s: Some(tenths(per_second(work.operations, sample.interval_us))),
            latency_us: work.took_us.checked_div(work.operations),
            in_flight: Some(live.in_flight),
            used_bytes: space.map(|(used, _)| used),
            size_bytes: space.map(|(used, available)| used.saturating_add(available)),
            log_percent: Some(live.log_percent),
            growth_bytes_per_day: trend.map(|trend| trend.bytes_per_day),
            growth_window_s: trend.map(|trend| trend.window_s),
            full_in_s: trend.zip(space).and_then(|(trend, (_, free))| full_in_s(trend, free)),
            ..known
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_cluster::peer::IoSample;

    #[test]
    fn latencies_are_weighted_by_rate_across_different_intervals() {
        let node = |interval_us, writes, each_us: u64| {
            let io = IoSample { writes, write_us: writes * each_us, ..IoSample::default() };
            let volume = VolumeSample { io, in_flight: 2, ..VolumeSample::default() };
            LoadSample { interval_us, volumes: vec![volume], ..LoadSample::default() }
        };
        let rates = RateSum::of(&[node(500_000, 150, 1000), node(2_000_000, 200, 5000)]).rates();
        assert_eq!((rates.write_iops, rates.write_latency_us), (400.0, Some(2000)));
        assert_eq!((rates.read_latency_us, rates.in_flight), (None, 4));
    }
}
