//! Checks that the next start would find the files that a disk has open.
//!
//! An open file keeps working after it is deleted, renamed or mounted over, so no I/O error ever
//! reports these faults. A [`BackingFile`] holds no descriptor and no lock. Another thread can
//! therefore check it, and a file system that hangs does not block the shard.

use super::{FileId, root::DiskRoot};
use crate::buf::{BufMut, BufPool};
use rustix::{
    fs::{self, FileType, Mode, OFlags, SeekFrom, Stat},
    io::Errno,
};
use std::{
    io,
    os::fd::OwnedFd,
    path::{Path, PathBuf},
};

/// Identifies a file, directory or block device independently of its path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileIdentity {
    /// The device number of a block device. Its node in `/dev` may be recreated at any time.
    Device(u64),
    /// The device number of the file system, and the inode number.
    Inode(u64, u64),
}

impl FileIdentity {
    /// Returns the identity of the file that `path` now refers to, following symbolic links. This
    /// call blocks.
    ///
    /// # Errors
    /// Those of stat(2).
    pub fn at(path: &Path) -> io::Result<Self> {
        Ok(Self::of(&fs::stat(path)?))
    }

    pub(super) fn of(stat: &Stat) -> Self {
        match FileType::from_raw_mode(stat.st_mode) {
            FileType::BlockDevice => Self::Device(stat.st_rdev),
            _ => Self::Inode(stat.st_dev, stat.st_ino),
        }
    }
}

/// An open file or device of a disk.
#[derive(Clone, Debug)]
pub struct BackingFile {
    path: PathBuf,
    identity: FileIdentity,
    needed_bytes: u64,
}

/// Why the next start could not use a [`BackingFile`].
#[derive(Debug, thiserror::Error)]
pub enum BackingFault {
    /// The path does not exist, or the file cannot be opened.
    #[error("{} is no longer accessible: {}", .0.display(), .1)]
    Inaccessible(PathBuf, io::Error),
    /// The open file is intact, but the path refers to a different file.
    #[error("{} now names another file or device", .0.display())]
    Replaced(PathBuf),
    /// The open file itself has lost data.
    #[error("{} has shrunk to {bytes} bytes, and the disk needs {needed_bytes}", path.display())]
    Truncated {
        /// The file or device.
        path: PathBuf,
        /// The current length of the file or device.
        bytes: u64,
        /// The length that the disk uses.
        needed_bytes: u64,
    },
}

impl BackingFile {
    /// Checks that the path still names the open file, and that the file is long enough. Blocks.
    ///
    /// # Errors
    /// The fault that was found.
    pub fn check(&self) -> Result<(), BackingFault> {
        let Self { path, identity, needed_bytes } = self.clone();
        let inaccessible = |error| BackingFault::Inaccessible(path.clone(), error);
        if FileIdentity::at(&path).map_err(inaccessible)? != identity {
            return Err(BackingFault::Replaced(path));
        }
        let length = || Ok(fs::seek(open(&path)?, SeekFrom::End(0))?);
        match length().map_err(inaccessible)? {
            bytes if bytes < needed_bytes => {
                Err(BackingFault::Truncated { path, bytes, needed_bytes })
            }
            _ => Ok(()),
        }
    }
}

/// Reads the first `bytes` (a multiple of 4096) of a file or device without locking it, bypassing
/// the page cache where possible. Bytes beyond the end are zero. Blocks.
///
/// # Errors
/// Those of open(2) and pread(2).
pub fn read_start(path: &Path, bytes: usize) -> io::Result<BufMut> {
    let mut buf = BufPool::new(0).alloc(bytes);
    let read = rustix::io::pread(open(path)?, &mut buf[..], 0)?;
    buf[read..].fill(0);
    Ok(buf)
}

fn open(path: &Path) -> Result<OwnedFd, Errno> {
    // NONBLOCK keeps a FIFO at this path from blocking the caller.
    let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NONBLOCK;
    match fs::open(path, flags | OFlags::DIRECT, Mode::empty()) {
        Err(Errno::INVAL) => fs::open(path, flags, Mode::empty()),
        other => other,
    }
}

impl DiskRoot {
    /// See [`Disk::backing`](super::Disk::backing).
    pub(super) fn backing(&self, file: FileId, mut needed_bytes: u64) -> Vec<BackingFile> {
        let mut parts = Vec::new();
        let mut next = Some(file);
        while let Some(file) = next.map(|file| self.file(file)) {
            let bytes = file.next.map_or(needed_bytes, |next| next.end.min(needed_bytes));
            let (path, identity) = (file.path.clone(), file.identity);
            parts.push(BackingFile { path, identity, needed_bytes: bytes });
            needed_bytes -= bytes;
            next = file.next.map(|next| next.file);
        }
        parts
    }
}
