//! Chooses the size of a disk's write-ahead log.
//!
//! The log is the disk's write-back cache, so its size scales with the disk. Zeroing a large log
//! takes minutes on a slow disk, so a new disk starts with a small log and switches to the large
//! one when that is ready.

use crate::config::WalLayout;

const MIB: u64 = 1 << 20;
/// The default log size is the disk's size divided by this.
const DISK_FRACTION: u64 = 32;
/// The default log takes at most the free space divided by this.
pub(crate) const FREE_FRACTION: u64 = 4;
/// The minimum and maximum default size. A larger log would need more memory and lengthen restarts.
const BYTES: (u64, u64) = (64 * MIB, 8 << 30);
/// Segments are small, because recovery reads the last two in full.
const SEGMENT_BYTES: u64 = 16 * MIB;
const SEGMENTS_MIN: u64 = 4;
/// A configured log is not divided below this size, because large records would wait for apply passes.
const PART_BYTES_MIN: u64 = 16 * MIB;
/// A log up to this size is created with its final layout. Its space is not zeroed.
const INITIAL_BYTES_MAX: u64 = 64 * MIB;
/// The layout with which a larger log starts.
const INITIAL_LAYOUT: WalLayout = WalLayout { segment_bytes: 4 * MIB as u32, segments: 16 };

impl WalLayout {
    /// The total size of all segments.
    pub(crate) fn bytes(self) -> u64 {
        u64::from(self.segment_bytes) * u64::from(self.segments)
    }

    /// The default layout for a disk with this size and free space.
    pub(crate) fn for_disk(size_bytes: u64, free_bytes: u64) -> Self {
        let (least, most) = BYTES;
        let wanted =
            (size_bytes / DISK_FRACTION).min(free_bytes / FREE_FRACTION).clamp(least, most);
        // Rounding down to a power of two keeps the layout stable if the disk grows slightly.
        let bytes = 1 << wanted.ilog2();
        let segment_bytes = SEGMENT_BYTES.min(bytes / SEGMENTS_MIN);
        Self { segment_bytes: segment_bytes as u32, segments: (bytes / segment_bytes) as u32 }
    }

    /// The default layout for each of a drive's `parts`, which share the log size of a whole drive.
    pub(crate) fn for_part(size_bytes: u64, free_bytes: u64, parts: u64) -> Self {
        Self::for_disk(size_bytes.min(BYTES.1 * DISK_FRACTION) / parts, free_bytes / parts)
    }

    /// Whether the logs of a divided drive together exceed the largest default, as 0.7 allowed.
    pub(crate) fn is_oversized_for(self, parts: u64) -> bool {
        parts > 1 && self.bytes() * parts > BYTES.1
    }

    /// The layout of each of `parts` logs that together have about this size.
    pub(crate) fn divided(self, parts: u64) -> Self {
        let bytes = (self.bytes() / parts).max(self.bytes().min(PART_BYTES_MIN));
        let segment_bytes =
            (bytes / SEGMENTS_MIN / MIB * MIB).max(MIB).min(self.segment_bytes.into());
        Self {
            segment_bytes: segment_bytes as u32,
            segments: (bytes / segment_bytes).max(SEGMENTS_MIN) as u32,
        }
    }

    /// The layout with which a new directory disk starts, if `self` is its target layout.
    pub(crate) fn initial_layout(self) -> Self {
        if self.bytes() <= INITIAL_BYTES_MAX { self } else { INITIAL_LAYOUT }
    }

    /// Whether this default layout is large enough to justify replacing a log of `bytes`.
    pub(crate) fn is_worth_resizing(self, bytes: u64) -> bool {
        self.bytes() >= 2 * bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_size_scales_with_the_disk() {
        const GIB: u64 = 1 << 30;
        let mib = |size: u64, free: u64| WalLayout::for_disk(size, free).bytes() / MIB;
        assert_eq!(mib(GIB, GIB), 64);
        assert_eq!(mib(100 * GIB, 100 * GIB), 2048);
        assert_eq!(mib(250 * GIB, 250 * GIB), 4096);
        assert_eq!(mib(250 * GIB, 4 * GIB), 1024, "low free space limits the log size");
        assert_eq!(mib(9000 * GIB, 9000 * GIB), 8192);
        assert_eq!(WalLayout::for_disk(0, 0), WalLayout { segment_bytes: 16 << 20, segments: 4 });
    }

    #[test]
    fn the_parts_of_a_drive_have_as_much_log_as_the_whole() {
        let [whole, part] = [1, 8].map(|parts| WalLayout::for_part(4 << 40, 4 << 40, parts));
        assert_eq!([whole.bytes(), 8 * part.bytes()], [8 << 30; 2]);
        assert!(whole.is_oversized_for(8) && !part.is_oversized_for(8));
    }

    #[test]
    fn a_large_log_starts_small_and_is_not_resized_for_small_gains() {
        let large = WalLayout::for_disk(1 << 40, 1 << 40);
        assert!(large.initial_layout().bytes() <= INITIAL_BYTES_MAX);
        assert!(large.is_worth_resizing(1 << 30) && !large.is_worth_resizing(large.bytes()));
        let asked = WalLayout { segment_bytes: 2 << 20, segments: 8 };
        assert_eq!(asked.initial_layout(), asked);
    }
}
