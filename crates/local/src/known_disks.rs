//! Records which disk was at each path, so that a blank disk at that path is not mistaken for a new
//! one. Device names can change at boot, and a directory may be an unmounted mount point.
//!
//! The file `opened` in the data directory has a version line, followed by one line per disk with
//! its id and its absolute path. A directory has a further line with its mount, which earlier releases
//! skip.

use crate::{
    added_disks::read_list,
    data_dir::{if_found, restore_file},
    error::NodeError,
    mounts,
};
use holdfast_io::crashsafe;
use holdfast_replica::drive_of_further_parts;
use holdfast_types::DriveId;
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, Read as _},
    path::{Path, PathBuf, absolute},
    sync::Arc,
};

/// The name of the list in the data directory.
pub const FILE: &str = "opened";
const FIRST_LINE: &str = "holdfast opened disks 1";
const MOUNT_PREFIX: &str = "mount ";

/// The disk that was last opened at each path. Cloned handles share the list.
#[derive(Clone)]
pub struct KnownDisks {
    file: Arc<PathBuf>,
    entries: Arc<Mutex<Entries>>,
}

#[derive(Clone, Default, PartialEq)]
struct Entries {
    paths: BTreeMap<PathBuf, DriveId>,
    /// The [`mounts::identity`] of each directory, from when it was last opened.
    mounts: BTreeMap<DriveId, String>,
}

impl KnownDisks {
    /// Reads the list. A missing file, or one with an unknown version, counts as empty.
    pub fn load(file: PathBuf) -> io::Result<Self> {
        let held = parse(&if_found(read_list(&file, FIRST_LINE))?.unwrap_or_default());
        Ok(Self { file: Arc::new(file), entries: Arc::new(Mutex::new(held)) })
    }

    /// Refuses a blank path if its file system is not mounted or it previously held a disk.
    pub(crate) fn check(&self, path: &Path) -> Result<(), NodeError> {
        let has_parts = || drive_of_further_parts(path).is_some_and(|it| self.at(path) == Some(it));
        if !is_blank(path) || has_parts() {
            return Ok(());
        }
        mounts::check(path)?;
        self.at(path).map_or(Ok(()), |drive| Err(NodeError::BlankDisk { path: path.into(), drive }))
    }

    /// The paths at which disks have been opened.
    pub fn paths(&self) -> Vec<PathBuf> {
        self.entries.lock().paths.keys().cloned().collect()
    }

    /// The disk that was last opened at `path`.
    pub fn at(&self, path: &Path) -> Option<DriveId> {
        let held = self.entries.lock();
        held.paths.get(&absolute(path).ok()?).copied()
    }

    /// The [`mounts::identity`] of a directory when it was last opened.
    pub fn mount_of(&self, drive: DriveId) -> Option<String> {
        self.entries.lock().mounts.get(&drive).cloned()
    }

    /// Records the paths of open disks, and writes markers that reveal a missing mount. This call
    /// blocks.
    pub fn record(&self, disks: impl IntoIterator<Item = (PathBuf, DriveId)>) -> io::Result<()> {
        self.change(|held| {
            for (path, drive) in disks {
                if path.is_dir() {
                    mounts::mark(&path);
                    held.mounts.extend(mounts::identity(&path).map(|mount| (drive, mount)));
                }
                let line = path.to_str().is_some_and(|path| !path.contains('\n'));
                if let (true, Ok(path)) = (line, absolute(&path)) {
                    held.paths.insert(path, drive);
                }
            }
        })
    }

    /// Forgets a removed disk, so that a blank disk at its path counts as new. This call blocks.
    pub fn forget(&self, path: &Path) -> io::Result<()> {
        self.change(|held| {
            absolute(path).map(|path| held.paths.remove(&path)).ok();
        })
    }

    /// Writes the list again if its file was deleted. Returns whether it did. This call blocks.
    pub fn restore(&self) -> io::Result<bool> {
        let held = self.entries.lock();
        Ok(!held.paths.is_empty() && restore_file(&self.file, serialize(&held).as_bytes())?)
    }

