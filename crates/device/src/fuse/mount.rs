//! Creates a FUSE file system with one file, as a detached mount.
//!
//! The mount is in no directory tree, so no process can run into it after its server has died. It
//! disappears when its last descriptor is closed.
//!
//! The file has a distinct name, because mkfs.btrfs treats loop devices whose backing files have
//! the same path as one device.

use super::message::DATA_BYTES_MAX;
use rustix::{
    fs::{AtFlags, Mode, OFlags, open, openat, statat},
    mount::{
        FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsconfig_set_string, fsmount,
        fsopen,
    },
};
use std::{
    fs::File,
    io,
    os::fd::{AsFd as _, AsRawFd as _, BorrowedFd, OwnedFd},
};

/// A FUSE mount that is not attached to any directory.
#[derive(Debug)]
pub(crate) struct DetachedMount {
    root: OwnedFd,
    file: String,
}

/// Creates the mount, and returns it with its `/dev/fuse` channel, which the caller must serve.
pub(crate) fn tree(name: &str) -> io::Result<(OwnedFd, DetachedMount)> {
    let flags = OFlags::RDWR | OFlags::CLOEXEC | OFlags::NONBLOCK;
    let channel = open("/dev/fuse", flags, Mode::empty())?;
    let fs = fsopen("fuse", FsOpenFlags::FSOPEN_CLOEXEC)?;
    let (number, most) = (channel.as_raw_fd().to_string(), DATA_BYTES_MAX.to_string());
    for (key, value) in [
        ("source", name),
        ("fd", &number),
        ("rootmode", "40700"),
        ("user_id", "0"),
        ("group_id", "0"),
        ("max_read", &most),
    ] {
        fsconfig_set_string(&fs, key, value)?;
    }
    fsconfig_create(&fs)?;
    let attributes = MountAttrFlags::MOUNT_ATTR_NOSUID
        | MountAttrFlags::MOUNT_ATTR_NODEV
        | MountAttrFlags::MOUNT_ATTR_NOEXEC;
    let root = fsmount(&fs, FsMountFlags::FSMOUNT_CLOEXEC, attributes)?;
    Ok((channel, DetachedMount { root, file: name.to_owned() }))
}

impl DetachedMount {
    /// Wraps the [`Self::root`] that another process passed on.
    pub(crate) fn inherited(root: OwnedFd, name: &str) -> Self {
        Self { root, file: name.to_owned() }
    }

    /// The descriptor that keeps the mount alive.
    pub(crate) fn root(&self) -> BorrowedFd<'_> {
        self.root.as_fd()
    }

    /// Makes the kernel refresh the file's size. Like every access to the file, this blocks until
    /// the FUSE server replies.
    pub(crate) fn refresh_size(&self) -> io::Result<()> {
        statat(&self.root, &self.file, AtFlags::empty())?;
        Ok(())
    }

    /// Opens the file.
    pub(crate) fn open(&self) -> io::Result<File> {
        let flags = OFlags::RDWR | OFlags::DIRECT | OFlags::CLOEXEC;
        self.refresh_size()?;
        Ok(File::from(openat(&self.root, &self.file, flags, Mode::empty())?))
    }
}
