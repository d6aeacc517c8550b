//! I13: the last intact copy of committed data is never deleted.
//!
//! A node that is down may never return, so only the copies on running nodes are considered.

use super::{Invariant::I13LastCopyIsKept, Violation, ensure};
use crate::model::{RecordId, ReferenceLog};
use holdfast_types::{ReplicaId, StripeId};

/// Checks that deleting the intact replica whose log ends at `end` loses no committed record.
/// `others` are the ends of the logs of the volume's other intact replicas.
pub fn check_deleted(
    (stripe, replica): (StripeId, ReplicaId),
    reference_log: &ReferenceLog,
    end: RecordId,
    others: &[RecordId],
) -> Result<(), Violation> {
    let held = reference_log.committed_in(end).lsn;
    let left =
        others.iter().map(|end| reference_log.committed_in(*end).lsn).max().unwrap_or_default();
    ensure(I13LastCopyIsKept, left >= held, || {
        format!("{stripe}: {replica} is deleted with commits up to LSN {held}; others have {left}")
    })
}
