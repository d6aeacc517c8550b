//! Formats empty devices, and checks, mounts and grows their file systems.

use crate::{
    Error, ListedDevice, atomic_pages,
    contents::{self, Contents},
    mkfs,
    pin::Pin,
    program::run,
    registry, superblock,
};
use holdfast_io::{
    mountinfo,
    signature::{DetectedSignature, SignatureUsage},
};
use rustix::fs::{Mode, OFlags, open};
use serde::{Deserialize, Serialize};
use std::{
    fs::File,
    io::{self, Seek as _, SeekFrom},
    path::{Path, PathBuf},
    process::Command,
};

/// A mount grows a file system only if its device is at least this much larger, because file
/// systems may leave a small remainder unused.
const GROWTH_BYTES_MIN: u64 = 4 << 20;

/// A type of file system that Holdfast can create. The comments on the variants are help texts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Fs {
    /// ext4.
    #[default]
    Ext4,
    /// XFS, for 300 MiB and more.
    Xfs,
    /// btrfs, for 110 MiB and more.
    Btrfs,
}

impl Fs {
    /// Returns the minimum device size. On a smaller device, `mkfs` fails or omits the journal.
    #[must_use]
    pub fn bytes_min(self) -> u64 {
        match self {
            Self::Ext4 => 16 << 20,
            Self::Xfs => 300 << 20,
            Self::Btrfs => 128 << 20,
        }
    }
}

/// How to mount a device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mount {
    /// The mount point, which is created if it is missing.
    pub dir: PathBuf,
    /// The file system with which an empty volume is formatted.
    pub fs: Fs,
    /// Additional arguments for `mkfs`.
    pub make_options: Vec<String>,
    /// Whether aligned pages must never tear. An empty volume gets suitable clusters, so `fs` must be
    /// ext4, and a file system or device that could split a page is refused.
    pub atomic_pages: bool,
    /// Options for mount(8), such as `noatime`.
    pub options: Option<String>,
    /// Whether the volume is read-only, in which case it is neither formatted nor repaired.
    pub read_only: bool,
}

/// Mounts a device, and returns the kind of file system if the device had to be formatted.
///
/// The file system may have the UUID of one that is already mounted, as a clone does. A writable
/// file system that is smaller than its device is grown; [`growth_failure`] reports if that fails.
///
/// # Errors
/// The volume holds other data than a file system, its file system is damaged, the mount point
/// is occupied, or the requested atomic pages are not possible.
pub async fn mount(device: &ListedDevice, mount: &Mount) -> Result<Option<Fs>, Error> {
    let path = device.top();
    let cannot = || Error::system(format!("mount on {}", mount.dir.display()));
    let check_pages = |is_empty| match mount.atomic_pages {
        true => atomic_pages::check(device, mount, is_empty),
        false => Ok(()),
    };
    let _pin = Pin::of(device)?;
    if let Ok(dir) = mount.dir.canonicalize() {
        if mountinfo::of_device(path).iter().any(|there| there.dir == dir) {
            return check_pages(false).map(|()| None);
        }
        if let Some(there) = mountinfo::on(&dir) {
            return Err(Error::Taken { dir, other: there.what });
        }
    }
    let found = file_system(device, mount.read_only).await?;
    check_pages(found.is_none())?;
    // The refusals come before this first change.
    std::fs::create_dir_all(&mount.dir).map_err(cannot())?;
    let dir = mount.dir.canonicalize().map_err(cannot())?;
    let (kind, made) = (found.unwrap_or_default(), found.is_none().then_some(mount.fs));
    let is_first_mount = found.is_some() && mountinfo::of_device(path).is_empty();
    if made.is_some() {
        let mut options = mount.make_options.clone();
        if mount.atomic_pages {
            options.extend(atomic_pages::make_options());
        }
        mkfs::make(mount.fs, &options, path)?;
    } else if is_first_mount && !mount.read_only {
        // A file system that is already mounted elsewhere needs no check.
        check(kind, path)?;
    }
    if is_first_mount && kind == "btrfs" {
        separate_btrfs(path, mount.read_only).map_err(Error::system(format!(
            "mount {} beside another btrfs file system with the same UUID",
            device.name.display()
        )))?;
    }
    let mut command = Command::new("mount");
    let mut options: Vec<&str> = mount.options.iter().map(String::as_str).collect();
    if mount.read_only {
        // The journal cannot be replayed on a read-only device.
        options.push(no_replay_options(kind));
    }
    if kind == "xfs" {
        options.push("nouuid");
    }
    let is_writable = !options.iter().flat_map(|list| list.split(',')).any(|option| option == "ro");
    let must_grow = is_first_mount && is_writable && is_smaller_than_device(kind, path);
    if !options.is_empty() {
        command.arg("-o").arg(options.join(","));
    }
    run(command.arg(path).arg(&dir), &[0])?;
    // The kernel has the last word, because `mke2fs.conf` can set mount options too.
    if let Err(refusal) = check_pages(false) {
        unmount(&dir, true).map_err(cannot())?;
        return Err(refusal);
    }
    if must_grow && let Err(error) = grow(device, &dir) {
        let volume = &device.record.order.source.volume;
        tracing::warn!(volume, %error, "the file system is mounted, but cannot grow to the volume's size");
    }
    Ok(made)
}

