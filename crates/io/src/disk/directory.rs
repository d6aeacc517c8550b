//! A directory that holds a disk's files.
//!
//! Files are opened with `O_DIRECT` if the file system supports it, and [`Directory::describe`]
//! reports if it does not. Writable files are locked.

use super::{
    OpenMode,
    filesystem::{Durability, FileSystem},
};
use rustix::{
    fs::{self, FlockOperation, IFlags, Mode, OFlags},
    io::Errno,
};
use std::{
    fmt, io,
    ops::RangeInclusive,
    os::fd::{AsFd, OwnedFd},
    path::{Path, PathBuf},
    thread::sleep,
    time::{Duration, Instant},
};

/// How long an open waits for a killed process's outstanding I/O on the file. The caller holds the
/// directory lock, so no live process should have the file open. A device that takes longer for one
/// write has effectively failed.
const FILE_BUSY_WAIT: Duration = Duration::from_secs(30);
/// The interval between attempts to lock a busy file.
const BUSY_POLL: Duration = Duration::from_millis(20);

/// The bytes that allocation leaves free on a file system. Without them, a full disk could keep the
/// node from replacing its small files, and therefore from restarting.
pub const KEEP_FREE_BYTES: u64 = 4 << 20;
/// The reserve on a copy-on-write file system: a divisor of its size, and bounds in bytes.
const KEEP_FREE_COW: (u64, RangeInclusive<u64>) = (16, 64 << 20..=4 << 30);

/// Only the daemon's user may access the files.
const FILE_MODE: Mode = Mode::RUSR.union(Mode::WUSR);

/// The free space assumed for a file system that does not report its size.
const ASSUMED_FREE_BYTES: u64 = 1 << 60;

pub(super) struct Directory {
    pub(super) path: PathBuf,
    fd: OwnedFd,
    pub(super) file_system: FileSystem,
    /// Whether O_DIRECT is in force.
    direct: bool,
}

/// Adds context for the user to `error`, and keeps its kind.
pub(super) fn explain(error: impl Into<io::Error>, context: impl fmt::Display) -> io::Error {
    let error = error.into();
    io::Error::new(error.kind(), format!("{context}: {error}"))
}

/// Retries `attempt` while another process's I/O still holds the file's lock.
pub(super) fn retry_while_busy<T>(
    busy: Errno,
    wait: Duration,
    mut attempt: impl FnMut() -> Result<T, Errno>,
) -> Result<T, Errno> {
    let start = Instant::now();
    loop {
        match attempt() {
            Err(errno) if errno == busy && start.elapsed() < wait => sleep(BUSY_POLL),
            other => return other,
        }
    }
}

/// Returns whether copy-on-write is disabled for the file (`NOCOW`).
pub(super) fn writes_in_place(file: impl AsFd) -> bool {
    fs::ioctl_getflags(file).is_ok_and(|flags| flags.contains(IFlags::NOCOW))
}

