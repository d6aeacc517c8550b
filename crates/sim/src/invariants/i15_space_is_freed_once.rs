//! I15: every data slot and page is freed exactly once, when no map names it.

use super::{Invariant::I15SpaceIsFreedOnce, Violation, ensure};
use holdfast_replica::{FsckReport, inspect::InspectError};
use holdfast_wal::{SEGMENT_BYTES_MIN, SEGMENTS_MIN};

/// Checks the result of the offline check, which walks every map of an undamaged disk.
pub fn check_reachability(
    what: &str,
    report: Result<FsckReport, InspectError>,
) -> Result<FsckReport, Violation> {
    let faults: Vec<String> = match report {
        Ok(report) if report.faults.is_empty() => return Ok(report),
        Ok(report) => report.faults.iter().take(5).map(ToString::to_string).collect(),
        Err(error) => vec![error.to_string()],
    };
    Err(Violation {
        invariant: I15SpaceIsFreedOnce,
        what: format!("{what}: {}", faults.join("; ")),
    })
}

/// Checks that a drained disk keeps no map that it could merge, and no data without a replica.
pub fn check_nothing_is_left(what: &str, report: &FsckReport) -> Result<(), Violation> {
    let FsckReport { data_slots, frozen_maps, mergeable_maps, .. } = *report;
    let removing = report.volumes.iter().filter(|volume| volume.removing).count();
    let is_empty_if_unused = !report.volumes.is_empty() || (data_slots, frozen_maps) == (0, 0);
    ensure(I15SpaceIsFreedOnce, is_empty_if_unused && (mergeable_maps, removing) == (0, 0), || {
        format!("{what}: {mergeable_maps} of {frozen_maps} frozen maps can be merged in {report}")
    })
}

/// Checks that a disk whose log is on a log disk still has the space for that log's return.
pub fn check_log_home(reserved_bytes: u64) -> Result<(), Violation> {
    let least_bytes = u64::from(SEGMENTS_MIN) * u64::from(SEGMENT_BYTES_MIN);
    ensure(I15SpaceIsFreedOnce, reserved_bytes >= least_bytes, || {
        format!("only {reserved_bytes} bytes are kept for a log that is on the log disk")
    })
}