/// Returns the type of the device's file system, or `None` if the device may be formatted.
async fn file_system(
    device: &ListedDevice,
    read_only: bool,
) -> Result<Option<&'static str>, Error> {
    let found = match contents::of(device).await? {
        Contents::Nothing if read_only => "nothing".to_owned(),
        Contents::Nothing => return Ok(None),
        Contents::Unknown => "data that is not a file system".to_owned(),
        Contents::Known(found) => match found[..] {
            [DetectedSignature { usage: SignatureUsage::FileSystem, name, .. }] => {
                return Ok(Some(name));
            }
            _ => found.iter().map(ToString::to_string).collect::<Vec<_>>().join(" and "),
        },
    };
    let volume = device.record.order.source.volume.clone();
    Err(Error::NotEmpty { volume, found, device: device.name.clone() })
}

fn is_smaller_than_device(kind: &str, path: &Path) -> bool {
    let Ok(mut device) = File::open(path) else { return false };
    let sizes = superblock::size_bytes(kind, &device).zip(device.seek(SeekFrom::End(0)).ok());
    sizes.is_some_and(|(used, available)| used.saturating_add(GROWTH_BYTES_MIN) <= available)
}

/// Changes the UUID of a btrfs file system if the kernel would otherwise refuse it as a duplicate.
fn separate_btrfs(path: &Path, read_only: bool) -> io::Result<()> {
    if !superblock::is_duplicate_btrfs(&File::open(path)?)? {
        return Ok(());
    }
    let access = if read_only { OFlags::RDONLY } else { OFlags::RDWR };
    match open(path, access | OFlags::EXCL | OFlags::CLOEXEC, Mode::empty()) {
        // The mounted file system is this very device, in another mount namespace.
        Err(rustix::io::Errno::BUSY) => Ok(()),
        Err(error) => Err(error.into()),
        Ok(_) if read_only => Err(io::Error::other(
            "a read-only device needs Linux 6.7 for that; mount a clone, or use another machine",
        )),
        Ok(device) => superblock::renew_btrfs_uuid(&device.into()),
    }
}

/// Returns the options that mount a file system read-only without replaying its journal.
fn no_replay_options(kind: &str) -> &'static str {
    match kind {
        "ext3" | "ext4" => "ro,noload",
        "xfs" => "ro,norecovery",
        "btrfs" => "ro,rescue=nologreplay",
        _ => "ro",
    }
}

/// Grows a mounted file system to the size of its device. The call is idempotent.
///
/// # Errors
/// Nothing is mounted on `dir`, or the resize fails. [`growth_failure`] then returns the error.
pub fn grow(device: &ListedDevice, dir: &Path) -> Result<(), Error> {
    let grown = resize(device, dir);
    let note = registry::file(&device.record.order.source.volume, "growth");
    // The note only feeds health reports, and the caller gets the error anyway.
    let _ = match &grown {
        Ok(()) => std::fs::remove_file(note),
        Err(error) => std::fs::write(note, error.to_string()),
    };
    grown
}

/// Returns why the latest [`grow`] on this device failed, if it did.
#[must_use]
pub fn growth_failure(device: &ListedDevice) -> Option<String> {
    std::fs::read_to_string(registry::file(&device.record.order.source.volume, "growth")).ok()
}

fn resize(device: &ListedDevice, dir: &Path) -> Result<(), Error> {
    let there = mountinfo::on(dir).ok_or_else(|| {
        Error::system(format!("grow the file system on {}", dir.display()))(
            io::ErrorKind::NotFound.into(),
        )
    })?;
    let mut command = match there.kind.as_str() {
        "xfs" => Command::new("xfs_growfs"),
        "btrfs" => {
            let mut command = Command::new("btrfs");
            command.args(["filesystem", "resize", "max"]);
            command
        }
        _ => return run(Command::new("resize2fs").arg(device.top()), &[0]),
    };
    run(command.arg(dir), &[0])
}

/// Runs the repairs that need no confirmation. XFS recovers by itself when it is mounted.
fn check(name: &str, device: &Path) -> Result<(), Error> {
    match name {
        // fsck(8): 1 and 2 are errors that were corrected.
        "ext2" | "ext3" | "ext4" => {
            run(Command::new("fsck.ext4").arg("-p").arg(device), &[0, 1, 2])
        }
        _ => Ok(()),
    }
}

/// Unmounts `dir`. With `at_once`, the unmount is lazy and succeeds even if it is in use.
pub(crate) fn unmount(dir: &Path, at_once: bool) -> io::Result<()> {
    use rustix::mount::{UnmountFlags, unmount};
    let flags = if at_once { UnmountFlags::DETACH } else { UnmountFlags::empty() };
    Ok(unmount(dir, flags)?)
}
