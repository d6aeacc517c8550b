//! What the file system below a directory keeps of what it says: when a write is
//! durable there, and whether space that was allocated stays ours.
//!
//! What is not known to hold is not relied on: a file system that is not in the
//! table gets a sync after each durable write.
//!
//! - FUSE and virtiofs sync a write with RWF_DSYNC only when it returns at once;
//!   io_uring's are answered when they are written. btrfs has had the same
//!   fault. Stacked file systems do as what lies below them.
//! - Where a write goes to a new place (btrfs, bcachefs, ZFS), an allocation is
//!   used up by the first write, and overwriting takes space again. btrfs can be
//!   told to write a file in place.

use rustix::{fs::fstatfs, io};
use std::{
    fs::read_to_string,
    os::fd::{AsFd, AsRawFd},
};

/// How a write becomes durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Durability {
    /// The write is asked to be (RWF_DSYNC).
    Write,
    /// A sync follows it.
    Sync,
    /// Not at all: the file system is in memory, or told to forget syncs.
    Never,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FileSystem {
    pub(super) name: &'static str,
    pub(super) durability: Durability,
    /// Data that is overwritten goes to a new place, which takes space.
    pub(super) copies: bool,
    /// A sync empties the cache of the device below.
    flushes: bool,
}

/// Numbers of `linux/magic.h` and of those outside the kernel's tree.
const KNOWN: [(u32, FileSystem); 18] = {
    use Durability::{Never, Sync, Write};
    const fn of(name: &'static str, durability: Durability, copies: bool) -> FileSystem {
        FileSystem { name, durability, copies, flushes: true }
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
    /// A device that is written as it is.
    pub(super) const NONE: Self = Self::new("none", Durability::Write);
    const UNKNOWN: Self = Self::new("an unknown file system", Durability::Sync);

    const fn new(name: &'static str, durability: Durability) -> Self {
        Self { name, durability, copies: false, flushes: true }
    }

    /// That of an open directory.
    pub(super) fn of(directory: impl AsFd) -> io::Result<Self> {
        // The number has 32 bits, whatever the field has.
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

    /// What somebody who keeps data here must know.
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

/// Options of the file system that a directory is on; empty where `/proc` does not say.
fn mount_options(directory: impl AsFd) -> String {
    // By the number of its mount: a device number is not that of the mount on btrfs.
    let about = format!("/proc/self/fdinfo/{}", directory.as_fd().as_raw_fd());
    let about = read_to_string(about).unwrap_or_default();
    let mount = about.lines().find_map(|line| line.strip_prefix("mnt_id:")).map(str::trim);
    // Fields of proc(5): the first is the mount's, the last has what belongs to the file system.
    let mounts = read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let line = mounts.lines().find(|line| line.split(' ').next() == mount);
    line.and_then(|line| line.rsplit(' ').next()).unwrap_or_default().to_owned()
}
