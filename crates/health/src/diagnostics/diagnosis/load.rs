//! Rules for full logs, limits, competing work and the client's own behaviour.

use super::{
    Component, Draft, Report, StripeEvidence,
    latency::{CpuFractions, SATURATED, disk_timings},
    measurement,
    measurements::{self, mean_depth},
    tasks::has_paused,
};
use holdfast_api::types::{Cause, Severity};
use holdfast_cluster::peer::{MemberTrace, TaskKind};
use holdfast_engine::runtime::OPS_MAX;
use holdfast_types::{BLOCK_BYTES, advice, size};

/// Writes that wait for log space for this percentage of the time are limited by the log.
const LOG_WAIT_PERCENT_MIN: u8 = 50;
/// Other volumes crowd a volume out if they do this many times its work.
const NEIGHBOUR_FACTOR: u64 = 4;
/// A saturated shard that runs for a smaller share of the time is held up by other programs, not by
/// its volumes.
const OWN_WORK_MIN: f64 = 0.2;
/// A client that keeps fewer requests in flight leaves the volume's parallelism unused.
const SHALLOW_DEPTH: f64 = 2.0;
/// A map cache that misses this percentage of its lookups adds noticeably to its disk's reads.
const MISS_PERCENT_MIN: u64 = 20;
/// Fewer misses during a probe are too few to judge a map cache by.
const MISSES_MIN: u64 = 100;
/// A map cache that uses a smaller percentage of its limit is still warming up.
const WARM_PERCENT_MIN: u64 = 90;

/// Finds why the requests of a volume wait inside its engine.
pub(super) fn volume(report: &mut Report<'_>, volume: &StripeEvidence) {
    let (evidence, name) = (report.evidence, &volume.name);
    let (Some(engine), Some(trace)) = (volume.engine, evidence.trace(volume)) else { return };
    let waiting = trace.members.iter().filter(|it| it.log_wait_percent >= LOG_WAIT_PERCENT_MIN);
    let (short, full): (Vec<&MemberTrace>, Vec<&MemberTrace>) = waiting.partition(|member| {
        let node = evidence.nodes.get(&member.node);
        node.is_some_and(|it| it.short_of_memory.contains(&member.drive))
    });
    if let Some(worst) = short.iter().max_by_key(|member| member.log_wait_percent) {
        let nodes = evidence.names(short.iter().map(|member| member.node));
        let summary =
            format!("Writes to volume {name} wait because the write buffers are full on {nodes}.");
        let component = Component::Disk(worst.drive);
        let draft = Draft::new(Cause::Limit, Severity::Warning, component, summary)
            .fact("waiting for memory", format!("{} % of the time", worst.log_wait_percent))
            .facts(measurements::requests(evidence, volume))
            .remedy(
                "Clients write faster than the disks store their data. Give the nodes more memory \
                 for longer bursts. A sustained load needs faster or more disks.",
            );
        report.add_for(volume, draft);
    }
    if let Some(worst) = full.iter().max_by_key(|member| member.log_wait_percent) {
        let nodes = evidence.names(full.iter().map(|member| member.node));
        let summary =
            format!("Writes to volume {name} wait because the write-ahead log is full on {nodes}.");
        let waits = full.iter().map(|member| {
            let label = format!("waiting for the log of {}", evidence.disk_name(member.drive));
            measurement(label, format!("{} % of the time", member.log_wait_percent))
        });
        let component = Component::Disk(worst.drive);
        let draft = Draft::new(Cause::LogFull, Severity::Warning, component, summary)
            .facts(waits)
            .facts(measurements::requests(evidence, volume))
            .remedy(
                "Clients write faster than the disks apply their logs. A larger log absorbs longer \
                 bursts (`--wal-segments`, `--unapplied-mib`). A sustained load needs faster or \
                 more disks.",
            );
        report.add_for(volume, draft);
    }
    let component = Component::Node(engine);
    let limit = (OPS_MAX * volume.id.volume().stripes().len()) as u64;
    let is_stuck = trace.in_flight_min > 0
        && trace.io.requests() == 0
        && trace.io.errors == 0
        && trace.throttled.limit_us == 0;
    if is_stuck && !report.has_problems() {
        let summary = format!("Volume {name} has requests in flight, but none has completed.");
        let draft = Draft::new(Cause::NotServing, Severity::Warning, component, summary)
            .fact("requests in flight", trace.in_flight_min)
            .remedy("Run `holdfast explain` again. If this persists, read `holdfast events`.");
        report.add_for(volume, draft);
    } else if trace.in_flight_min >= limit && !is_stuck {
        let summary =
            format!("Volume {name} has reached its limit of {OPS_MAX} requests in flight.");
        let draft = Draft::new(Cause::Limit, Severity::Warning, component, summary)
            .fact("requests in flight or queued", trace.in_flight_min)
            .remedy("Lower the clients' queue depth. Further requests only add latency.");
        report.add_for(volume, draft);
    }
}

