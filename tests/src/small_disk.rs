//! Small file systems for disks, whose free space a test controls.
//!
//! Each is an image file, ext4 by default, that is mounted through a loop device. A ballast file in
//! it stands for the space that other users take. This needs root and permission for loop mounts.
//! In the simulation, each is a simulated drive.

use crate::simulation::{control, is_simulated};
use crate::{Error, Result, command, tools};
use rustix::fs::{FallocateFlags, fallocate, ftruncate, statvfs};
use std::fs::{File, OpenOptions};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The number of unmount attempts. The kernel may still be completing a killed process's writes.
const UNMOUNT_TRIES: u32 = 100;
/// The interval between unmount attempts.
const UNMOUNT_RETRY_PAUSE: Duration = Duration::from_millis(50);

/// A mounted file system, unmounted when dropped; its image stays.
#[derive(Debug)]
pub struct SmallDisk {
    mount: PathBuf,
    ballast: File,
    /// The space that the ballast and the disk share.
    usable_bytes: u64,
    /// The ballast's size in bytes, as last set by [`SmallDisk::set_ballast`].
    base: u64,
}

impl SmallDisk {
    /// Creates an ext4 file system of `bytes` in `DIR/NAME.image`, and mounts it on `DIR/NAME`.
    ///
    /// # Errors
    /// Without root, or in a container without loop devices.
    pub fn new(dir: &Path, name: &str, bytes: u64) -> Result<SmallDisk> {
        SmallDisk::made_by(&["mkfs.ext4", "-q", "-m", "0"], dir, name, bytes)
    }

    /// Like `new`, but formats the image with the command `mkfs`.
    ///
    /// # Errors
    /// As [`SmallDisk::new`], or when that program is not installed.
    pub fn made_by(mkfs: &[&str], dir: &Path, name: &str, bytes: u64) -> Result<SmallDisk> {
        let image = dir.join(format!("{name}.image"));
        let mount = dir.join(name);
        std::fs::create_dir(&mount).map_err(Error::io("make a mount point"))?;
        if is_simulated() {
            control(&format!("mount {} {bytes}", mount.display()))?;
        } else {
            tools::succeed(&mut command!("truncate", "--size", bytes.to_string(), &image))?;
            tools::succeed(command!(mkfs[0]).args(&mkfs[1..]).arg(&image))?;
            tools::succeed(&mut command!("mount", "-o", "loop", &image, &mount))?;
        }
        let path = mount.join("ballast");
        let ballast = OpenOptions::new().create_new(true).write(true).open(&path);
        let ballast = ballast.map_err(Error::io("make a ballast"));
        match ballast.and_then(|ballast| Ok((ballast, free(&mount)?))) {
            Ok((ballast, free_bytes)) => {
                Ok(SmallDisk { mount, ballast, usable_bytes: free_bytes, base: 0 })
            }
            Err(error) => {
                unmount(&mount)?;
                Err(error)
            }
        }
    }

