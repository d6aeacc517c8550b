//! I9: every block read is checked against a checksum bound to its volume and
//! address; a bad one is answered with an error, never served.
//!
//! Wrong data that is served shows in [`super::i6_reads_are_linearizable`], an
//! error without a fault in [`super::i5_nothing_acknowledged_is_lost`].

use super::{Invariant::I9NoSilentCorruption, Violation, ensure};
use crate::model::VolumeModel;
use holdfast_replica::SlotDigest;
use holdfast_types::{BlockNo, Lsn};

/// Checks that any digests which a replica reports from a damaged disk are correct.
pub fn check_digest(
    what: &str,
    expected: &[SlotDigest],
    found: &[SlotDigest],
) -> Result<(), Violation> {
    super::i7_applied_is_committed::check_digest(what, expected, found)
        .map_err(|violation| Violation { invariant: I9NoSilentCorruption, ..violation })
}

/// Checks that an encrypted block which an engine reports as forged really was forged.
pub fn check_forgery_report(block: BlockNo, is_forged: bool) -> Result<(), Violation> {
    ensure(I9NoSilentCorruption, is_forged, || {
        format!("a copy of block {block} is intact, but was reported as forged")
    })
}

/// A block reported as a hole must read as zeroes.
pub fn check_hole(
    volume: &VolumeModel,
    block: BlockNo,
    at: Lsn,
    applied: Lsn,
) -> Result<(), Violation> {
    let zeroes = volume.readable(block, at, applied).any(|id| id == crate::model::WriteId::ZEROES);
    ensure(I9NoSilentCorruption, zeroes, || {
        format!("{} block {block} at LSN {at} holds data and is reported as a hole", volume.id)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::i10_bounded;
    use holdfast_types::{SLOT_BLOCKS, SlotNo};

    fn slot(number: u64, crc: u32) -> SlotDigest {
        let mut crcs = [0; SLOT_BLOCKS];
        crcs[3] = crc;
        SlotDigest { slot: SlotNo::new(number), mask: 1 << 3, crcs }
    }

    #[test]
    fn digests_of_a_damaged_replica_must_be_correct() {
        let truth = [slot(1, 7), slot(2, 8)];
        assert_eq!(check_digest("a replica", &truth, &truth), Ok(()));
        for wrong in [&[slot(1, 7), slot(2, 9)][..], &truth[..1], &[slot(1, 7), slot(3, 8)]] {
            let Err(violation) = check_digest("a replica", &truth, wrong) else {
                panic!("the wrong digests {wrong:?} were accepted")
            };
            assert_eq!(violation.invariant, I9NoSilentCorruption);
        }
    }

    #[test]
    fn a_disk_may_be_marked_as_failed_only_after_a_fault() {
        assert_eq!(i10_bounded::check_disk_failure(1, true, &"EIO"), Ok(()));
        assert!(i10_bounded::check_disk_failure(1, false, &"no space").is_err());
    }
}
