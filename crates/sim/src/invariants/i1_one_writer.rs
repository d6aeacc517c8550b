//! I1: no two engines commit in the same epoch, and none commits after a quorum has promised a
//! higher one. The observable consequence is that once a higher epoch has committed, a lower one
//! can report only records that were already committed.

use super::{Invariant::I1OneWriter, Violation, ensure};
use crate::model::{RecordId, ReferenceLog};
use holdfast_types::{Epoch, StripeId};

/// Checks an engine's commit up to `end`. `commit_epoch` is the highest epoch that has committed a
/// record.
pub fn check_commit(
    stripe: StripeId,
    reference_log: &ReferenceLog,
    commit_epoch: Epoch,
    end: RecordId,
) -> Result<(), Violation> {
    let before = end.epoch >= commit_epoch || reference_log.holds(reference_log.committed(), end);
    ensure(I1OneWriter, before, || {
        format!(
            "{stripe}: the engine of epoch {} commits LSN {}, after epoch {commit_epoch} has committed {:?}",
            end.epoch,
            end.lsn,
            reference_log.committed()
        )
    })
}

/// Checks that an epoch is granted to only one node.
pub fn check_granted(
    stripe: StripeId,
    epoch: Epoch,
    before: Option<usize>,
    node: usize,
) -> Result<(), Violation> {
    ensure(I1OneWriter, before.is_none_or(|before| before == node), || {
        format!("{stripe}: engines of epoch {epoch} on nodes {before:?} and {node}")
    })
}
