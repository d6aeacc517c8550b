//! The guarantees of each file system: how a write becomes durable, and whether preallocated space
//! stays reserved.
//!
//! The default is conservative: on a file system that is not in the table, a sync follows each
//! durable write.
//!
//! - FUSE and virtiofs honour `RWF_DSYNC` only for synchronous writes, and complete io_uring's
//!   writes without syncing. btrfs has had the same bug. Stacked file systems inherit the behaviour
//!   of the lower one.
//! - On copy-on-write file systems (btrfs, bcachefs, ZFS), the first write uses up a preallocation,
//!   and each overwrite needs new space. btrfs can disable copy-on-write per file.

use rustix::{fs::fstatfs, io};
use std::{
    fs::read_to_string,
    os::fd::{AsFd, AsRawFd},
};

/// How a write becomes durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Durability {
    /// The write uses `RWF_DSYNC`.
    Write,
    /// A sync follows the write.
    Sync,
    /// Writes are never durable, because the file system is in memory or ignores syncs.
    Never,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FileSystem {
    pub(super) name: &'static str,
    pub(super) durability: Durability,
    /// The file system is copy-on-write, so overwrites need free space.
    pub(super) is_cow: bool,
    /// A sync flushes the device's write cache.
    flushes: bool,
}

/// The known file systems by magic number, from `linux/magic.h` or their out-of-tree sources.
const KNOWN: [(u32, FileSystem); 18] = {
    use Durability::{Never, Sync, Write};
    const fn of(name: &'static str, durability: Durability, is_cow: bool) -> FileSystem {
        FileSystem { name, durability, is_cow, flushes: true }
    }
    [
        (0xef53, of("ext4", Write, false)),
        (0x5846_5342, of("xfs", Write, false)),
        (0x0102_1994, of("tmpfs", Never, false)),
        (0x8584_58f6, of("ramfs", Never, false)),
        (0x9123_683e, of("btrfs", Sync, true)),
        (0xca45_1a4e, of("bcachefs", Sync, true)),
        (0x2fc1_2fc1, of("zfs", Sync, true)),
        (0xf2f5_2010, of("f2fs", Sync, false)),
        (0x6573_5546, of("fuse or virtiofs", Sync, false)),
        (0x794c_7630, of("overlayfs", Sync, false)),
        (0xf15f, of("ecryptfs", Sync, false)),
        (0x0102_1997, of("9p", Sync, false)),
        (0x6969, of("nfs", Sync, false)),
        (0xff53_4d42, of("cifs", Sync, false)),
        (0xfe53_4d42, of("smb", Sync, false)),
        (0x00c3_6400, of("ceph", Sync, false)),
        (0x0bd0_0bd0, of("lustre", Sync, false)),
        (0x0116_1970, of("gfs2", Sync, false)),
    ]
};

impl FileSystem {
    /// A raw block device.
    pub(super) const NONE: Self = Self::new("none", Durability::Write);
    const UNKNOWN: Self = Self::new("an unknown file system", Durability::Sync);

    const fn new(name: &'static str, durability: Durability) -> Self {
        Self { name, durability, is_cow: false, flushes: true }
    }

    /// Identifies the file system of an open directory.
    pub(super) fn of(directory: impl AsFd) -> io::Result<Self> {
        // The magic number has 32 bits, regardless of the field's width.
        let magic = fstatfs(&directory)?.f_type as u32;
        let known = KNOWN.iter().find(|(number, _)| *number == magic);
        let mut found = known.map_or(Self::UNKNOWN, |(_, found)| *found);
        let options = mount_options(directory);
        let has = |option| options.split(',').any(|given| given == option);
        if found.name == "overlayfs" && (has("volatile") || has("fsync=volatile")) {
            found.durability = Durability::Never;
        }
        found.flushes = !has("nobarrier") && !has("barrier=0");
        Ok(found)
    }

    /// Returns a warning for the operator if acknowledged writes can be lost.
    pub(super) fn warning(&self) -> Option<String> {
        let Self { name, durability, flushes, .. } = self;
        if *durability == Durability::Never {
            return Some(format!(
                "{name} is not durable: acknowledged writes are lost when the machine stops; use \
                 a directory on persistent storage"
            ));
        }
        (!flushes).then(|| {
            format!(
                "this {name} is mounted without barriers: a power failure can lose acknowledged \
                 writes unless the disk's cache is non-volatile; mount it without `nobarrier`"
            )
        })
    }
}

/// Returns the mount options of a directory's file system, or nothing if `/proc` lacks them.
fn mount_options(directory: impl AsFd) -> String {
    // Look up by mount id, because on btrfs a file's device number differs from its mount's.
    let about = format!("/proc/self/fdinfo/{}", directory.as_fd().as_raw_fd());
    let about = read_to_string(about).unwrap_or_default();
    let mount = about.lines().find_map(|line| line.strip_prefix("mnt_id:")).map(str::trim);
    // The first field is the mount id, and the last holds the superblock options (proc(5)).
    let mounts = read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let line = mounts.lines().find(|line| line.split(' ').next() == mount);
    line.and_then(|line| line.rsplit(' ').next()).unwrap_or_default().to_owned()
}
