//! The root of a disk: a directory or a raw block device, and the files opened
//! in it. The log may have a directory of its own, on a faster disk.
//!
//! **A disk has one writer, even after a kill.** A writable file is locked with `flock`, and a
//! device is opened with O_EXCL. The kernel holds both locks until the file's last operation
//! completes, even if the process was killed. A new process therefore cannot open the file while an
//! old write is in flight, and waits for a limited time.

use super::{
    FileId, FileIdentity, OpenMode,
    directory::{Directory, explain, retry_while_busy, writes_in_place},
    filesystem::{Durability, FileSystem},
    parts::NextPart,
};
use rustix::{
    fs::{self, FileType, Mode, OFlags, SeekFrom},
    io::Errno,
};
use std::{
    io,
    os::fd::{AsFd, BorrowedFd, OwnedFd},
    path::{Path, PathBuf},
    time::Duration,
};

/// The name prefix of files that are stored on the separate log disk.
pub const LOG_DISK_PREFIX: &str = "wal-";

/// The maximum number of open files per disk: superblock, log and data, with spare entries.
const FILES_MAX: usize = 64;

/// How long an open waits for a killed process's outstanding I/O on a device. It is short, because
/// the device may simply be mounted, and the user should learn that quickly.
const DEVICE_BUSY_WAIT: Duration = Duration::from_secs(5);

pub(super) struct DiskRoot {
    path: PathBuf,
    kind: RootKind,
    /// A device's length when it was opened.
    device_bytes: Option<u64>,
    /// The directory for files whose names begin with [`LOG_DISK_PREFIX`].
    log_disk: Option<Box<Directory>>,
    files: Vec<OpenFile>,
}

enum RootKind {
    Directory(Box<Directory>),
    /// The device, opened exclusively, and read-only if it cannot be written.
    Device {
        fd: OwnedFd,
        read_only: bool,
    },
}

pub(super) struct OpenFile {
    fd: OwnedFd,
    pub(super) name: String,
    /// The path by which the file was opened.
    pub(super) path: PathBuf,
    pub(super) identity: FileIdentity,
    pub(super) read_only: bool,
    on_log_disk: bool,
    /// The file is copy-on-write, so overwrites need free space.
    pub(super) is_cow: bool,
    pub(super) next: Option<NextPart>,
}

impl OpenFile {
    fn new(fd: OwnedFd, name: &str, path: PathBuf, read_only: bool) -> io::Result<Self> {
        let (name, identity) = (name.to_owned(), FileIdentity::of(&fs::fstat(&fd)?));
        let (on_log_disk, is_cow) = (false, false);
        Ok(Self { fd, name, path, identity, read_only, on_log_disk, is_cow, next: None })
    }

    pub(super) fn fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }

    /// Returns the length of the file or device in bytes.
    pub(super) fn len(&self) -> io::Result<u64> {
        Ok(fs::seek(&self.fd, SeekFrom::End(0))?)
    }
}

/// This process's exclusive hold on a raw device, through which several threads can open it.
pub struct DeviceClaim {
    pub(super) path: PathBuf,
    fd: OwnedFd,
    read_only: bool,
}

impl DeviceClaim {
    /// Opens the device, read-only if it cannot be written.
    ///
    /// # Errors
    /// The device is inaccessible or in use.
    pub fn new(path: &Path) -> io::Result<Self> {
        let cannot = |error| cannot_open(path, error);
        let flags = OFlags::EXCL | OFlags::DIRECT | OFlags::CLOEXEC;
        let writable = retry_while_busy(Errno::BUSY, DEVICE_BUSY_WAIT, || {
            fs::open(path, flags | OFlags::RDWR, Mode::empty())
        });
        Ok(match writable {
            Ok(fd) => Self { path: path.to_owned(), fd, read_only: false },
            Err(Errno::ACCESS | Errno::ROFS | Errno::PERM) => {
                let fd = fs::open(path, flags | OFlags::RDONLY, Mode::empty());
                Self { path: path.to_owned(), fd: fd.map_err(cannot)?, read_only: true }
            }
            Err(Errno::BUSY) => {
                return Err(io::Error::new(
                    io::ErrorKind::ResourceBusy,
                    format!(
                        "device {} is in use (mounted, or held by another process); \
                                 free it or give another",
                        path.display()
                    ),
                ));
            }
            Err(error) => return Err(cannot(error)),
        })
    }

