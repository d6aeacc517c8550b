//! I2: two replicas whose logs share (epoch, LSN) share everything before it. A record's epoch and
//! LSN determine all its predecessors, so the check compares each log with the reference history of
//! its last record.

use super::{Anomaly, Invariant::I2LogMatching, Violation, ensure};
use crate::model::{RecordId, ReferenceLog};
use holdfast_replica::VolumeReport;
use holdfast_types::{Epoch, EpochSpan, Lsn, StripeId};

/// Reports a record that was resent with different content or a different predecessor.
pub fn check_sent(stripe: StripeId, sent: Result<(), Anomaly>) -> Result<(), Violation> {
    sent.map_err(|what| Violation { invariant: I2LogMatching, what: format!("{stripe}: {what}") })
}

/// The epoch of record `lsn` by an epoch history; zero before the first.
#[must_use]
pub fn epoch_at(spans: &[EpochSpan], lsn: Lsn) -> Epoch {
    spans.iter().rev().find(|span| span.first <= lsn).map_or(Epoch::ZERO, |span| span.epoch)
}

/// Checks a replica's epoch history against the one that its last record implies.
pub fn check_log(
    node: usize,
    reference_log: &ReferenceLog,
    report: &VolumeReport,
) -> Result<(), Violation> {
    let end = RecordId { lsn: report.last_lsn, epoch: epoch_at(&report.epochs, report.last_lsn) };
    let describe = || format!("{} on node {node}", report.stripe);
    ensure(I2LogMatching, reference_log.knows(end), || {
        format!("{}: its log ends with {end:?}, which no engine has sent", describe())
    })?;
    let expected = reference_log.spans(end);
    // A replica retains only the newest spans.
    let kept = &expected[expected.len() - report.epochs.len().min(expected.len())..];
    ensure(
        I2LogMatching,
        report.epochs == kept && (kept.len() == expected.len() || kept.len() >= 128),
        || {
            format!(
                "{}: its log up to {end:?} has epochs {:?}, not {expected:?}",
                describe(),
                report.epochs
            )
        },
    )
}
