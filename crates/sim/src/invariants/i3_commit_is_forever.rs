//! I3: a committed record is in every later engine's recovered log, whichever nodes lost power.

use super::{Invariant::I3CommitIsForever, Violation, ensure};
use crate::model::{RecordId, ReferenceLog, VolumeModel};
use holdfast_engine::core::StopReason;
use holdfast_types::StripeId;
use holdfast_wire::Promise;

/// The log that a fenced replica reports must hold all that was committed, with
/// the epochs that it was written under, and nothing that was never sent.
pub fn check_log(volume: &VolumeModel, promise: &Promise) -> Result<(), Violation> {
    let last = promise.last_lsn;
    ensure(I3CommitIsForever, last >= volume.acked, || {
        format!("{}: the log ends at LSN {last}, {} was committed", volume.id, volume.acked)
    })?;
    ensure(I3CommitIsForever, last <= volume.sent, || {
        format!("{}: the log ends at LSN {last}, only {} was sent", volume.id, volume.sent)
    })?;
    ensure(I3CommitIsForever, promise.last_epoch == volume.epoch_at(last), || {
        format!(
            "{}: LSN {last} is reported with epoch {}, but was sent under {}",
            volume.id,
            promise.last_epoch,
            volume.epoch_at(last)
        )
    })?;
    let expected = volume.epochs_up_to(last);
    // A replica retains only the newest spans.
    let kept = &expected[expected.len() - promise.epochs.len().min(expected.len())..];
    ensure(
        I3CommitIsForever,
        promise.epochs == kept && (kept.len() == expected.len() || kept.len() >= 128),
        || format!("{}: epoch history {:?}, not {expected:?}", volume.id, promise.epochs),
    )
}

/// Checks that a commit up to `end` is consistent with all earlier commits.
pub fn check_commit(
    stripe: StripeId,
    reference_log: &ReferenceLog,
    end: RecordId,
) -> Result<(), Violation> {
    let committed = reference_log.committed();
    let holds = reference_log.holds(end, committed) || reference_log.holds(committed, end);
    ensure(I3CommitIsForever, reference_log.knows(end) && holds, || {
        format!("{stripe}: a log is committed up to {end:?} without the committed {committed:?}")
    })
}

/// Checks that the engine of the latest epoch finds no second history, which would need an operator.
pub fn check_stop(
    stripe: StripeId,
    is_current: bool,
    reason: &StopReason,
) -> Result<(), Violation> {
    let has_diverged = is_current && matches!(reason, StopReason::Diverged { .. });
    ensure(I3CommitIsForever, !has_diverged, || format!("{stripe}: {reason}"))
}