/// Finds nodes that refuse further clients.
pub(super) fn connections(report: &mut Report<'_>) {
    let evidence = report.evidence;
    for (&node, state) in &evidence.nodes {
        let probed = state.probe.as_ref().map(|it| &it.connection_limit);
        let reported = state.vitals.as_ref().map(|it| &it.connection_limit);
        let Some(Some((limit, remedy))) = probed.or(reported) else { continue };
        let serves = |it: &StripeEvidence| it.engine == Some(node) || it.relays.contains(&node);
        if evidence.subject_volume().is_none_or(serves) {
            let name = evidence.name(node);
            let summary =
                format!("Node {name} refuses new clients: it has reached its connection limit.");
            let draft = Draft::new(Cause::Limit, Severity::Warning, Component::Node(node), summary)
                .category("nodes that refuse clients")
                .fact("connections in use", format!("{limit} of {limit}"))
                .remedy(format!("On {name}, {remedy}."));
            report.add(draft);
        }
    }
}

/// Finds disks whose reads often miss a map cache that is smaller than their maps.
pub(super) fn map_caches(report: &mut Report<'_>) {
    let evidence = report.evidence;
    let percent = |part: u64, whole: u64| part.saturating_mul(100) / whole.max(1);
    for cache in evidence.nodes.values().flat_map(|node| &node.map_caches) {
        let component = Component::Disk(cache.drive);
        let missed = percent(cache.misses, cache.hits.saturating_add(cache.misses));
        let is_too_small = cache.map_bytes > cache.limit_bytes
            && percent(cache.used_bytes, cache.limit_bytes) >= WARM_PERCENT_MIN;
        let misses_often = cache.misses >= MISSES_MIN && missed >= MISS_PERCENT_MIN;
        if is_too_small && misses_often && evidence.concerns(component) {
            let (name, mib) = (evidence.disk_name(cache.drive), cache.map_bytes.div_ceil(1 << 20));
            let summary =
                format!("Reads from disk {name} wait because its map cache is too small.");
            let draft = Draft::new(Cause::Limit, Severity::Warning, component, summary)
                .category("disks with too small a map cache")
                .fact("lookups that miss the cache", format!("{missed} %"))
                .fact("map cache", size::show(cache.limit_bytes))
                .fact("block maps", size::show(cache.map_bytes))
                .remedy(format!(
                    "Restart the node with a higher `--map-cache-mib` (`node.mapCacheMiB` in the \
                     chart) if it has memory to spare. This disk's maps need {mib} MiB."
                ));
            report.add(draft);
        }
    }
}

