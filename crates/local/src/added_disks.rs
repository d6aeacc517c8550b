//! Persists the disks that were added at run time, so that the next start opens them too.
//!
//! The file `disks` in the data directory has a version line, followed by one line per disk with
//! its capacity limit in bytes (0 for no limit) and its path.

use crate::{
    config::DiskConfig,
    data_dir::{if_found, restore_file},
};
use holdfast_io::{crashsafe, text};
use parking_lot::Mutex;
use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

/// The name of the list in the data directory.
pub const FILE: &str = "disks";
const FIRST_LINE: &str = "holdfast disks 1";

/// Reads the list in a data directory, without locking or changing anything.
///
/// # Errors
/// The list exists and cannot be read.
pub fn added_disks(data_dir: &Path) -> io::Result<Vec<DiskConfig>> {
    AddedDisks::load(data_dir.join(FILE)).map(|list| list.disks())
}

/// The list of added disks. Cloned handles share the same state.
#[derive(Clone)]
pub struct AddedDisks {
    file: Arc<PathBuf>,
    entries: Arc<Mutex<Vec<DiskConfig>>>,
}

impl AddedDisks {
    /// Reads the list. A missing file counts as empty.
    pub fn load(file: PathBuf) -> io::Result<Self> {
        let text = if_found(read_list(&file, FIRST_LINE))?;
        let Some(held) = text.map_or(Some(Vec::new()), |text| parse(&text)) else {
            let message =
                format!("{} is not a disk list that this release can read", file.display());
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        };
        Ok(Self { file: Arc::new(file), entries: Arc::new(Mutex::new(held)) })
    }

    pub fn disks(&self) -> Vec<DiskConfig> {
        self.entries.lock().clone()
    }

    /// Durably adds a disk, and returns whether it was new. This call blocks.
    pub fn add(&self, disk: &DiskConfig) -> io::Result<bool> {
        let lines = disk.path.to_str().is_some_and(|path| !path.contains('\n'));
        if !disk.path.is_absolute() || !lines {
            let message = "a disk path must be absolute and must not contain line breaks";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
        }
        let mut held = self.entries.lock();
        if held.iter().any(|other| other.path == disk.path) {
            return Ok(false);
        }
        let mut new = held.clone();
        new.push(disk.clone());
        self.write(&new)?;
        *held = new;
        Ok(true)
    }

    /// Durably removes a disk. This call blocks.
    pub fn remove(&self, path: &Path) -> io::Result<()> {
        let mut held = self.entries.lock();
        let mut new = held.clone();
        new.retain(|disk| disk.path != path);
        if new.len() != held.len() {
            self.write(&new)?;
            *held = new;
        }
        Ok(())
    }

    /// Writes the list unchanged, which shows that a change can be stored. This call blocks.
    pub fn rewrite(&self) -> io::Result<()> {
        self.write(&self.entries.lock())
    }

    /// Writes the list again if its file was deleted. Returns whether it did. This call blocks.
    pub fn restore(&self) -> io::Result<bool> {
        let held = self.entries.lock();
        Ok(!held.is_empty() && restore_file(&self.file, serialize(&held).as_bytes())?)
    }

    fn write(&self, disks: &[DiskConfig]) -> io::Result<()> {
        crashsafe::atomic_write(&self.file, serialize(disks).as_bytes())
    }
}

fn serialize(disks: &[DiskConfig]) -> String {
    let mut text = format!("{FIRST_LINE}\n");
    for disk in disks {
        let most = disk.capacity_bytes.unwrap_or(0);
        text += &format!("{most} {}\n", disk.path.display());
    }
    text
}

/// Reads a disk list. A file that still starts as the node wrote it keeps its carriage returns,
/// because earlier releases accepted a path that ends in one.
pub(crate) fn read_list(file: &Path, first_line: &str) -> io::Result<String> {
    let bytes = std::fs::read(file)?;
    match bytes.starts_with(format!("{first_line}\n").as_bytes()) {
        true => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        false => Ok(text::decode(&bytes)?.as_str().to_owned()),
    }
}

/// Parses the list. A damaged line is skipped, so that the other disks still open.
fn parse(text: &str) -> Option<Vec<DiskConfig>> {
    let mut lines = text.split('\n').filter(|line| !line.trim().is_empty());
    if lines.next() != Some(FIRST_LINE) {
        return None;
    }
    let disk = |line: &str| {
        let (most, path) = line.split_once(' ')?;
        let most: u64 = most.parse().ok()?;
        Some(DiskConfig { path: path.into(), capacity_bytes: (most > 0).then_some(most) })
    };
    let disks = lines.filter_map(|line| {
        disk(line).or_else(|| {
            tracing::error!(
                line,
                "ignoring a damaged line of the file `{FILE}`; add its disk again"
            );
            None
        })
    });
    Some(disks.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_carriage_return_belongs_to_the_path_unless_the_file_has_crlf() {
        let dir = tempfile::tempdir().unwrap();
        let path = |text: &str| {
            std::fs::write(dir.path().join(FILE), text).unwrap();
            AddedDisks::load(dir.path().join(FILE)).unwrap().disks().remove(0).path
        };
        assert_eq!(path("holdfast disks 1\ndamaged\n0 /a\r\n"), Path::new("/a\r"));
        assert_eq!(path("holdfast disks 1\r\n0 /a\r\n"), Path::new("/a"));
    }

    #[test]
    fn added_disks_survive_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join(FILE);
        let disk = |path: &str, capacity_bytes| DiskConfig { path: path.into(), capacity_bytes };
        let added = AddedDisks::load(file.clone()).unwrap();
        assert!(added.add(&disk("/mnt/a disk", None)).unwrap());
        assert!(added.add(&disk("/mnt/b", Some(1 << 30))).unwrap());
        assert!(!added.add(&disk("/mnt/b", None)).unwrap());
        for path in ["b", "/mnt/\nb"] {
            assert!(added.add(&disk(path, None)).is_err(), "{path:?}");
        }
        let again = AddedDisks::load(file.clone()).unwrap();
        assert_eq!(again.disks(), [disk("/mnt/a disk", None), disk("/mnt/b", Some(1 << 30))]);
        again.remove(Path::new("/mnt/a disk")).unwrap();
        again.remove(Path::new("/mnt/c")).unwrap();
        assert_eq!(AddedDisks::load(file.clone()).unwrap().disks().len(), 1);
        std::fs::write(&file, "holdfast disks 2\n").unwrap();
        assert!(AddedDisks::load(file).is_err());
    }
}
