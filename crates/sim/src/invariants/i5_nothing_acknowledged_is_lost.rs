//! I5: nothing acknowledged is lost by power loss.

use super::{Invariant::I5NothingAcknowledgedIsLost, Violation, ensure};
use crate::model::{Existence, Model, VolumeModel};
use holdfast_replica::VolumeReport;
use holdfast_types::Lsn;

/// Returns the violation for an undamaged disk that fails to open.
pub fn check_opens(error: &dyn std::fmt::Display) -> Violation {
    Violation {
        invariant: I5NothingAcknowledgedIsLost,
        what: format!("an undamaged disk does not open: {error}"),
    }
}

/// Checks that a disk is either unformatted, or formatted and empty. It must be formatted if the
/// format reported success.
pub fn check_formatted(holds: bool, what: impl FnOnce() -> String) -> Result<(), Violation> {
    ensure(I5NothingAcknowledgedIsLost, holds, what)
}

/// Checks that every volume whose creation was acknowledged exists as it was created, and that no
/// volume whose deletion was acknowledged does.
pub fn check_volumes(model: &Model, found: &[VolumeReport]) -> Result<(), Violation> {
    for volume in model.volumes.values() {
        let report = found.iter().find(|report| report.stripe == volume.id);
        let Some(report) = report else {
            ensure(I5NothingAcknowledgedIsLost, volume.existence != Existence::Here, || {
                format!("volume {} is gone", volume.id)
            })?;
            continue;
        };
        ensure(
            I5NothingAcknowledgedIsLost,
            (report.replica, report.history) == (volume.replica, volume.history),
            || format!("volume {} came back as {report:?}", volume.id),
        )?;
        ensure(
            I5NothingAcknowledgedIsLost,
            report.blocks == volume.blocks_at(report.last_lsn),
            || {
                let expected = volume.blocks_at(report.last_lsn);
                format!("volume {} has {} blocks, not {expected}", volume.id, report.blocks)
            },
        )?;
    }
    for report in found {
        ensure(I5NothingAcknowledgedIsLost, model.volumes.contains_key(&report.stripe), || {
            format!("deleted volume {} is back", report.stripe)
        })?;
    }
    Ok(())
}

/// Checks that recovery reports a log as suspect only if damage was injected.
pub fn check_trusted(damaged: bool, suspect: bool, end: &str) -> Result<(), Violation> {
    ensure(I5NothingAcknowledgedIsLost, damaged || !suspect, || {
        format!("an undamaged log is suspect: {end}")
    })
}

/// Reports the loss of a replica whose creation was confirmed, unless its disk was damaged.
pub fn check_replica(damaged: bool, node: usize) -> Result<(), Violation> {
    ensure(I5NothingAcknowledgedIsLost, damaged, || {
        format!("a replica that was created on node {node} is gone")
    })
}

/// Checks that a read fails only on a faulty disk. Otherwise the store has lost the data.
pub fn check_read_error(
    volume: &VolumeModel,
    faulty: bool,
    error: &dyn std::fmt::Display,
) -> Result<(), Violation> {
    ensure(I5NothingAcknowledgedIsLost, faulty, || {
        format!("{}: a read of undamaged data fails: {error}", volume.id)
    })
}

/// Checks that a volume's log reaches the last acknowledged LSN.
pub fn check_acked(volume: &VolumeModel, last: Lsn) -> Result<(), Violation> {
    ensure(I5NothingAcknowledgedIsLost, last >= volume.acked, || {
        format!("{}: the log ends at LSN {last}, {} was acknowledged", volume.id, volume.acked)
    })
}
