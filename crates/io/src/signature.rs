//! What a device holds that is not Holdfast's: partition tables, file systems, members of
//! RAIDs and volume groups, encrypted volumes.
//!
//! Each kind of data is known by a constant at a place of its own, most of them near the
//! start of a device, some near its end. The tables here have the places and constants that
//! `blkid` and `wipefs` (util-linux) know, under the same names; one that is short, and so
//! may be there by chance, comes with a check of what is around it.
//!
//! Looking does no I/O: [`HeadAndTail`] holds what was read.

mod attached;
mod containers;
mod filesystems;
mod fingerprint;
mod head_and_tail;
mod partitions;
mod raid;
#[cfg(test)]
mod tests;

pub use attached::{DeviceInstance, forget_partitions};
pub use fingerprint::{Fingerprint, WipeConsent};
pub use head_and_tail::{HEAD_BYTES, HeadAndTail, TAIL_BYTES};

use std::fmt;

/// Where file systems keep a copy of what they are known by, beyond the ends of a device:
/// btrfs, its second and third superblock.
pub const COPIES: [u64; 2] = [64 << 20, 256 << 30];

/// What data is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SignatureUsage {
    /// A partition table.
    Partitions,
    /// A file system, or a part of one.
    FileSystem,
    /// A member of a RAID, a volume group, a pool or a cache.
    Member,
    /// An encrypted volume.
    Encrypted,
    /// Swap space, or a suspended system.
    Swap,
}

/// Something that a device holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DetectedSignature {
    /// Its name, as `blkid` and `lsblk -f` have it.
    pub name: &'static str,
    /// What it is for.
    pub usage: SignatureUsage,
    /// Byte offset of what it is known by.
    pub offset: u64,
}

impl fmt::Display for DetectedSignature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = match self.usage {
            SignatureUsage::Partitions => "a partition table",
            SignatureUsage::FileSystem => "a file system",
            SignatureUsage::Member => "a member of a RAID, volume group or the like",
            SignatureUsage::Encrypted => "an encrypted volume",
            SignatureUsage::Swap => "swap space",
        };
        write!(f, "{what} ({})", self.name)
    }
}

/// Everything that is known by its signature, each name once, in the order of the places.
#[must_use]
pub fn find(ends: &HeadAndTail) -> Vec<DetectedSignature> {
    let tables = [partitions::TABLE, raid::TABLE, containers::TABLE, filesystems::TABLE];
    let mut found: Vec<DetectedSignature> =
        tables.into_iter().flatten().filter_map(|m| m.look(ends)).collect();
    found.sort_by_key(|found| found.offset);
    // A GPT has a boot sector that protects it.
    let has_gpt = found.iter().any(|found| found.name == "gpt");
    let mut names = Vec::new();
    found.retain(|found| {
        let said = names.contains(&found.name) || has_gpt && found.name == "PMBR";
        names.push(found.name);
        !said
    });
    found
}

/// Whatever is at a place of its own.
#[derive(Clone, Copy)]
struct Magic {
    name: &'static str,
    usage: SignatureUsage,
    location: MagicOffset,
    bytes: &'static [u8],
    /// Whether what is around the constant, which is at the offset given, fits.
    check: fn(&HeadAndTail, u64) -> bool,
}

/// Where a constant is.
#[derive(Clone, Copy, Debug)]
enum MagicOffset {
    /// Bytes from the start.
    Start(u64),
    /// The device's size, rounded down to a multiple of `unit`, less `back`.
    End { unit: u64, back: u64 },
}

impl Magic {
    const fn at(
        name: &'static str,
        usage: SignatureUsage,
        offset: u64,
        bytes: &'static [u8],
    ) -> Self {
        Self { name, usage, location: MagicOffset::Start(offset), bytes, check: |_, _| true }
    }

    const fn at_end(
        name: &'static str,
        usage: SignatureUsage,
        (unit, back): (u64, u64),
        bytes: &'static [u8],
    ) -> Self {
        Self { name, usage, location: MagicOffset::End { unit, back }, bytes, check: |_, _| true }
    }

    const fn when(self, check: fn(&HeadAndTail, u64) -> bool) -> Self {
        Self { check, ..self }
    }

    fn offset(&self, size: u64) -> Option<u64> {
        match self.location {
            MagicOffset::Start(offset) => Some(offset),
            MagicOffset::End { unit, back } => (size - size % unit).checked_sub(back),
        }
    }

    fn look(&self, ends: &HeadAndTail) -> Option<DetectedSignature> {
        let offset = self.offset(ends.size())?;
        let there = ends.get(offset, self.bytes.len()) == Some(self.bytes);
        let Self { name, usage, .. } = *self;
        (there && (self.check)(ends, offset)).then_some(DetectedSignature { name, usage, offset })
    }
}
