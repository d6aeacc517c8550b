//! The locks through which a node and its successor on the same machine see each other (ADR 0104).
//!
//! A waiting successor locks the directory `standby` beside the data directory. From release 0.8 on,
//! it also locks `standby/checked`, which says that it has proved that it can take over.

use holdfast_io::{DirLock, dirlock::LOCK_FILE};
use std::{
    fs::{self, File, TryLockError},
    io,
    path::{Path, PathBuf},
};

const CHECKED: &str = "checked";

/// Whether a successor waits for a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Waiting {
    /// No successor waits.
    Nobody,
    /// A successor of release 0.7 or earlier waits, which has checked only its own settings.
    Unchecked,
    /// A successor waits that has proved that it can take over.
    Checked,
}

impl Waiting {
    /// Tests the locks beside `data_dir`. This call blocks.
    ///
    /// # Errors
    /// A lock cannot be tested.
    pub fn at(data_dir: &Path) -> io::Result<Self> {
        let dir = standby_dir(data_dir);
        // Outside Kubernetes, a directory of this name may belong to another node or be a disk.
        let is_foreign =
            |it: fs::DirEntry| it.file_name() != LOCK_FILE && it.file_name() != CHECKED;
        if !is_locked(&dir)? || fs::read_dir(&dir)?.flatten().any(is_foreign) {
            return Ok(Self::Nobody);
        }
        Ok(if is_locked(&dir.join(CHECKED))? { Self::Checked } else { Self::Unchecked })
    }
}

/// Announces a checked successor until the locks are dropped.
///
/// # Errors
/// `ResourceBusy` if another process holds or tests a lock.
pub fn announce(data_dir: &Path) -> io::Result<[DirLock; 2]> {
    let dir = standby_dir(data_dir);
    fs::create_dir_all(dir.join(CHECKED))?;
    // In the other order, this process could vouch for an unchecked successor.
    Ok([DirLock::acquire(&dir)?, DirLock::acquire(&dir.join(CHECKED))?])
}

fn standby_dir(data_dir: &Path) -> PathBuf {
    data_dir.with_file_name("standby")
}

/// Whether a process holds the [`DirLock`] of `dir`.
///
/// # Errors
/// The lock cannot be tested.
pub fn is_locked(dir: &Path) -> io::Result<bool> {
    match File::open(dir.join(LOCK_FILE)).map(|file| file.try_lock_shared()) {
        Ok(Ok(())) => Ok(false),
        Ok(Err(TryLockError::WouldBlock)) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Ok(Err(TryLockError::Error(error))) | Err(error) => Err(error),
    }
}