    fn change(&self, change: impl FnOnce(&mut Entries)) -> io::Result<()> {
        let mut held = self.entries.lock();
        let mut new = held.clone();
        change(&mut new);
        new.mounts.retain(|drive, _| new.paths.values().any(|it| it == drive));
        if new != *held {
            crashsafe::atomic_write(&self.file, serialize(&new).as_bytes())?;
            *held = new;
        }
        Ok(())
    }
}

/// The number of parts of the disk that the node in `data_dir` last opened at `path`, or else 1.
#[must_use]
pub fn known_parts(data_dir: &Path, path: &Path) -> usize {
    let drive = KnownDisks::load(data_dir.join(FILE)).ok().and_then(|it| it.at(path));
    drive.map_or(1, |it| it.parts().len())
}

/// Whether a directory has no superblock, or a device starts with zeroes. An unreadable device does
/// not count as blank, so that opening it reports the error.
pub(crate) fn is_blank(path: &Path) -> bool {
    /// The size of the area at the start of a device that holds the superblocks.
    const SUPERBLOCK_AREA_BYTES: usize = 8192;
    if !path.exists() {
        // A nonexistent device is reported with a different error.
        return !path.starts_with("/dev");
    }
    if path.is_dir() {
        return !path.join("superblock").exists();
    }
    let mut beginning = [0; SUPERBLOCK_AREA_BYTES];
    let read = File::open(path).and_then(|mut device| device.read_exact(&mut beginning));
    read.is_ok() && beginning.iter().all(|&byte| byte == 0)
}

fn serialize(Entries { paths, mounts }: &Entries) -> String {
    let paths = paths.iter().map(|(path, drive)| format!("{drive} {}\n", path.display()));
    let mounts = mounts.iter().map(|(drive, mount)| format!("{MOUNT_PREFIX}{drive} {mount}\n"));
    format!("{FIRST_LINE}\n{}", paths.chain(mounts).collect::<String>())
}

fn parse(text: &str) -> Entries {
    fn fields(line: &str) -> Option<(DriveId, &str)> {
        let (drive, rest) = line.split_once(' ')?;
        Some((drive.parse().ok()?, rest))
    }
    let mut lines = text.split('\n');
    if lines.next() != Some(FIRST_LINE) {
        return Entries::default();
    }
    let mounts = lines.clone().filter_map(|line| fields(line.strip_prefix(MOUNT_PREFIX)?));
    Entries {
        paths: lines.filter_map(fields).map(|(drive, path)| (path.into(), drive)).collect(),
        mounts: mounts.map(|(drive, mount)| (drive, mount.to_owned())).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_paths_survive_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join(FILE);
        let (one, two) = (DriveId::from_u128(1), DriveId::from_u128(2));
        let opened = KnownDisks::load(file.clone()).unwrap();
        opened.record([("/mnt/a disk".into(), one), ("relative".into(), two)]).unwrap();
        let again = KnownDisks::load(file.clone()).unwrap();
        assert_eq!(again.at(Path::new("/mnt/a disk")), Some(one));
        assert_eq!(again.at(&absolute("relative").unwrap()), Some(two));
        assert_eq!(again.at(Path::new("/mnt")), None);
        again.forget(Path::new("/mnt/a disk")).unwrap();
        assert_eq!(KnownDisks::load(file).unwrap().at(Path::new("/mnt/a disk")), None);
    }

    #[test]
    fn a_blank_path_that_held_a_disk_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let (disk, device) = (dir.path().join("disk"), dir.path().join("device"));
        std::fs::write(&device, [0; 8192]).unwrap();
        let opened = KnownDisks::load(dir.path().join(FILE)).unwrap();
        for path in [&disk, &device] {
            opened.check(path).unwrap();
            opened.record([(path.clone(), DriveId::from_u128(1))]).unwrap();
            let refused = opened.check(path).unwrap_err();
            assert!(matches!(refused, NodeError::BlankDisk { .. }), "{refused}");
            opened.forget(path).unwrap();
            opened.check(path).unwrap();
        }
        opened.record([(disk.clone(), DriveId::from_u128(1))]).unwrap();
        std::fs::create_dir(&disk).unwrap();
        std::fs::write(disk.join("superblock"), "x").unwrap();
        opened.check(&disk).unwrap();
    }
}
