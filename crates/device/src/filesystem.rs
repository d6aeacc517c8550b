//! File systems on devices: made where there is nothing, checked where there is one, mounted.

use crate::{
    Error, ListedDevice,
    contents::{self, Contents},
    mkfs,
    program::run,
    registry,
};
use holdfast_io::{
    mountinfo,
    signature::{DetectedSignature, SignatureUsage},
};
use serde::Serialize;
use std::{
    io,
    path::{Path, PathBuf},
    process::Command,
};

/// One that can be made.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Fs {
    /// The ext4 file system.
    #[default]
    Ext4,
    /// The XFS file system.
    Xfs,
    /// The btrfs file system.
    Btrfs,
}

impl Fs {
    /// On less it is not made, or without its journal.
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
    /// Where; made if it is not there.
    pub dir: PathBuf,
    /// What to make of an empty volume.
    pub fs: Fs,
    /// For the program that makes it.
    pub make_options: Vec<String>,
    /// Those of mount(8), such as `noatime`.
    pub options: Option<String>,
    /// The volume cannot be written: nothing is made or repaired.
    pub read_only: bool,
}

/// Mounts a device. Gives the kind of file system if it was made.
///
/// # Errors
/// The volume holds something that is no file system, or a damaged one; something else is mounted there.
pub async fn mount(device: &ListedDevice, mount: &Mount) -> Result<Option<Fs>, Error> {
    let path = device.top();
    let cannot = || Error::system(format!("mount on {}", mount.dir.display()));
    std::fs::create_dir_all(&mount.dir).map_err(cannot())?;
    let dir = mount.dir.canonicalize().map_err(cannot())?;
    if mountinfo::of_device(path).iter().any(|there| there.dir == dir) {
        return Ok(None);
    }
    if let Some(there) = mountinfo::on(&dir) {
        return Err(Error::Taken { dir, other: there.what });
    }
    let not_empty = |found: String| Error::NotEmpty {
        volume: device.record.order.source.volume.clone(),
        found,
        device: device.name.clone(),
    };
    let mut kind = "";
    let made = match contents::of(device).await? {
        Contents::Nothing if mount.read_only => return Err(not_empty("nothing".to_owned())),
        Contents::Nothing => {
            mkfs::make(mount.fs, &mount.make_options, path)?;
            Some(mount.fs)
        }
        Contents::Unknown => return Err(not_empty("data that is not a file system".to_owned())),
        Contents::Known(found) => match &found[..] {
            [DetectedSignature { usage: SignatureUsage::FileSystem, name, .. }] => {
                // It may be mounted elsewhere already, and is well then.
                kind = name;
                if !mount.read_only && mountinfo::of_device(path).is_empty() {
                    check(name, path)?;
                }
                None
            }
            found => {
                let found: Vec<String> = found.iter().map(ToString::to_string).collect();
                return Err(not_empty(found.join(" and ")));
            }
        },
    };
    let mut command = Command::new("mount");
    let mut options: Vec<&str> = mount.options.iter().map(String::as_str).collect();
    if mount.read_only {
        // What the log of the file system still holds cannot be written to its place.
        options.push(without_log(kind));
    }
    if !options.is_empty() {
        command.arg("-o").arg(options.join(","));
    }
    run(command.arg(path).arg(&dir), &[0])?;
    Ok(made)
}

/// Options to mount a file system without what it would write for that.
fn without_log(kind: &str) -> &'static str {
    match kind {
        "ext3" | "ext4" => "ro,noload",
        "xfs" => "ro,norecovery",
        "btrfs" => "ro,rescue=nologreplay",
        _ => "ro",
    }
}

/// Has a mounted file system use all of its device. Done again, it changes nothing.
///
/// # Errors
/// Nothing is mounted there, or it cannot grow. [`growth_failure`] then returns the error.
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

/// Repairs what can be repaired without a question. XFS looks after itself when it is mounted.
fn check(name: &str, device: &Path) -> Result<(), Error> {
    match name {
        // fsck(8): 1 and 2 are errors that were corrected.
        "ext2" | "ext3" | "ext4" => {
            run(Command::new("fsck.ext4").arg("-p").arg(device), &[0, 1, 2])
        }
        _ => Ok(()),
    }
}

/// Takes a file system off its directory; `at_once` also while it is in use.
pub(crate) fn unmount(dir: &Path, at_once: bool) -> io::Result<()> {
    use rustix::mount::{UnmountFlags, unmount};
    let flags = if at_once { UnmountFlags::DETACH } else { UnmountFlags::empty() };
    Ok(unmount(dir, flags)?)
}
