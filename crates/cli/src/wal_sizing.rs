//! A write-ahead log that fits the volume of a quick start. What a node takes by itself follows
//! the disk: on three nodes of one machine it would be more than the volume.

use crate::args::StoreArgs;
use holdfast_node::VolumeConfig;

/// The log is this part of the volume's size, within the bounds below ...
const PARTS: u64 = 64;
/// ... and has so many segments.
const SEGMENTS: u64 = 16;
/// MiB of a segment: a log of 64 MiB to 1 GiB.
const SEGMENT_MIB: (u64, u64) = (4, 64);

/// MiB of a segment for a volume of so many bytes; `None` when the user said something of the
/// log.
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
    fn what_the_user_says_of_the_log_counts() {
        for option in ["--wal-segment-mib", "--wal-segments"] {
            assert_eq!(of(&[option, "8"], None), None, "{option}");
        }
    }
}
