//! The adaptive lookahead of GET LBA STATUS.
//!
//! The command has no range length, and each examined block costs time. An initiator that scans the
//! unit benefits from long answers. One that queries before each read, as QEMU does, needs fast
//! answers.

/// The default lookahead of a query that does not continue a scan.
const FIRST_BYTES: u64 = 1 << 20;
/// The lookahead for an initiator with small reads, which is the range of one block map record.
const BYTES_LEAST: u64 = 64 << 10;
/// The factor by which the lookahead grows when a query continues from the previous answer.
const GROWTH: u64 = 4;
/// The longest range that the engine reports in one request.
const BYTES_MAX: u64 = 128 << 20;

/// The recent access pattern of one initiator.
#[derive(Debug, Default)]
pub(super) struct StatusLookahead {
    bytes: u64,
    /// The length of the most recent read.
    read_bytes: Option<u64>,
    /// The end of the previous answer's first extent, and of the whole answer. Some initiators use
    /// only the first extent.
    ends: [u64; 2],
}

impl StatusLookahead {
    /// Returns the lookahead, in bytes, for a query that starts at `lba`.
    pub(super) fn ahead(&mut self, lba: u64) -> u64 {
        let continues_scan = self.ends.contains(&lba) && lba > 0;
        let first = self.read_bytes.map_or(FIRST_BYTES, |read| read * GROWTH);
        let first = first.clamp(BYTES_LEAST, FIRST_BYTES);
        self.bytes = if continues_scan { (self.bytes * GROWTH).min(BYTES_MAX) } else { first };
        self.bytes
    }

    /// Records the length of a read, which predicts that of the next one.
    pub(super) fn reads(&mut self, bytes: u64) {
        self.read_bytes = Some(bytes);
    }

    /// Records the extent lengths, in blocks, of the answer for `lba`.
    pub(super) fn answered(&mut self, lba: u64, mut blocks: impl Iterator<Item = u64>) {
        let first = lba + blocks.next().unwrap_or(0);
        self.ends = [first, first + blocks.sum::<u64>()];
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_reads_shorten_the_lookahead() {
        let mut scan = StatusLookahead::default();
        for (read, ahead) in [(4096, BYTES_LEAST), (64 << 10, 256 << 10), (8 << 20, FIRST_BYTES)] {
            scan.reads(read);
            assert_eq!(scan.ahead(900), ahead);
        }
    }

    #[test]
    fn a_sequential_scan_grows_the_lookahead() {
        let mut scan = StatusLookahead::default();
        assert_eq!(scan.ahead(0), FIRST_BYTES);
        scan.answered(0, [100, 1948].into_iter());
        assert_eq!(scan.ahead(100), 4 * FIRST_BYTES);
        scan.answered(100, [100, 300].into_iter());
        assert_eq!(scan.ahead(500), 16 * FIRST_BYTES);
        for lba in 0..5 {
            scan.answered(lba, [1].into_iter());
            scan.ahead(lba + 1);
        }
        assert_eq!(scan.bytes, BYTES_MAX);
        assert_eq!(scan.ahead(900), FIRST_BYTES, "a non-sequential read resets the lookahead");
    }
}