    /// Returns the mount point.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.mount
    }

    /// Returns the path for a disk's directory, beside the ballast.
    #[must_use]
    pub fn disk(&self) -> PathBuf {
        self.mount.join("disk")
    }

    /// Returns the space that the ballast and the disk share.
    #[must_use]
    pub fn usable_bytes(&self) -> u64 {
        self.usable_bytes
    }

    /// Resizes the ballast to `bytes`, which frees any space beyond that.
    ///
    /// # Errors
    /// There is not enough free space.
    pub fn set_ballast(&mut self, bytes: u64) -> Result<()> {
        self.base = bytes;
        self.resize(bytes)
    }

    /// Grows the ballast until only `leave` bytes are free.
    ///
    /// # Errors
    /// The allocation fails. Losing the free space to another writer is not an error.
    pub fn fill(&self, leave: u64) -> Result<()> {
        let len = self.ballast.metadata().map_err(Error::io("look at the ballast"))?.len();
        let more = free(&self.mount)?.saturating_sub(leave);
        match self.resize(len + more) {
            Err(Error::Io { source, .. }) if source.kind() == std::io::ErrorKind::StorageFull => {
                Ok(())
            }
            other => other,
        }
    }

    /// Frees the space that [`SmallDisk::fill`] took.
    ///
    /// # Errors
    /// When the file system refuses.
    pub fn undo_fill(&self) -> Result<()> {
        self.resize(self.base)
    }

    /// Makes every change of the file system wait, until [`Self::thaw`].
    ///
    /// # Errors
    /// The file system is frozen already.
    pub fn freeze(&self) -> Result<()> {
        if is_simulated() {
            return self.control("drive", "frozen");
        }
        tools::succeed(&mut command!("fsfreeze", "--freeze", &self.mount)).map(drop)
    }

    /// Undoes [`Self::freeze`], [`Self::hang`], [`Self::slow_down`] and [`Self::fail`]. This is idempotent.
    ///
    /// # Errors
    /// fsfreeze(8) is missing.
    pub fn thaw(&self) -> Result<()> {
        if is_simulated() {
            return self.control("drive", "working");
        }
        tools::run(&mut command!("fsfreeze", "--unfreeze", &self.mount)).map(drop)
    }

    /// Makes a simulated drive hold all changes and direct reads.
    ///
    /// # Errors
    /// The drive is real.
    pub fn hang(&self) -> Result<()> {
        self.control("drive", "hung")
    }

    /// Makes a simulated drive take half a second for each request.
    ///
    /// # Errors
    /// The drive is real.
    pub fn slow_down(&self) -> Result<()> {
        self.control("drive", "slow")
    }

    /// Makes a simulated drive fail all changes and direct reads.
    ///
    /// # Errors
    /// The drive is real.
    pub fn fail(&self) -> Result<()> {
        self.control("drive", "failed")
    }

    /// Limits what a simulated drive does in a second.
    ///
    /// # Errors
    /// The drive is real.
    pub fn cap(&self, requests: u64, bytes: u64) -> Result<()> {
        self.control("cap", &format!("{requests} {bytes}"))
    }

    fn control(&self, verb: &str, values: &str) -> Result<()> {
        control(&format!("{verb} {} {values}", self.mount.display()))
    }

    /// Sets the ballast's length, and allocates all of it.
    fn resize(&self, bytes: u64) -> Result<()> {
        let failed = |error: rustix::io::Errno| Error::io("set the ballast")(error.into());
        if bytes > 0 {
            fallocate(&self.ballast, FallocateFlags::empty(), 0, bytes).map_err(failed)?;
        }
        ftruncate(&self.ballast, bytes).map_err(failed)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // The ballast must be closed, or it would keep the file system busy.
        if let Ok(null) = File::open("/dev/null") {
            self.ballast = null;
        }
        if let Err(error) = unmount(&self.mount) {
            eprintln!("{error}");
        }
    }
}

/// A device's file system, mounted, and unmounted when dropped.
#[derive(Debug)]
pub struct Mounted(PathBuf);

impl Mounted {
    /// Creates the directory `mount`, and mounts `device` on it.
    ///
    /// # Errors
    /// Without root, or where the kernel does not have that file system.
    pub fn new(device: &Path, mount: &Path) -> Result<Mounted> {
        std::fs::create_dir(mount).map_err(Error::io("make a mount point"))?;
        tools::succeed(&mut command!("mount", device, mount))?;
        Ok(Mounted(mount.to_owned()))
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        if let Err(error) = unmount(&self.0) {
            eprintln!("{error}");
        }
    }
}

/// Returns the free space in bytes.
fn free(mount: &Path) -> Result<u64> {
    let stat = statvfs(mount).map_err(|error| Error::io("run statvfs")(error.into()))?;
    Ok(stat.f_bavail * stat.f_frsize)
}

pub(crate) fn unmount(mount: &Path) -> Result<()> {
    if is_simulated() {
        return control(&format!("unmount {}", mount.display()));
    }
    let mut tried = tools::succeed(&mut command!("umount", mount));
    for _ in 1..UNMOUNT_TRIES {
        if tried.is_ok() {
            break;
        }
        std::thread::sleep(UNMOUNT_RETRY_PAUSE);
        tried = tools::succeed(&mut command!("umount", mount));
    }
    tried.map(drop)
}
