//! Detects foreign data on a device: partition tables, file systems, members of RAID arrays and
//! volume groups, and encrypted volumes.
//!
//! Each format has a magic number at a fixed offset, usually near the start of the device and
//! sometimes near its end. The tables use the same offsets, magic numbers and names as `blkid` and
//! `wipefs` (util-linux). A short magic number could occur by chance, so the fields around it are
//! checked too.
//!
//! Detection performs no I/O. It examines the data in a [`HeadAndTail`].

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
pub use fingerprint::{BadFingerprint, Fingerprint, WipeConsent};
pub use head_and_tail::{HEAD_BYTES, HeadAndTail, TAIL_BYTES};

use std::fmt;

/// The offsets of backup signatures outside the head and tail: btrfs's second and third
/// superblocks.
pub const COPIES: [u64; 2] = [64 << 20, 256 << 30];

/// The category of a signature.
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

/// A signature that was found on a device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DetectedSignature {
    /// The format's name, as `blkid` and `lsblk -f` print it.
    pub name: &'static str,
    /// The format's category.
    pub usage: SignatureUsage,
    /// The byte offset of the signature.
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

/// Returns the signatures on a device, sorted by offset, with each name only once.
#[must_use]
pub fn find(ends: &HeadAndTail) -> Vec<DetectedSignature> {
    let tables = [partitions::TABLE, raid::TABLE, containers::TABLE, filesystems::TABLE];
    let mut found: Vec<DetectedSignature> =
        tables.into_iter().flatten().filter_map(|m| m.detect(ends)).collect();
    found.sort_by_key(|found| found.offset);
    // Do not report a GPT's protective MBR separately.
    let has_gpt = found.iter().any(|found| found.name == "gpt");
    let mut names = Vec::new();
    found.retain(|found| {
        let is_redundant = names.contains(&found.name) || has_gpt && found.name == "PMBR";
        names.push(found.name);
        !is_redundant
    });
    found
}

/// A format's magic number and its location.
#[derive(Clone, Copy)]
struct Magic {
    name: &'static str,
    usage: SignatureUsage,
    location: MagicOffset,
    bytes: &'static [u8],
    /// Validates the surrounding fields, given the magic number's offset.
    check: fn(&HeadAndTail, u64) -> bool,
}

/// The location of a magic number.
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

    fn detect(&self, ends: &HeadAndTail) -> Option<DetectedSignature> {
        let offset = self.offset(ends.size())?;
        let there = ends.get(offset, self.bytes.len()) == Some(self.bytes);
        let Self { name, usage, .. } = *self;
        (there && (self.check)(ends, offset)).then_some(DetectedSignature { name, usage, offset })
    }
}
