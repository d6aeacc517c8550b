//! Decides how many shards serve a new drive (ADR 0099). It stays whole unless the operator asks for
//! more, because nothing that the kernel reports shows whether several logs pay.

use super::{CandidateDisk, DiskSize};
use crate::{
    config::{DiskConfig, StoreConfig},
    disk_format,
    disk_parts::whole_of,
};
use holdfast_meta::FeatureLevel;

/// A drive has at least this much for each part, which holds the smallest log and some data.
const PART_BYTES_MIN: u64 = 128 << 20;

/// The number of parts for a new drive. Below `level` 7,
/// the node may still return to a release that cannot open a divided drive. This call blocks.
pub fn parts_of_new(config: &DiskConfig, store: &StoreConfig, level: FeatureLevel) -> u8 {
    let is_divided_by_hand = whole_of(&config.path) != config.path;
    let bytes = DiskSize::of(config).map_or(0, |it| it.capacity_bytes.min(it.free_bytes));
    let stays_whole = is_divided_by_hand || level < FeatureLevel::V7;
    if stays_whole { 1 } else { choose(store.disk_shards, bytes) }
}

/// The number of parts that a format of `candidate` would make at the newest level. It is 1 for a disk
/// that will not be formatted. This call blocks.
pub fn planned_parts(candidate: &CandidateDisk, store: &StoreConfig) -> u8 {
    // This comes first, because a disk that could not be prepared may hang.
    if !candidate.prepared.as_ref().is_ok_and(|it| it.may_format) {
        return 1;
    }
    let path = &candidate.config.path;
    let is_new = || match path.is_dir() {
        true => candidate.id().is_none(),
        false => disk_format::check_device(path, &store.overwrite).is_ok(),
    };
    let parts = parts_of_new(&candidate.config, store, FeatureLevel::NEWEST);
    if parts > 1 && is_new() { parts } else { 1 }
}

fn choose(wanted: Option<u8>, bytes: u64) -> u8 {
    u64::from(wanted.unwrap_or(1)).min(bytes / PART_BYTES_MIN).max(1) as u8
}

#[cfg(test)]
mod tests {
    use super::choose;

    #[test]
    fn a_drive_is_divided_only_on_request_and_as_far_as_its_size_allows() {
        assert_eq!(choose(None, 1 << 40), 1);
        assert_eq!([1 << 40, 1 << 30, 0].map(|bytes| choose(Some(16), bytes)), [16, 8, 1]);
    }
}
