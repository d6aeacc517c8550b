//! Names a disk that has been far slower than the others for some seconds. It needs no probe.

use super::{Component, Draft, Report, measurements::time};
use holdfast_api::types::{Cause, Severity};
use holdfast_cluster::peer::DiskPace;
use holdfast_types::{DriveId, advice};

/// A slow disk takes this many times as long as the disks that it is compared with.
const PEER_FACTOR: u64 = 10;
/// If no other disk is in use, as under reads alone, the comparison is with earlier work. That may
/// have been of another kind, so the factor is higher.
const USUAL_FACTOR: u64 = 30;
/// Below this latency, slow disks on several nodes are taken for a load that they share.
const VERY_SLOW_US: u64 = 100_000;

pub(super) fn disks(report: &mut Report<'_>) {
    let evidence = report.evidence;
    let vitals = evidence.nodes.values().filter_map(|node| node.vitals.as_ref());
    let all: Vec<(DriveId, DiskPace)> = vitals.flat_map(|it| &it.disk_paces).copied().collect();
    for &(id, pace) in all.iter().filter(|(_, pace)| pace.stays_slow) {
        let (Some(disk), Some(recent_us)) = (evidence.disks.get(&id), pace.recent_us) else {
            continue;
        };
        let component = Component::Disk(id);
        let is_explained = report.is_starved(disk.node)
            || report.blames(component, &[Cause::DiskFailed, Cause::SlowDisk]);
        let peers = || all.iter().filter(|(peer, _)| *peer != id).map(|(_, pace)| pace);
        let usual_us = pace.usual_us.or_else(|| peers().filter_map(|it| it.usual_us).max());
        // The disks of one node may share a device, so they count only if no other is in use.
        let is_remote =
            |peer: DriveId| evidence.disks.get(&peer).is_none_or(|it| it.node != disk.node);
        let remote = || all.iter().filter(|it| is_remote(it.0)).map(|it| it.1);
        let sound_us = remote().filter(|it| !it.stays_slow).filter_map(|it| it.recent_us).max();
        let reference_us = sound_us
            .filter(|_| recent_us >= VERY_SLOW_US)
            .or_else(|| remote().filter_map(|it| it.recent_us).max())
            .or_else(|| peers().filter_map(|it| it.recent_us).max());
        let (label, normal_us, factor) = match (reference_us, usual_us) {
            (Some(peers_us), _) => ("latency of other disks", peers_us, PEER_FACTOR),
            (None, Some(usual_us)) => ("usual latency", usual_us, USUAL_FACTOR),
            (None, None) => continue,
        };
        if is_explained || !evidence.concerns(component) || recent_us / factor < normal_us {
            continue;
        }
        let name = evidence.disk_name(id);
        let summary = format!("Disk {name} is slow: an operation takes many times too long.");
        let draft = Draft::new(Cause::SlowDisk, Severity::Warning, component, summary)
            .fact("latency", time(recent_us))
            .fact(label, time(normal_us));
        report.add(draft.remedy(remedy(&evidence.name(disk.node), id)));
    }
}

pub(super) fn remedy(node: &str, drive: DriveId) -> String {
    format!(
        "Check the device on {node} with `iostat -x`, `smartctl` and the kernel log, and look for \
         other programs that use it. To move its replicas away, run `{drain_disk}`.",
        drain_disk = advice::drain_disk(&drive)
    )
}
