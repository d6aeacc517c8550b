//! Sizes the quick start's write-ahead logs by its volume. A node's default depends on the disk
//! size, so three nodes on one machine could use more space for logs than for the volume.

use crate::args::StoreArgs;
use holdfast_local::VolumeConfig;

/// The ratio of the volume's size to the log's size, within the bounds of `SEGMENT_MIB`.
const PARTS: u64 = 64;
/// The number of segments in the log.
const SEGMENTS: u64 = 16;
/// The bounds of a segment's size, which give a log of 64 MiB to 1 GiB.
const SEGMENT_MIB: (u64, u64) = (4, 64);

/// Returns the segment size in MiB for a volume, or `None` if the user has sized the log.
pub(crate) fn segment_mib(store: &StoreArgs, volume_bytes: Option<u64>) -> Option<u32> {
    if store.log_shape().is_some() {
        return None;
    }
    let (least, most) = SEGMENT_MIB;
    let volume_mib = volume_bytes.unwrap_or(VolumeConfig::SIZE_BYTES_DEFAULT) >> 20;
    Some((volume_mib / PARTS / SEGMENTS).clamp(least, most) as u32)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::Cli;
    use clap::Parser as _;

    fn of(words: &[&str], volume_bytes: Option<u64>) -> Option<u32> {
        let cli = Cli::try_parse_from(["holdfast"].iter().chain(words)).unwrap();
        segment_mib(&cli.quick_start.store, volume_bytes)
    }

    #[test]
    fn a_log_grows_with_its_volume_up_to_a_gibibyte() {
        const GIB: u64 = 1 << 30;
        assert_eq!(of(&[], None), Some(4));
        assert_eq!(of(&[], Some(1 << 20)), Some(4));
        assert_eq!(of(&[], Some(10 * GIB)), Some(10));
        assert_eq!(of(&[], Some(1000 * GIB)), Some(64));
    }

    #[test]
    fn explicit_log_settings_take_precedence() {
        for option in ["--wal-segment-mib", "--wal-segments"] {
            assert_eq!(of(&[option, "8"], None), None, "{option}");
        }
    }
}
