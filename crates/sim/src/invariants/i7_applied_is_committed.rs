//! I7: only committed records are applied, and replaying the log over any crash state gives the
//! same store.

use super::i2_log_matching::epoch_at;
use super::{Invariant::I7AppliedIsCommitted, Violation, ensure};
use crate::model::{ReferenceLog, VolumeModel};
use holdfast_replica::{SlotDigest, VolumeReport, VolumeSummary};
use holdfast_types::Lsn;

/// Checks that a replica has applied nothing beyond the commit LSN that it was sent.
pub fn check_applied(volume: &VolumeModel, applied: Lsn) -> Result<(), Violation> {
    ensure(I7AppliedIsCommitted, applied <= volume.acked, || {
        format!("{}: applied up to LSN {applied}, committed is {}", volume.id, volume.acked)
    })
}

/// Checks that fsck found no faults in a store that was replayed and drained.
pub fn check_store<F: std::fmt::Display>(faults: &[F]) -> Result<(), Violation> {
    ensure(I7AppliedIsCommitted, faults.is_empty(), || {
        let faults: Vec<_> = faults.iter().map(ToString::to_string).collect();
        format!("the store is not consistent: {}", faults.join("; "))
    })
}

/// Checks that a drained store has applied all committed records.
pub fn check_drained(
    volume: &VolumeModel,
    stored: Option<&VolumeSummary>,
) -> Result<(), Violation> {
    let applied = stored.map(|stored| stored.applied);
    ensure(I7AppliedIsCommitted, applied == Some(volume.acked), || {
        format!("{}: drained at LSN {applied:?}, committed is {}", volume.id, volume.acked)
    })
}

/// Checks that no two changes of one page were in flight at once. Their order, and thus the store's
/// state after a crash, would be undefined.
pub fn check_order(misuse: Option<&str>) -> Result<(), Violation> {
    ensure(I7AppliedIsCommitted, misuse.is_none(), || misuse.unwrap_or_default().to_owned())
}

/// Checks that a replica in a cluster has applied only records that an engine has committed.
pub fn check_report(
    node: usize,
    reference_log: &ReferenceLog,
    report: &VolumeReport,
) -> Result<(), Violation> {
    let committed = reference_log.committed();
    let applied = report.applied_lsn;
    let (what, last) =
        (epoch_at(&report.epochs, applied), reference_log.epoch_at(committed, applied));
    ensure(I7AppliedIsCommitted, Some(what) == last, || {
        format!(
            "{} on node {node}: applied up to LSN {applied} of epoch {what}, committed is {committed:?}",
            report.stripe
        )
    })?;
    ensure(I7AppliedIsCommitted, report.commit_lsn <= committed.lsn, || {
        let announced_commit = report.commit_lsn;
        format!(
            "{} on node {node}: its commit LSN {announced_commit} exceeds {committed:?}",
            report.stripe
        )
    })
}

/// Checks that a replica's content at the last LSN equals the committed state, including holes.
pub fn check_digest(
    what: &str,
    expected: &[SlotDigest],
    found: &[SlotDigest],
) -> Result<(), Violation> {
    let differ = expected.iter().zip(found).find(|(expected, found)| expected != found);
    ensure(I7AppliedIsCommitted, expected == found, || match differ {
        Some((expected, found)) => format!("{what}: {found:?} instead of {expected:?}"),
        None => format!("{what}: {} slots instead of {}", found.len(), expected.len()),
    })
}

/// Returns the violation for an in-sync replica that cannot report its digests.
#[must_use]
pub fn not_comparable(what: &str, error: &dyn std::fmt::Display) -> Violation {
    Violation { invariant: I7AppliedIsCommitted, what: format!("{what} cannot be read: {error}") }
}
