//! Records which disk was at each path, so that a blank disk at that path is not mistaken for a new
//! one. Device names can change at boot, and a directory may be an unmounted mount point.
//!
//! The file `opened` in the data directory has a version line, followed by one line per disk with
//! its id and its absolute path.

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

/// The disk that was last opened at each path. Cloned handles share the list.
#[derive(Clone)]
pub struct KnownDisks {
    file: Arc<PathBuf>,
    entries: Arc<Mutex<BTreeMap<PathBuf, DriveId>>>,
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
        self.entries.lock().keys().cloned().collect()
    }

    /// The disk that was last opened at `path`.
    pub fn at(&self, path: &Path) -> Option<DriveId> {
        let held = self.entries.lock();
        held.get(&absolute(path).ok()?).copied()
    }

    /// Records the paths of open disks, and writes markers that reveal a missing mount. This call
    /// blocks.
    pub fn record(&self, disks: impl IntoIterator<Item = (PathBuf, DriveId)>) -> io::Result<()> {
        self.change(|held| {
            for (path, drive) in disks {
                if path.is_dir() {
                    mounts::mark(&path);
                }
                let line = path.to_str().is_some_and(|path| !path.contains('\n'));
                if let (true, Ok(path)) = (line, absolute(&path)) {
                    held.insert(path, drive);
                }
            }
        })
    }

    /// Forgets a removed disk, so that a blank disk at its path counts as new. This call blocks.
    pub fn forget(&self, path: &Path) -> io::Result<()> {
        self.change(|held| {
            absolute(path).map(|path| held.remove(&path)).ok();
        })
    }

    /// Writes the list again if its file was deleted. Returns whether it did. This call blocks.
    pub fn restore(&self) -> io::Result<bool> {
        let held = self.entries.lock();
        Ok(!held.is_empty() && restore_file(&self.file, serialize(&held).as_bytes())?)
    }

    fn change(&self, change: impl FnOnce(&mut BTreeMap<PathBuf, DriveId>)) -> io::Result<()> {
        let mut held = self.entries.lock();
        let mut new = held.clone();
        change(&mut new);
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
fn is_blank(path: &Path) -> bool {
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

fn serialize(disks: &BTreeMap<PathBuf, DriveId>) -> String {
    let lines = disks.iter().map(|(path, drive)| format!("{drive} {}\n", path.display()));
    format!("{FIRST_LINE}\n{}", lines.collect::<String>())
}

fn parse(text: &str) -> BTreeMap<PathBuf, DriveId> {
    let mut lines = text.split('\n');
    if lines.next() != Some(FIRST_LINE) {
        return BTreeMap::new();
    }
    let disk = |line: &str| {
        let (drive, path) = line.split_once(' ')?;
        Some((path.into(), drive.parse().ok()?))
    };
    lines.filter_map(disk).collect()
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
