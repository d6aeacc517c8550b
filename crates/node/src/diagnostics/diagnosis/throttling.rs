//! Rules for volumes that wait for their limits or for their share of a disk.

use super::{Component, Draft, Report, VolumeEvidence, measurement, measurements};
use holdfast_api::types::{Cause, Severity, VolumeQos};
use holdfast_types::size;

/// Throttling for less than this percentage of the time does not explain a volume's performance.
const THROTTLED_PERCENT_MIN: u64 = 25;

pub(super) fn volume(report: &mut Report<'_>, volume: &VolumeEvidence) {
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
        (
            format!("Volume {name} is throttled by its limits."),
            format!("To allow more, raise the limits with `holdfast volume qos {name}`."),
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
                "To give it a larger share, raise its weight with `holdfast volume qos {name} \
                 --weight N`, or separate the volumes with placement tags."
            ),
        )
    };
    let VolumeQos { max_iops, max_bytes_per_s, weight, .. } = volume.qos;
    let draft = Draft::new(Cause::Throttled, Severity::Info, Component::Cluster, summary)
        .fact("requests waiting", format!("{} % of the time", limit.max(disk_share)))
        .facts(max_iops.map(|it| measurement("IOPS limit", it)))
        .facts(
            max_bytes_per_s
                .map(|it| measurement("bandwidth limit", format!("{}/s", size::show(it)))),
        )
        .facts(weight.map(|it| measurement("weight", it)))
        .facts(measurements::requests(evidence, volume))
        .remedy(remedy);
    report.add_for(volume, draft);
}
