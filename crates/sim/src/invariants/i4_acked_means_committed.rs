//! I4: acknowledged means committed, on stable storage of a commit quorum under
//! the generation in force, and of at least the volume's minimum number of replicas.

use super::{Invariant::I4AckedMeansCommitted, Violation, ensure};
use crate::model::{RecordId, ReferenceLog, WriteId};
use holdfast_types::{Epoch, StripeId};

/// Checks a write that the engine of `epoch` is about to acknowledge. `holders` are those of the
/// current `members` that have reported its records as durable.
pub fn check_acked<R: std::fmt::Debug>(
    stripe: StripeId,
    reference_log: &ReferenceLog,
    (id, epoch): (WriteId, Epoch),
    holders: &[R],
    members: &[R],
) -> Result<(), Violation> {
    let record = reference_log.record_of(id, epoch);
    let committed =
        record.is_some_and(|record| reference_log.holds(reference_log.committed(), record));
    ensure(I4AckedMeansCommitted, committed, || {
        format!("{stripe}: write {} ({record:?}) is acknowledged, and not committed", id.0)
    })?;
    ensure(I4AckedMeansCommitted, 2 * holders.len() > members.len(), || {
        format!(
            "{stripe}: write {} ({record:?}) is acknowledged; of replicas {members:?} only {holders:?} hold it",
            id.0
        )
    })
}

/// Checks that a write is acknowledged with at least `minimum` durable copies. A majority does not
/// imply that, because the replica set can become smaller than the minimum.
pub fn check_copies<R: std::fmt::Debug>(
    stripe: StripeId,
    id: WriteId,
    holders: &[R],
    minimum: u8,
) -> Result<(), Violation> {
    ensure(I4AckedMeansCommitted, holders.len() >= usize::from(minimum), || {
        format!(
            "{stripe}: write {} is acknowledged; the minimum is {minimum}, but only {holders:?} hold it",
            id.0
        )
    })
}

/// Checks that a disk's durable log, which ends at `found`, contains an acknowledged record.
pub fn check_on_disk(
    stripe: StripeId,
    node: usize,
    reference_log: &ReferenceLog,
    record: RecordId,
    found: RecordId,
) -> Result<(), Violation> {
    ensure(I4AckedMeansCommitted, reference_log.holds(found, record), || {
        format!("{stripe}: node {node} acknowledged {record:?}, but its disk holds {found:?}")
    })
}
