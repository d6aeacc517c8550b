//! I21: what one request changes within an aligned 64 KiB takes effect entirely or not at all.
//!
//! Every state that a crash, a failover or a snapshot leaves is a prefix of a log (I3, I7, I14), so
//! [`check_logged`] covers them all. [`check_read`] looks at what clients get, without that argument.

use super::{Invariant::I21PagesNeverTear, Violation, ensure};
use crate::model::WriteId;
use holdfast_types::{ATOMIC_UNIT_BYTES, BLOCK_BYTES, BlockRange};
use std::{collections::BTreeMap, ops::Range};

const UNIT: u64 = ATOMIC_UNIT_BYTES as u64;
const UNIT_BLOCKS: u64 = UNIT / BLOCK_BYTES as u64;

/// Checks that each atomic unit of a completed `request` lies in one of the `records` that its engine
/// has logged since the request arrived.
pub fn check_logged(request: BlockRange, records: &[BlockRange]) -> Result<(), Violation> {
    let (mut next, end) = (request.start.get(), request.end().get());
    while next < end {
        let part = next..end.min((next + 1).next_multiple_of(UNIT_BLOCKS));
        let covers = |it: &BlockRange| it.start.get() <= part.start && part.end <= it.end().get();
        ensure(I21PagesNeverTear, records.iter().any(covers), || {
            format!("no single record has blocks {part:?} of a request for {request:?}")
        })?;
        next = part.end;
    }
    Ok(())
}

/// Checks the reply to a read, given as the write that it has at each offset, in ascending order.
/// If two writes both cover two offsets of one unit, the later one must be at both.
pub fn check_read(
    found: &[(u64, WriteId)],
    writes: &BTreeMap<WriteId, Range<u64>>,
) -> Result<(), Violation> {
    let covers = |write, offset| writes.get(write).is_some_and(|it| it.contains(offset));
    for unit in found.chunk_by(|a, b| a.0 / UNIT == b.0 / UNIT) {
        for (nth, (here, one)) in unit.iter().enumerate() {
            for (there, other) in unit[..nth].iter().filter(|(_, other)| other != one) {
                ensure(I21PagesNeverTear, !(covers(one, there) && covers(other, here)), || {
                    format!(
                        "a read has {other:?} at {there} and {one:?} at {here}; each wrote both"
                    )
                })?;
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_may_mix_two_writes_only_across_units_or_beyond_their_overlap() {
        let (old, new, short) = (WriteId(1), WriteId(2), WriteId(3));
        let writes = BTreeMap::from([(old, 0..2 * UNIT), (new, 0..2 * UNIT), (short, 0..512)]);
        assert!(check_read(&[(0, new), (UNIT - 512, old)], &writes).is_err());
        assert!(check_read(&[(UNIT - 512, new), (UNIT, old)], &writes).is_ok());
        assert!(check_read(&[(0, short), (512, old)], &writes).is_ok());
    }
}
