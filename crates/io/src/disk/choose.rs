//! The selection of a disk's I/O backend when the disk is opened.

use super::{
    DeviceClaim, Disk,
    root::DiskRoot,
    sectors,
    threads::ThreadsDisk,
    uring::{RingError, UringDisk},
};
use crate::buf::BufPool;
use std::{fmt, io, path::Path, str::FromStr};

/// The I/O backend that the user requested.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BackendChoice {
    /// Selects the first available of io_uring with registered buffers, io_uring without them
    /// (under a low memory lock limit), and the thread pool.
    #[default]
    Auto,
    /// io_uring with registered buffers, or an error.
    Uring,
    /// io_uring without registered buffers, or an error.
    UringUnregistered,
    /// The thread pool.
    Threads,
}

impl BackendChoice {
    const NAMES: [(Self, &str); 4] = [
        (Self::Auto, "auto"),
        (Self::Uring, "io_uring"),
        (Self::UringUnregistered, "io_uring-unregistered"),
        (Self::Threads, "threads"),
    ];
}

impl fmt::Display for BackendChoice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let named = Self::NAMES.iter().find(|(choice, _)| choice == self);
        f.write_str(named.map_or("", |(_, name)| name))
    }
}

/// The error for an unknown [`BackendChoice`] name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "unknown disk backend {0:?}; valid backends are {names}",
    names = BackendChoice::NAMES.map(|(_, name)| name).join(", ")
)]
pub struct UnknownBackend(String);

impl FromStr for BackendChoice {
    type Err = UnknownBackend;

    fn from_str(s: &str) -> Result<Self, UnknownBackend> {
        let named = Self::NAMES.iter().find(|(_, name)| *name == s);
        named.map(|(choice, _)| *choice).ok_or_else(|| UnknownBackend(s.into()))
    }
}

/// Opens the directory or raw block device `root`. [`Disk::describe`] reports the chosen backend
/// and the reason. The arenas of `pools` are registered if possible, but unregistered buffers work
/// too.
///
/// The disk belongs to the thread that opens it. A directory's owner holds a
/// [`DirLock`](crate::DirLock) on it; a device is opened exclusively here.
///
/// # Errors
/// The root is missing, neither directory nor device, may not be opened, is
/// in use, or has sectors above 4 KiB; or the backend asked for does not work here. The message names the
/// root and what to do.
pub fn open_disk(
    root: &Path,
    choice: BackendChoice,
    pools: &[BufPool],
) -> io::Result<Box<dyn Disk>> {
    open_disk_with_log(root, None, choice, pools)
}

/// As [`open_disk`], with a directory on another disk for the log. Several disks may share it.
///
/// # Errors
/// The errors of `open_disk`, for either path.
pub fn open_disk_with_log(
    root: &Path,
    log_disk: Option<&Path>,
    choice: BackendChoice,
    pools: &[BufPool],
) -> io::Result<Box<dyn Disk>> {
    [Some(root), log_disk].into_iter().flatten().try_for_each(sectors::check)?;
    start_backend(DiskRoot::open(root, log_disk)?, choice, pools)
}

impl DeviceClaim {
    /// Opens the device for the calling thread, like [`open_disk_with_log`].
    ///
    /// # Errors
    /// As for that function.
    pub fn open(
        &self,
        log_disk: Option<&Path>,
        choice: BackendChoice,
        pools: &[BufPool],
    ) -> io::Result<Box<dyn Disk>> {
        [Some(&*self.path), log_disk].into_iter().flatten().try_for_each(sectors::check)?;
        start_backend(self.root(log_disk)?, choice, pools)
    }
}

fn start_backend(
    root: DiskRoot,
    choice: BackendChoice,
    pools: &[BufPool],
) -> io::Result<Box<dyn Disk>> {
    pools.iter().for_each(BufPool::prefer_large_pages);
    let pools = (choice != BackendChoice::UringUnregistered).then_some(pools);
    if choice == BackendChoice::Threads {
        return Ok(Box::new(ThreadsDisk::open(root, "asked for".to_owned())?));
    }
    match UringDisk::open(root, pools) {
        Ok(disk) if choice == BackendChoice::Uring && !disk.is_registered() => {
            Err(io::Error::other(format!(
                "registered buffers were requested but are unavailable: {}",
                disk.describe()
            )))
        }
        Ok(disk) => Ok(Box::new(disk)),
        Err((root, why)) if choice == BackendChoice::Auto => {
            Ok(Box::new(ThreadsDisk::open(root, why.to_string())?))
        }
        Err((_, RingError::Refused(why))) => Err(io::Error::new(
            why.kind(),
            format!("io_uring was requested but is unavailable: {why}"),
        )),
        Err((_, why)) => Err(io::Error::new(io::ErrorKind::Unsupported, why.to_string())),
    }
}
