//! Decides how many shards serve a new drive (ADR 0099).

use super::{CandidateDisk, DiskSize};
use crate::{
    DiskConfig, StoreConfig,
    storage::{disk_format, disk_parts::whole_of},
};
use holdfast_meta::FeatureLevel;

/// By default, a drive has at most this many parts. At 27 µs each, they allow 300,000 writes a second.
const DEFAULT_PARTS_MAX: usize = 8;
/// By default, a drive has this much space for each part, so that their logs and reserves matter little.
const DEFAULT_PART_BYTES: u64 = 8 << 30;
/// With `--disk-shards`, it has at least this much, which holds the smallest log and some data.
const PART_BYTES_MIN: u64 = 128 << 20;

/// The number of parts for a new drive that has `cpus` of the node's CPUs to itself. Below `level` 7,
/// the node may still return to a release that cannot open a divided drive. This call blocks.
pub(crate) fn parts_of_new(
    config: &DiskConfig,
    store: &StoreConfig,
    cpus: usize,
    level: FeatureLevel,
) -> u8 {
    let is_divided_by_hand = whole_of(&config.path) != config.path;
    let bytes = DiskSize::of(config).map_or(0, |it| it.capacity_bytes.min(it.free_bytes));
    let is_fast = !holdfast_io::is_rotational(&config.path);
    if is_divided_by_hand || level < FeatureLevel::V7 {
        1
    } else {
        choose(store.disk_shards, if is_fast { cpus } else { 1 }, bytes)
    }
}

/// The number of parts that a format of `candidate` would make at the newest level. It is 1 for a disk
/// that will not be formatted. This call blocks.
pub(crate) fn planned_parts(candidate: &CandidateDisk, store: &StoreConfig, cpus: usize) -> u8 {
    // This comes first, because a disk that could not be prepared may hang.
    if !candidate.prepared.as_ref().is_ok_and(|it| it.may_format) {
        return 1;
    }
    let path = &candidate.config.path;
    let is_new = || match path.is_dir() {
        true => candidate.id().is_none(),
        false => disk_format::check_device(path, &store.overwrite).is_ok(),
    };
    let parts = parts_of_new(&candidate.config, store, cpus, FeatureLevel::NEWEST);
    if parts > 1 && is_new() { parts } else { 1 }
}

fn choose(wanted: Option<u8>, cpus: usize, bytes: u64) -> u8 {
    let parts = match wanted {
        Some(wanted) => u64::from(wanted).min(bytes / PART_BYTES_MIN),
        None => (cpus.min(DEFAULT_PARTS_MAX) as u64).min(bytes / DEFAULT_PART_BYTES),
    };
    parts.max(1) as u8
}

#[cfg(test)]
mod tests {
    use super::choose;

    #[test]
    fn the_parts_follow_the_cpus_as_far_as_the_size_allows() {
        assert_eq!([1, 4, 64].map(|cpus| choose(None, cpus, 1 << 40)), [1, 4, 8]);
        assert_eq!([1, 20].map(|gib| choose(None, 64, gib << 30)), [1, 2]);
        assert_eq!([1 << 40, 1 << 30, 0].map(|bytes| choose(Some(16), 1, bytes)), [16, 8, 1]);
    }
}
