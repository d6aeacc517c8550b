//! How far GET LBA STATUS looks.
//!
//! The command does not say how much is asked for. An initiator that goes through the unit wants long answers; one
//! that asks before each read, as QEMU does, wants a quick one, and looking at a block takes time.

/// What the first question looks at, in bytes.
const FIRST_BYTES: u64 = 1 << 20;
/// The same for who reads little at a time: what one record of a map covers.
const BYTES_LEAST: u64 = 64 << 10;
/// A question that goes on where the last answer ended looks so many times as far.
const GROWTH: u64 = 4;
/// The engine does not say more at a time.
const BYTES_MAX: u64 = 128 << 20;

/// What one initiator has asked for.
#[derive(Debug, Default)]
pub(super) struct StatusLookahead {
    bytes: u64,
    /// Of its last read.
    read_bytes: Option<u64>,
    /// Where the first extent of the last answer ended, and all of it: some take only the first.
    ends: [u64; 2],
}

impl StatusLookahead {
    /// Bytes that a question from that block on looks at.
    pub(super) fn ahead(&mut self, lba: u64) -> u64 {
        let goes_on = self.ends.contains(&lba) && lba > 0;
        let first = self.read_bytes.map_or(FIRST_BYTES, |read| read * GROWTH);
        let first = first.clamp(BYTES_LEAST, FIRST_BYTES);
        self.bytes = if goes_on { (self.bytes * GROWTH).min(BYTES_MAX) } else { first };
        self.bytes
    }

    /// It reads so many bytes, and will likely read as many next.
    pub(super) fn reads(&mut self, bytes: u64) {
        self.read_bytes = Some(bytes);
    }

    /// The answer has extents of so many blocks.
    pub(super) fn answered(&mut self, lba: u64, mut blocks: impl Iterator<Item = u64>) {
        let first = lba + blocks.next().unwrap_or(0);
        self.ends = [first, first + blocks.sum::<u64>()];
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_reads_little_gets_short_answers() {
        let mut scan = StatusLookahead::default();
        for (read, ahead) in [(4096, BYTES_LEAST), (64 << 10, 256 << 10), (8 << 20, FIRST_BYTES)] {
            scan.reads(read);
            assert_eq!(scan.ahead(900), ahead);
        }
    }

    #[test]
    fn who_goes_through_the_unit_gets_longer_and_longer_answers() {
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
        assert_eq!(scan.ahead(900), FIRST_BYTES, "somewhere else");
    }
}