    pub(super) fn root(&self, log_disk: Option<&Path>) -> io::Result<DiskRoot> {
        DiskRoot::new(
            &self.path,
            RootKind::Device { fd: self.fd.try_clone()?, read_only: self.read_only },
            log_disk,
        )
    }
}

fn cannot_open(path: &Path, error: Errno) -> io::Error {
    explain(error, format_args!("cannot open disk {}", path.display()))
}

impl DiskRoot {
    pub(super) fn open(path: &Path, log_disk: Option<&Path>) -> io::Result<Self> {
        let cannot = |error| cannot_open(path, error);
        let stat = fs::stat(path).map_err(cannot)?;
        let kind = match FileType::from_raw_mode(stat.st_mode) {
            FileType::Directory => {
                RootKind::Directory(Box::new(Directory::open(path).map_err(cannot)?))
            }
            FileType::BlockDevice => {
                let DeviceClaim { fd, read_only, .. } = DeviceClaim::new(path)?;
                RootKind::Device { fd, read_only }
            }
            _ => {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidInput,
                    format!("disk {} is neither a directory nor a block device", path.display()),
                ));
            }
        };
        Self::new(path, kind, log_disk)
    }

    fn new(path: &Path, kind: RootKind, log_disk: Option<&Path>) -> io::Result<Self> {
        let cannot = |error| cannot_open(path, error);
        let device_bytes = match &kind {
            RootKind::Directory(_) => None,
            RootKind::Device { fd, .. } => Some(fs::seek(fd, SeekFrom::End(0)).map_err(cannot)?),
        };
        let log_disk = log_disk.map(|path| {
            let cannot =
                |error| explain(error, format_args!("cannot use {} for the log", path.display()));
            Directory::open(path).map(Box::new).map_err(cannot)
        });
        let (path, files) = (path.to_owned(), Vec::new());
        Ok(Self { path, kind, device_bytes, log_disk: log_disk.transpose()?, files })
    }

    /// Returns the log directory or the main one. A raw device has no main directory.
    fn directory(&self, of_log: bool) -> Option<&Directory> {
        match &self.kind {
            _ if of_log => self.log_disk.as_deref(),
            RootKind::Directory(directory) => Some(directory),
            RootKind::Device { .. } => None,
        }
    }

    fn directories(&self) -> impl Iterator<Item = &Directory> {
        [false, true].into_iter().filter_map(|of_log| self.directory(of_log))
    }

    /// How writes of a file become durable.
    pub(super) fn durability(&self, file: FileId) -> Durability {
        let directory = self.directory(self.file(file).on_log_disk);
        directory.map_or(FileSystem::NONE, |directory| directory.file_system).durability
    }

    /// See [`super::Disk::flushes`].
    pub(super) fn flushes(&self, file: FileId) -> bool {
        match self.durability(file) {
            Durability::Write => {
                fs::fstat(self.file(file).fd()).is_ok_and(|stat| super::queue::needs_flushes(&stat))
            }
            Durability::Sync => true,
            Durability::Never => false,
        }
    }

    /// Returns the device's length if `file` refers to the raw device.
    pub(super) fn device_of(&self, file: FileId) -> Option<u64> {
        self.device_bytes.filter(|_| !self.file(file).on_log_disk)
    }

    pub(super) fn is_device(&self) -> bool {
        matches!(self.kind, RootKind::Device { .. })
    }

    pub(super) fn file(&self, file: FileId) -> &OpenFile {
        match self.files.get(file.0 as usize) {
            Some(file) => file,
            None => panic!("{file} is not open in {}", self.path.display()),
        }
    }

    /// Returns the allocatable bytes in the log directory or the main one, or 0 for a device.
    pub(super) fn available(&self, of_log: bool) -> io::Result<u64> {
        let directory = self.directory(of_log);
        directory.map_or(Ok(0), |directory| directory.available(self.is_cow(of_log)))
    }

    /// Returns the allocatable bytes in the directory that holds `file`.
    pub(super) fn available_to(&self, file: FileId) -> io::Result<u64> {
        self.available(self.file(file).on_log_disk)
    }

    /// Returns whether any open file in the log directory, or the main one, is copy-on-write.
    fn is_cow(&self, on_log_disk: bool) -> bool {
        self.files.iter().any(|file| file.is_cow && file.on_log_disk == on_log_disk)
    }

    /// Lists the entries of the root's directories.
    pub(super) fn names(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for directory in self.directories() {
            directory.names(&mut names)?;
        }
        Ok(names)
    }

    pub(super) fn link(&mut self, file: FileId, next: NextPart) {
        self.files[file.0 as usize].next = Some(next);
    }

    /// Opens `name` and all its parts. Reopening a file that is already open for writing returns
    /// the same [`FileId`].
    pub(super) fn open_file(&mut self, name: &str, mode: OpenMode) -> io::Result<FileId> {
        let same = |file: &OpenFile| file.name == name && !file.read_only;
        if mode == OpenMode::Existing
            && let Some(open) = self.files.iter().position(same)
        {
            return Ok(FileId(open as u32));
        }
        let file = self.open_one(name, mode)?;
        if mode != OpenMode::CreateNew {
            self.open_parts(file, mode)?;
        }
        Ok(file)
    }

    pub(super) fn open_one(&mut self, name: &str, mode: OpenMode) -> io::Result<FileId> {
        let read_only = mode == OpenMode::ReadOnly;
        if self.files.len() == FILES_MAX {
            return Err(io::Error::other(format!(
                "a disk cannot have more than {FILES_MAX} files"
            )));
        }
        let on_log_disk = name.starts_with(LOG_DISK_PREFIX);
        let directory = match (&mut self.kind, &mut self.log_disk) {
            (_, Some(directory)) if on_log_disk => directory,
            _ if on_log_disk => {
                let message = "no separate disk was specified for the log";
                return Err(io::Error::new(io::ErrorKind::NotFound, message));
            }
            (RootKind::Directory(directory), _) => directory,
            (RootKind::Device { read_only: true, .. }, _) if !read_only => {
                return Err(explain(
                    Errno::ROFS,
                    format_args!("device {} cannot be written", self.path.display()),
                ));
            }
            (RootKind::Device { fd, .. }, _) => {
                let fd = fd.try_clone()?;
                return Ok(self.add(OpenFile::new(fd, name, self.path.clone(), read_only)?));
            }
        };
        let fd = directory.open_file(name, mode)?;
        let is_cow = directory.file_system.is_cow && !read_only && !writes_in_place(&fd);
        let file = OpenFile::new(fd, name, directory.path.join(name), read_only)?;
        Ok(self.add(OpenFile { is_cow, on_log_disk, ..file }))
    }

    fn add(&mut self, file: OpenFile) -> FileId {
        self.files.push(file);
        FileId((self.files.len() - 1) as u32)
    }

    /// See [`Disk::free_space`](super::Disk::free_space).
    pub(super) fn free_space(&self) -> Option<u64> {
        let copying = [false, true].into_iter().filter(|of_log| self.is_cow(*of_log));
        copying.filter_map(|of_log| self.directory(of_log)).map(Directory::free_space).min()
    }

    /// See [`Disk::warning`](super::Disk::warning).
    pub(super) fn warning(&self) -> Option<String> {
        self.directories().find_map(|directory| directory.file_system.warning())
    }

    /// Describes any deviation from direct, durable writes. It is empty if there is none.
    pub(super) fn describe(&self) -> String {
        let mut all = self.directory(false).map(Directory::describe).unwrap_or_default();
        let log = self.log_disk.as_ref().map(|log| (log.path.display(), log.describe()));
        if let Some((path, details)) = log.filter(|(_, details)| !details.is_empty()) {
            all += &format!("; on {path}{details}");
        }
        all
    }
}
