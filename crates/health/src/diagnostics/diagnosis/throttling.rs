//! Rules for volumes that wait for their limits, their share of a disk or the disks of one zone.

use super::{Component, Draft, Report, StripeEvidence, latency::DiskTiming, measurements};
use holdfast_api::types::{Cause, ReplicaState, Severity, VolumeQos};
use holdfast_engine::core::{LIGHT_READ_DEPTH, OVERFLOW_GAIN_MS};
use holdfast_types::{advice, size};

/// Throttling for less than this percentage of the time does not explain a volume's performance.
const THROTTLED_PERCENT_MIN: u64 = 25;

pub(super) fn volume(report: &mut Report<'_>, volume: &StripeEvidence) {
    let (evidence, name) = (report.evidence, &volume.name);
    let probe = volume.engine.and_then(|node| evidence.probe(node));
    let (Some(probe), Some(trace)) = (probe, evidence.trace(volume)) else { return };
    let percent = |us: u64| (us.saturating_mul(100) / probe.window_us.max(1)).min(100);
    let (limit, disk_share) =
        (percent(trace.throttled.limit_us), percent(trace.throttled.share_us));
    if limit + disk_share < THROTTLED_PERCENT_MIN {
        return;
    }
    let (summary, remedy) = if limit >= disk_share {
        let qos = advice::qos(name, &volume.shown_id);
        (
            format!("Volume {name} is throttled by its limits."),
            format!("To allow more, raise the limits with `{qos}`."),
        )
    } else if volume.replicas.iter().any(|replica| replica.is_rebuilding()) {
        (
            format!("Volume {name} is throttled while one of its replicas catches up."),
            "Wait for the replica. Any limit on writes ends when it is in sync, or proves too slow."
                .to_owned(),
        )
    } else {
        (
            format!("Volume {name} is held to its fair share of a disk that other volumes use."),
            format!(
                "To give it a larger share, raise its weight with `{set_weight}`, or separate \
                 the volumes with placement tags.",
                set_weight = advice::set_weight(&name, &volume.shown_id)
            ),
        )
    };
    let VolumeQos { max_iops, max_bytes_per_s, weight, .. } = volume.qos;
    let draft = Draft::new(Cause::Throttled, Severity::Info, Component::Cluster, summary)
        .fact("requests waiting", format!("{} % of the time", limit.max(disk_share)))
        .optional_fact("IOPS limit", max_iops)
        .optional_fact("bandwidth limit", max_bytes_per_s.map(|it| format!("{}/s", size::show(it))))
        .optional_fact("weight", weight)
        .facts(measurements::requests(evidence, volume))
        .remedy(remedy);
    report.add_for(volume, draft);
}

/// Notes reads that queue at the disks of their zone, and would overflow if they could leave it.
pub(super) fn zones(report: &mut Report<'_>, volume: &StripeEvidence) {
    let (evidence, name) = (report.evidence, &volume.name);
    let (Some(engine), Some(trace)) = (volume.engine, evidence.trace(volume)) else { return };
    let Some(window_us) = evidence.probe(engine).map(|it| it.window_us) else { return };
    let zone = |node| evidence.nodes.get(&node).map(|it| it.zone.as_str());
    let (mut near_us, mut far_us) = (Vec::new(), Vec::new());
    for replica in volume.replicas.iter().filter(|it| it.state == ReplicaState::Streaming) {
        let Some(probe) = evidence.probe(replica.node) else { continue };
        let work = probe.disks.iter().find(|(drive, _)| *drive == replica.drive);
        let timing = work.and_then(|(_, slices)| DiskTiming::of(slices, probe.window_us));
        let side = if zone(replica.node) == zone(engine) { &mut near_us } else { &mut far_us };
        side.push(timing.map_or(0, |it| it.latency_us));
    }
    let Some((near_us, far_us)) = near_us.into_iter().min().zip(far_us.into_iter().min()) else {
        return;
    };
    let is_deep = trace.io.read_us > LIGHT_READ_DEPTH * window_us;
    let would_gain = near_us > 2 * far_us + OVERFLOW_GAIN_MS * 1000;
    let throttled_us = trace.throttled.limit_us + trace.throttled.share_us;
    let is_throttled = throttled_us * 100 >= THROTTLED_PERCENT_MIN * window_us;
    if is_deep && would_gain && !is_throttled && !volume.qos.cross_zone_reads {
        let summary = format!(
            "Reads of volume {name} queue in one zone, while its other replicas could serve them."
        );
        let draft = Draft::new(Cause::Throttled, Severity::Info, Component::Cluster, summary)
            .fact("disk latency in its zone", measurements::time(near_us))
            .facts(measurements::requests(evidence, volume))
            .remedy(format!(
                "To read from all replicas, run `{}`. Clouds charge for the traffic between \
                 zones.",
                advice::read_across_zones(name, &volume.shown_id)
            ));
        report.add_for(volume, draft);
    }
}
