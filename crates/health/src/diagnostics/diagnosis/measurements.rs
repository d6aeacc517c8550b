//! Formats the figures that findings cite and that every explanation lists.

use super::{
    Conditions, Evidence, Focus, StripeEvidence,
    latency::{CpuFractions, disk_timings},
    measurement,
};
use holdfast_api::types::Measurement;
use holdfast_types::size;
use std::cmp::Reverse;

/// The most nodes, disks or links that one list shows. It keeps the worst ones.
const LISTED_MAX: usize = 8;

/// A duration, with two or three significant digits.
pub(super) fn time(us: u64) -> String {
    match us {
        0..1000 => format!("{us} µs"),
        1000..10_000 => format!("{:.1} ms", us as f64 / 1e3),
        10_000..1_000_000 => format!("{} ms", us / 1000),
        1_000_000..120_000_000 => format!("{:.1} s", us as f64 / 1e6),
        _ => format!("{} min", us / 60_000_000),
    }
}

/// Everything that was measured about the subject.
pub(super) fn all(evidence: &Evidence, conditions: &Conditions) -> Vec<Measurement> {
    let mut all = Vec::new();
    if let Focus::Cluster(total) = evidence.focus {
        let it = conditions.counts(total);
        let counts = format!(
            "{} healthy, {} rebuilding, {} degraded, {} in danger",
            it.healthy, it.rebuilding, it.degraded, it.in_danger
        );
        all.push(measurement("volumes", counts));
    }
    if let Some(volume) = evidence.subject_volume() {
        all.push(measurement("health", conditions.state(volume.id.volume()).as_str()));
        all.extend(volume.engine.map(|node| measurement("engine", evidence.name(node))));
        all.extend(evidence.trace(volume).map(|it| measurement("client connections", it.sessions)));
        all.extend(requests(evidence, volume));
        all.extend(acknowledgements(evidence, volume));
    }
    all.extend([cpus(evidence), disks(evidence), round_trips(evidence)].concat());
    all.extend(evidence.concerned_nodes().filter_map(|(_, node)| {
        Some(measurement(format!("{} was not measured", node.name), node.not_probed.as_ref()?))
    }));
    all
}

/// The mean number of reads and writes in flight, by Little's law.
pub(super) fn mean_depth(evidence: &Evidence, volume: &StripeEvidence) -> f64 {
    let window_us = volume.engine.and_then(|node| evidence.probe(node)).map(|it| it.window_us);
    let busy_us = evidence.trace(volume).map(|it| it.io.read_us.saturating_add(it.io.write_us));
    busy_us.unwrap_or(0) as f64 / window_us.unwrap_or(0).max(1) as f64
}

/// The rates and latencies of a volume's requests, as its engine sees them.
pub(super) fn requests(evidence: &Evidence, volume: &StripeEvidence) -> Vec<Measurement> {
    let probe = volume.engine.and_then(|node| evidence.probe(node));
    let (Some(probe), Some(trace)) = (probe, evidence.trace(volume)) else { return Vec::new() };
    let rate = |count: u64| count.saturating_mul(1_000_000).div_ceil(probe.window_us.max(1));
    let io = trace.io;
    let kinds = [
        ("reads", io.reads, io.read_bytes, io.read_us),
        ("writes", io.writes, io.write_bytes, io.write_us),
    ];
    let kinds = kinds.into_iter().filter_map(|(label, count, size, total_us)| {
        let latency = time(total_us.checked_div(count)?);
        let (iops, bytes) = (rate(count), size::show(rate(size)));
        Some(measurement(label, format!("{iops} IOPS, {bytes}/s, {latency} each")))
    });
    let depth = mean_depth(evidence, volume).max(trace.in_flight_min as f64);
    kinds.chain([measurement("requests in flight", format!("{depth:.1}"))]).collect()
}

pub(super) fn acknowledgements(evidence: &Evidence, volume: &StripeEvidence) -> Vec<Measurement> {
    let members = evidence.trace(volume).into_iter().flat_map(|trace| &trace.members);
    worst(members.filter_map(|member| {
        let label = format!("acknowledgement from {}", evidence.name(member.node));
        member.ack_us.map(|us| (us, measurement(label, format!("about {}", time(us)))))
    }))
}

pub(super) fn cpus(evidence: &Evidence) -> Vec<Measurement> {
    worst(evidence.probes().filter_map(|(node, probe)| {
        let fractions = CpuFractions::of(probe)?;
        let (run, wait) = (fractions.run * 100.0, fractions.wait * 100.0);
        let value = format!("{run:.0} % running, {wait:.0} % waiting for a core");
        let shard = probe.shard.map(|shard| format!(", shard {shard}")).unwrap_or_default();
        let label = format!("CPU of {}{shard}", evidence.name(node));
        Some(((run + wait) as u64, measurement(label, value)))
    }))
}

pub(super) fn disks(evidence: &Evidence) -> Vec<Measurement> {
    worst(disk_timings(evidence).into_iter().map(|(drive, timing, _)| {
        let value =
            format!("{} operations/s, {} each", timing.operations_per_s, time(timing.latency_us));
        (timing.latency_us, measurement(format!("disk {}", evidence.disk_name(drive)), value))
    }))
}

pub(super) fn round_trips(evidence: &Evidence) -> Vec<Measurement> {
    worst(evidence.probes().flat_map(|(from, probe)| {
        probe.round_trips.iter().map(move |(to, us)| {
            let label =
                format!("round trip from {} to {}", evidence.name(from), evidence.name(*to));
            (*us, measurement(label, time(*us)))
        })
    }))
}

/// Keeps the measurements with the highest figures, and sorts them by label.
fn worst(all: impl Iterator<Item = (u64, Measurement)>) -> Vec<Measurement> {
    let mut all: Vec<_> = all.collect();
    all.sort_by_key(|(figure, _)| Reverse(*figure));
    let mut kept: Vec<_> = all.into_iter().take(LISTED_MAX).map(|(_, it)| it).collect();
    kept.sort_by(|a, b| a.label.cmp(&b.label));
    kept
}
