//! The space that a disk keeps for its WAL while that is on a dedicated disk (ADR 0020).
//!
//! The WAL's region of a device, or its file in a directory, stays allocated when the WAL leaves, so
//! that data cannot take its place. It has holes if the WAL was oversized for its drive, or if it
//! left under a release up to 0.8.

use super::{SlotStore, format::AREA_ALIGN, log_location::LogLocation};
use holdfast_io::{Disk, EXTENT_BYTES, FileId, OpenMode};
use holdfast_types::BLOCK_BYTES;
use holdfast_wal::{Ring, RingConfig, SEGMENT_BYTES_MIN, SEGMENTS_MIN};
use std::ops::Range;

/// The logs of a drive together keep at most its size divided by this. That is four times their
/// default size, so only a log that is oversized for its drive leaves some of its space to data.
const KEPT_DIVISOR: u64 = 8;
/// What any log keeps, and asks for on its return. In a smaller one, large records would wait for apply passes.
const KEPT_BYTES_MIN: u64 = 17 << 20;
/// Logs fill their holes only as far as the drive's size divided by this stays free, so that they
/// never make it nearly full.
const FREE_DIVISOR: u64 = 5;

/// The place to which a WAL on a dedicated disk returns. Its sizes count from `base`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogHome {
    pub(super) location: LogLocation,
    pub(crate) file: FileId,
    pub(crate) base: u64,
    /// The bytes before the first hole.
    pub(crate) held_bytes: u64,
    /// The bytes that it should hold while the WAL is away, as far as the drive can afford them.
    pub(crate) due_bytes: u64,
    /// The most that the WAL may take when it returns now.
    pub(super) room_bytes: u64,
    /// Whether it is a region of a device, whose unused rest is never discarded.
    pub(crate) is_fixed: bool,
}

impl SlotStore {
    /// Finds the home of a WAL that is on a dedicated disk. This call blocks.
    pub(crate) fn log_home(&self, disk: &mut dyn Disk, drive_bytes: u64) -> Option<LogHome> {
        let superblock = &self.superblock;
        if !superblock.log.apart {
            return None;
        }
        let plenty_bytes = disk.available().unwrap_or(0).saturating_sub(drive_bytes / FREE_DIVISOR);
        let (spare_bytes, is_fixed) = (self.share_of_part(plenty_bytes), superblock.device);
        let home = |second| {
            let location = LogLocation { second, apart: false };
            let file = disk.open(&location.name(superblock.disk), OpenMode::Existing).ok()?;
            let space =
                if is_fixed { AREA_ALIGN..superblock.data_base } else { 0..disk.len(file).ok()? };
            let holes = disk.holes(file).unwrap_or_default();
            let [held_bytes, affordable_bytes] =
                [0, spare_bytes].map(|spare| backed_bytes(&space, &holes, spare));
            let kept_bytes = affordable_bytes.min(self.kept_end(drive_bytes) - space.start);
            let (due_bytes, room_bytes) = match is_fixed {
                true => (kept_bytes, affordable_bytes),
                // A file keeps its length when its log shrinks, so a hole at its end is no loss.
                false => (
                    if held_bytes == 0 { kept_bytes } else { held_bytes },
                    held_bytes.saturating_add(spare_bytes).max(KEPT_BYTES_MIN),
                ),
            };
            let base = space.start;
            Some(LogHome { location, file, base, held_bytes, due_bytes, room_bytes, is_fixed })
        };
        let seconds = [true, false].into_iter().filter(|second| !(*second && is_fixed));
        seconds.filter_map(home).max_by_key(|home| (home.held_bytes, home.due_bytes))
    }

    /// Returns the offsets that the WAL's `ring` gives up when the WAL leaves for a dedicated disk.
    pub(crate) fn log_excess(&self, ring: &Ring, drive_bytes: u64) -> Range<u64> {
        match (self.superblock.is_thin(), self.superblock.device) {
            (true, _) => self.kept_end(drive_bytes)..self.superblock.data_base,
            // The data area of a whole device cannot use the space.
            (false, true) => 0..0,
            (false, false) => self.kept_end(drive_bytes)..ring.bytes(),
        }
    }

    /// The offset up to which a home keeps its space.
    fn kept_end(&self, drive_bytes: u64) -> u64 {
        let least = if self.superblock.is_thin() { EXTENT_BYTES } else { KEPT_BYTES_MIN };
        self.share_of_part(drive_bytes / KEPT_DIVISOR).max(least)
    }

    /// This part's share of its drive's `bytes`, in the units in which it takes space.
    fn share_of_part(&self, bytes: u64) -> u64 {
        let unit = if self.superblock.is_thin() { EXTENT_BYTES } else { BLOCK_BYTES as u64 };
        bytes / self.superblock.disk.drive().parts().len() as u64 / unit * unit
    }
}

/// Returns how many leading bytes of `space` are backed once `spare_bytes` have filled its `holes`.
fn backed_bytes(space: &Range<u64>, holes: &[Range<u64>], mut spare_bytes: u64) -> u64 {
    for hole in holes {
        let (start, end) = (hole.start.max(space.start), hole.end.min(space.end));
        match spare_bytes.checked_sub(end.saturating_sub(start)) {
            Some(left) => spare_bytes = left,
            None => return start + spare_bytes - space.start,
        }
    }
    space.end - space.start
}

/// Returns the closest geometry to `config` that fits into `bytes`, or else the smallest one.
pub(crate) fn fitting(mut config: RingConfig, bytes: u64) -> RingConfig {
    loop {
        let segments = bytes / (config.segment() + config.index_bytes());
        if segments >= u64::from(SEGMENTS_MIN) || config.segment_bytes <= SEGMENT_BYTES_MIN {
            let segments = segments.clamp(SEGMENTS_MIN.into(), config.segments.into());
            return RingConfig { segments: segments as u32, ..config };
        }
        let half = (config.segment_bytes / 2).next_multiple_of(BLOCK_BYTES as u32);
        config.segment_bytes = half.max(SEGMENT_BYTES_MIN);
        config.segments = config.segments.saturating_mul(2);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ring_with_too_large_segments_gets_more_and_smaller_ones() {
        let config = RingConfig { segment_bytes: 16 << 20, segments: 4 };
        assert_eq!(fitting(config, 15 << 20), RingConfig { segment_bytes: 2 << 20, segments: 7 });
        assert_eq!(fitting(config, u64::MAX), config);
    }

    #[test]
    fn spare_bytes_fill_the_holes_of_the_space_in_order() {
        let holes = [0..5, 20..30, 40..50, 90..u64::MAX];
        let backed = [0, 4, 10, 19, 20].map(|spare| backed_bytes(&(10..60), &holes, spare));
        assert_eq!(backed, [10, 14, 30, 39, 50]);
    }
}
