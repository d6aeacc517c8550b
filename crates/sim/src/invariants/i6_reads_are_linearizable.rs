//! I6: reads are linearizable and never return an uncommitted value. A single replica returns the
//! version at the requested LSN, or one that it has applied since.
//!
//! Other results are classified by their content. An older version means a lost write (I5), and
//! data that is no version of this block means corruption (I9).

use super::{
    Invariant::{I5NothingAcknowledgedIsLost, I6ReadsAreLinearizable, I9NoSilentCorruption},
    Violation,
};
use crate::{
    history::History,
    model::{VolumeModel, WriteId},
};
use holdfast_types::{BlockNo, Lsn, StripeId};

/// Checks one block of a read at LSN `at`, answered while the replica may have applied up to
/// `applied`.
pub fn check_block(
    volume: &VolumeModel,
    block: BlockNo,
    at: Lsn,
    applied: Lsn,
    bytes: &[u8],
) -> Result<(), Violation> {
    if volume.readable(block, at, applied).any(|id| id.matches(block, bytes)) {
        return Ok(());
    }
    let (id, named) = if bytes.iter().all(|byte| *byte == 0) {
        (WriteId::ZEROES, block)
    } else {
        WriteId::named_in(bytes)
    };
    let whole = named == block && id.matches(block, bytes);
    let record = volume.record_of(block, id);
    let (invariant, found) = match record {
        Some(lsn) if whole && lsn > at => {
            (I6ReadsAreLinearizable, format!("uncommitted write {} of LSN {lsn}", id.0))
        }
        Some(lsn) if whole => {
            (I5NothingAcknowledgedIsLost, format!("old write {} of LSN {lsn}", id.0))
        }
        None if whole => (I5NothingAcknowledgedIsLost, format!("old write {}", id.0)),
        _ => (I9NoSilentCorruption, format!("write {} of block {named}, or garbage", id.0)),
    };
    let expected: Vec<_> = volume.readable(block, at, applied).map(|id| id.0).collect();
    Err(Violation {
        invariant,
        what: format!(
            "{} block {block} read at LSN {at} (applied ≤ {applied}) holds {found}; expected write {expected:?}",
            volume.id
        ),
    })
}

/// Checks that the clients' history of a volume is linearizable across all its engines.
pub fn check_history(stripe: StripeId, history: &History) -> Result<(), Violation> {
    history.check().map_err(|disorder| Violation {
        invariant: I6ReadsAreLinearizable,
        what: format!("{stripe} {}: {}", disorder.location, disorder.what),
    })
}
