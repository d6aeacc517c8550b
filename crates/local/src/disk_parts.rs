//! Divides a directory into several disks, so that several shards can use one drive (ADR 0060).
//!
//! The parts are the subdirectories `part-0`, `part-1` and so on. Each is an ordinary disk with its
//! own log and an equal share of the capacity.

use crate::{
    config::{Config, DiskConfig, SHARDS_MAX},
    disks::{check_new_disk, is_device_name, size_and_free},
    known_disks::{self, KnownDisks},
};
use std::{
    os::unix::fs::MetadataExt as _,
    path::{Path, absolute},
};

const PREFIX: &str = "part-";

/// Lists the disks of the settings, with the parts in place of each divided directory. Changes
/// nothing. This call blocks.
#[must_use]
pub fn divided_disks(config: &Config) -> Vec<DiskConfig> {
    // A list that cannot be read stops the node before it gets here.
    let known = KnownDisks::load(config.data_dir.join(known_disks::FILE)).ok();
    // The list also covers a disk whose file system is not mounted or hangs.
    let is_disk = |path: &Path| {
        known.as_ref().is_some_and(|it| it.at(path).is_some()) || path.join("superblock").exists()
    };
    let disks = config.disks().into_iter();
    disks.flat_map(|disk| divide(disk, config.store.disk_parts, is_disk)).collect()
}

/// Returns the directory that `path` is a part of, or else `path`.
pub fn whole_of(path: &Path) -> &Path {
    let number = path.file_name().and_then(|name| name.to_str()?.strip_prefix(PREFIX));
    path.parent().filter(|_| number.is_some_and(|it| it.parse::<u16>().is_ok())).unwrap_or(path)
}

/// Only a new, empty directory is divided into `wanted` parts. An existing disk stays whole. A
/// divided directory never loses a part, and gains parts if `wanted` is higher and the data of each
/// part fits into the smaller share.
fn divide(disk: DiskConfig, wanted: u16, is_disk: impl Fn(&Path) -> bool) -> Vec<DiskConfig> {
    let path = &disk.path;
    let is_directory = || if path.exists() { path.is_dir() } else { !is_device_name(path) };
    if is_disk(path) || !is_directory() {
        return vec![disk];
    }
    let part = |number: u16| path.join(format!("{PREFIX}{number}"));
    let last = (0..SHARDS_MAX).rfind(|number| part(*number).is_dir() || is_disk(&part(*number)));
    let mut count = match last {
        // A first start may have been interrupted before it created all parts.
        Some(last) => wanted.max(last + 1),
        None if wanted > 1 && check_new_disk(path).is_ok() => wanted,
        None => return vec![disk],
    };
    let absolute_path = absolute(path).unwrap_or_else(|_| path.clone());
    let size_bytes =
        absolute_path.ancestors().find_map(|it| size_and_free(it).ok()).map(|(size, _)| size);
    let whole_bytes = size_bytes.into_iter().chain(disk.capacity_bytes).min();
    if let Some((last, whole_bytes)) = last.filter(|last| last + 1 < count).zip(whole_bytes)
        && (0..=last).any(|number| used_bytes(&part(number)) > whole_bytes / u64::from(count))
    {
        let path = path.display();
        tracing::warn!(%path, "--disk-parts is not raised, because a part exceeds the smaller share");
        count = last + 1;
    }
    let capacity_bytes = whole_bytes.map(|bytes| bytes / u64::from(count));
    (0..count).map(|number| DiskConfig { path: part(number), capacity_bytes }).collect()
}

/// The space that the files below `path` take.
fn used_bytes(path: &Path) -> u64 {
    let entries = std::fs::read_dir(path).into_iter().flatten().flatten();
    let of = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(found) if found.is_dir() => used_bytes(&entry.path()),
        found => found.map_or(0, |found| found.blocks() * 512),
    };
    entries.map(of).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_directory_is_divided_and_it_stays_divided() {
        let dir = tempfile::tempdir().unwrap();
        let whole = DiskConfig { path: dir.path().join("disk"), capacity_bytes: Some(3000) };
        let part = |name| DiskConfig { path: whole.path.join(name), capacity_bytes: Some(1500) };
        let (parts, kept) = ([part("part-0"), part("part-1")], std::slice::from_ref(&whole));
        assert_eq!(divide(whole.clone(), 1, |_| false), kept);
        assert_eq!(divide(whole.clone(), 2, |_| false), parts);
        assert_eq!(divide(whole.clone(), 2, |path| path == whole.path), kept);
        assert_eq!(divide(whole.clone(), 1, |path| path == parts[1].path), parts);
        assert_eq!([whole_of(&parts[1].path), whole_of(&whole.path)], [&whole.path; 2]);
        std::fs::create_dir_all(whole.path.join("photos")).unwrap();
        assert_eq!(
            divide(whole.clone(), 2, |_| false),
            kept,
            "a directory with foreign files is not divided"
        );
    }

    #[test]
    fn parts_are_added_only_if_the_data_fits_the_smaller_share() {
        let dir = tempfile::tempdir().unwrap();
        let whole = DiskConfig { path: dir.path().into(), capacity_bytes: Some(12 << 20) };
        std::fs::create_dir_all(whole.path.join("part-1/wal")).unwrap();
        let data = vec![1; 7 << 19];
        std::fs::write(whole.path.join("part-1/wal/segment"), data).unwrap();
        assert_eq!([3, 4].map(|wanted| divide(whole.clone(), wanted, |_| false).len()), [3, 2]);
    }
}
