//! How large a disk's write-ahead log is.
//!
//! It is the disk's write-back cache: what is in it need not go to its place yet. So it follows
//! the disk. Written with zeroes a large one takes a slow disk minutes; so a new disk begins with
//! a small one, and takes the other when that is there.

use crate::config::WalLayout;

const MIB: u64 = 1 << 20;
/// The log's part of the disk.
const DISK_FRACTION: u64 = 32;
/// Its size at least and at most. More would be more memory for what is in it, and a longer
/// restart.
const BYTES: (u64, u64) = (64 * MIB, 8 << 30);
/// Small segments: a restart reads the last two whole.
const SEGMENT_BYTES: u64 = 16 * MIB;
const SEGMENTS_MIN: u64 = 4;
/// A log up to this size is made at once. Its space is not zeroed.
const INITIAL_BYTES_MAX: u64 = 64 * MIB;
/// What a larger one begins as.
const INITIAL_LAYOUT: WalLayout = WalLayout { segment_bytes: 4 * MIB as u32, segments: 16 };
/// What may be unapplied when nothing was said: 524,288 blocks of 4 KiB, which take some 130 MB
/// of memory.
pub(crate) const UNAPPLIED_BYTES_MAX: u64 = 4 << 30;

impl WalLayout {
    /// Bytes in all.
    pub(crate) fn bytes(self) -> u64 {
        u64::from(self.segment_bytes) * u64::from(self.segments)
    }

    /// For a disk of this size, of which so much is free.
    pub(crate) fn for_disk(size_bytes: u64, free_bytes: u64) -> Self {
        let (least, most) = BYTES;
        let wanted = (size_bytes / DISK_FRACTION).min(free_bytes / 4).clamp(least, most);
        // A power of two, so that it stays what it is when the disk is a little larger.
        let bytes = 1 << wanted.ilog2();
        let segment_bytes = SEGMENT_BYTES.min(bytes / SEGMENTS_MIN);
        Self { segment_bytes: segment_bytes as u32, segments: (bytes / segment_bytes) as u32 }
    }

    /// What a new directory's log begins as, when it is to be this.
    pub(crate) fn initial_layout(self) -> Self {
        if self.bytes() <= INITIAL_BYTES_MAX { self } else { INITIAL_LAYOUT }
    }

    /// Whether a log of this shape, that nobody asked for, is worth the move from one of
    /// `bytes`.
    pub(crate) fn is_worth_resizing(self, bytes: u64) -> bool {
        self.bytes() >= 2 * bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_follows_its_disk() {
        const GIB: u64 = 1 << 30;
        let mib = |size: u64, free: u64| WalLayout::for_disk(size, free).bytes() / MIB;
        assert_eq!(mib(GIB, GIB), 64);
        assert_eq!(mib(100 * GIB, 100 * GIB), 2048);
        assert_eq!(mib(250 * GIB, 250 * GIB), 4096);
        assert_eq!(mib(250 * GIB, 4 * GIB), 1024, "hardly anything is free");
        assert_eq!(mib(9000 * GIB, 9000 * GIB), 8192);
        assert_eq!(WalLayout::for_disk(0, 0), WalLayout { segment_bytes: 16 << 20, segments: 4 });
    }

    #[test]
    fn a_large_log_begins_small_and_stays_what_it_is() {
        let large = WalLayout::for_disk(1 << 40, 1 << 40);
        assert!(large.initial_layout().bytes() <= INITIAL_BYTES_MAX);
        assert!(large.is_worth_resizing(1 << 30) && !large.is_worth_resizing(large.bytes()));
        let asked = WalLayout { segment_bytes: 2 << 20, segments: 8 };
        assert_eq!(asked.initial_layout(), asked);
    }
}