/// Finds other volumes and their rebuilds that compete with `volume` for its nodes.
pub(super) fn competition(report: &mut Report<'_>, volume: &StripeEvidence) {
    let evidence = report.evidence;
    let Some(trace) = evidence.trace(volume).filter(|it| it.io.requests() > 0) else { return };
    let mut others = evidence.rebuilds.iter().filter(|it| it.stripe.volume() != volume.id.volume());
    if let Some(rebuild) = others.find(|it| volume.uses(Component::Node(it.node))) {
        let node = evidence.name(rebuild.node);
        let summary = format!("A replica of another volume is being rebuilt on {node}.");
        let remedy = match has_paused(evidence, rebuild.stripe.volume(), TaskKind::Rebuild) {
            true => "That rebuild makes no progress. `holdfast status` shows what to do about it.",
            false => "No action is needed. Latency may be higher until the rebuild ends.",
        };
        let draft =
            Draft::new(Cause::Rebuild, Severity::Info, Component::Node(rebuild.node), summary)
                .fact("rate", format!("{}/s", size::show(rebuild.progress.bytes_per_s)))
                .remedy(remedy);
        report.add(draft);
    }
    let timings = disk_timings(evidence);
    let window_us = volume.engine.and_then(|it| evidence.probe(it)).map_or(1, |it| it.window_us);
    let rate = |count: u64| count.saturating_mul(1_000_000) / window_us.max(1);
    let (own_iops, own_bytes) = (rate(trace.io.requests()), rate(trace.io.bytes()));
    for (node, probe) in evidence.probes().filter(|(node, _)| volume.uses(Component::Node(*node))) {
        let has_busy_cpu = CpuFractions::of(probe)
            .is_some_and(|it| it.demand() >= SATURATED && it.run >= OWN_WORK_MIN);
        let has_busy_disk = timings.iter().any(|(drive, timing, _)| {
            let is_own = volume.replicas.iter().any(|it| (it.node, it.drive) == (node, *drive));
            is_own && timing.is_queueing(probe)
        });
        // The volumes of other shards use neither the volume's thread nor its disk.
        let here = || {
            let others = evidence.neighbours.iter().filter(|it| it.volume != volume.id.volume());
            others.filter(|it| it.engine == node && probe.shard.is_none_or(|own| own == it.shard))
        };
        let iops = here().map(|it| it.iops).fold(0, u64::saturating_add);
        let throughput = here().map(|it| it.bytes_per_s).fold(0, u64::saturating_add);
        // Many small requests do not crowd out a volume that moves more data.
        let crowds = (iops / NEIGHBOUR_FACTOR > own_iops && throughput >= own_bytes)
            || throughput / NEIGHBOUR_FACTOR > own_bytes;
        let Some(busiest) = here().max_by_key(|it| it.bytes_per_s) else { continue };
        if !(crowds && (has_busy_cpu || has_busy_disk)) {
            continue;
        }
        let (name, other) = (evidence.name(node), &busiest.name);
        let summary = format!("Other volumes saturate node {name}, above all volume {other}.");
        let load =
            |iops: u64, throughput: u64| format!("{iops} IOPS, {}/s", size::show(throughput));
        let draft =
            Draft::new(Cause::NoisyNeighbour, Severity::Warning, Component::Node(node), summary)
                .fact(format!("volume {}", volume.name), load(own_iops, own_bytes))
                .fact(format!("volume {other}"), load(busiest.iops, busiest.bytes_per_s))
                .fact(format!("all other volumes on {name}"), load(iops, throughput))
                .facts(measurements::cpus(evidence))
                .remedy(format!(
                    "Move one of the engines with `{}`, separate the replicas with placement tags, \
                     or limit it with `{}`.",
                    advice::move_engine(other, &busiest.shown_id, &busiest.attachment),
                    advice::qos(other, &busiest.shown_id)
                ));
        report.add(draft);
    }
}

/// Describes how the client limits the volume, if nothing in the cluster does.
pub(super) fn client(report: &mut Report<'_>, volume: &StripeEvidence) {
    let evidence = report.evidence;
    let Some(trace) = evidence.trace(volume) else { return };
    let is_throttled = report.entries.iter().any(|it| it.condition.cause == Cause::Throttled);
    if report.has_problems() || is_throttled && trace.io.errors == 0 {
        return;
    }
    let io = trace.io;
    let depth = mean_depth(evidence, volume);
    // Below one request in flight, the volume is idle at times, whatever else is busy.
    let is_shallow = depth < if report.entries.is_empty() { SHALLOW_DEPTH } else { 0.8 };
    let write_bytes = io.write_bytes.checked_div(io.writes);
    let (severity, summary, remedy) = if io.errors > 0 {
        let errors = io.errors;
        (
            Severity::Warning,
            format!(
                "The client's requests fail ({errors} of them), although the cluster is healthy."
            ),
            "Check the client's log. A request fails if it writes to a read-only attachment, lies \
             beyond the end of the volume, or is not aligned to its sector size.",
        )
    } else if let Some(size) = write_bytes.filter(|size| *size < BLOCK_BYTES as u64) {
        (
            Severity::Info,
            format!("The client writes {size} bytes at a time, so each write needs a read first."),
            "Align writes to 4 KiB, and give the file system or database a block size of at least \
             4 KiB.",
        )
    } else if io.requests() > 0 && is_shallow {
        (
            Severity::Info,
            format!("The client limits the throughput: it keeps {depth:.1} requests in flight."),
            "For more throughput, raise the application's queue depth or parallelism, or send \
             larger requests. If the application sees a much higher latency than this, check the \
             client's machine and its network.",
        )
    } else {
        return;
    };
    let draft = Draft::new(Cause::Client, severity, Component::Cluster, summary);
    report.add(draft.facts(measurements::requests(evidence, volume)).remedy(remedy));
}