impl Directory {
    pub(super) fn open(path: &Path) -> Result<Self, Errno> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let fd = fs::open(path, flags, Mode::empty())?;
        let file_system = FileSystem::of(&fd)?;
        Ok(Self { path: path.to_owned(), fd, file_system, direct: true })
    }

    /// Appends the names of the directory's entries to `names`.
    pub(super) fn names(&self, names: &mut Vec<String>) -> io::Result<()> {
        for entry in fs::Dir::read_from(&self.fd)? {
            names.push(entry?.file_name().to_string_lossy().into_owned());
        }
        Ok(())
    }

    /// Returns the free space minus the reserve, which is larger for copy-on-write files
    /// (`is_cow`).
    pub(super) fn available(&self, is_cow: bool) -> io::Result<u64> {
        let (free, size) = self.free_and_total()?;
        let keep = match is_cow {
            true => {
                let (part, bounds) = KEEP_FREE_COW;
                (size / part).clamp(*bounds.start(), *bounds.end())
            }
            false => KEEP_FREE_BYTES,
        };
        Ok(free.saturating_sub(keep))
    }

    /// Returns the space available to copy-on-write overwrites. If unknown, it counts as unlimited.
    pub(super) fn free_space(&self) -> u64 {
        let free = self.free_and_total().map_or(ASSUMED_FREE_BYTES, |(free, _)| free);
        free.saturating_sub(KEEP_FREE_BYTES)
    }

    /// Returns the file system's free and total bytes.
    fn free_and_total(&self) -> io::Result<(u64, u64)> {
        let stat = fs::fstatvfs(&self.fd)?;
        if stat.f_blocks == 0 {
            return Ok((ASSUMED_FREE_BYTES, ASSUMED_FREE_BYTES));
        }
        let bytes = |blocks: u64| blocks.saturating_mul(stat.f_frsize);
        Ok((bytes(stat.f_bavail), bytes(stat.f_blocks)))
    }

    pub(super) fn open_file(&mut self, name: &str, mode: OpenMode) -> io::Result<OwnedFd> {
        let path = self.path.join(name);
        if name.is_empty() || name.contains('/') || name.starts_with('.') {
            let message = format!("{name:?} is not a valid file name on a disk");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
        }
        let flags = OFlags::CLOEXEC
            | OFlags::NOFOLLOW
            | match mode {
                OpenMode::Existing => OFlags::RDWR,
                OpenMode::CreateNew => OFlags::RDWR | OFlags::CREATE | OFlags::EXCL,
                OpenMode::ReadOnly => OFlags::RDONLY,
            };
        let verb = if mode == OpenMode::CreateNew { "create" } else { "open" };
        let cannot =
            |error: Errno| explain(error, format_args!("cannot {verb} {}", path.display()));
        let fd = match fs::openat(&self.fd, name, flags | OFlags::DIRECT, FILE_MODE) {
            // O_DIRECT is unsupported. The failed open has still created the file, so drop O_EXCL.
            Err(Errno::INVAL) => {
                self.direct = false;
                let flags = flags.difference(OFlags::EXCL);
                fs::openat(&self.fd, name, flags, FILE_MODE)
            }
            other => other,
        };
        let fd = fd.map_err(cannot)?;
        if mode != OpenMode::ReadOnly {
            let lock = || fs::flock(&fd, FlockOperation::NonBlockingLockExclusive);
            retry_while_busy(Errno::WOULDBLOCK, FILE_BUSY_WAIT, lock).map_err(
                |error| match error {
                    Errno::WOULDBLOCK => io::Error::new(
                        io::ErrorKind::ResourceBusy,
                        format!(
                            "{} is in use by another process, or by unfinished writes of one that \
                         was killed",
                            path.display()
                        ),
                    ),
                    error => explain(error, format_args!("cannot lock {}", path.display())),
                },
            )?;
        }
        if mode == OpenMode::CreateNew && self.file_system.is_cow {
            // NOCOW must be set while the file is empty. If that fails, free space is monitored.
            let flags = fs::ioctl_getflags(&fd).unwrap_or(IFlags::empty());
            let _ = fs::ioctl_setflags(&fd, flags | IFlags::NOCOW);
        }
        if mode == OpenMode::CreateNew {
            // Sync the inode first, then its directory entry.
            fs::fsync(&fd).map_err(cannot)?;
            fs::fsync(&self.fd).map_err(cannot)?;
        }
        Ok(fd)
    }

    /// Describes any deviation from direct, durable writes. It is empty if there is none.
    pub(super) fn describe(&self) -> String {
        let direct = match self.direct {
            true => "",
            false => ", through the page cache (no O_DIRECT on this file system)",
        };
        let name = self.file_system.name;
        match self.file_system.durability {
            Durability::Write => direct.to_owned(),
            Durability::Sync => format!("{direct}, a sync after each write of the log ({name})"),
            Durability::Never => format!("{direct}, nothing durable ({name})"),
        }
    }
}
