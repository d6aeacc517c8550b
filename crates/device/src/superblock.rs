//! Reads and changes the few superblock fields that matter when a file system is mounted.

use std::{fs::File, io, os::unix::fs::FileExt as _, path::Path};
use uuid::Uuid;

const SUPERBLOCK_BYTES: usize = 4096;
type Superblock = [u8; SUPERBLOCK_BYTES];

/// Offsets in `struct btrfs_super_block` (`<linux/btrfs_tree.h>`).
mod btrfs {
    /// The positions of the superblock on the device. The first is the one that Linux mounts.
    pub(super) const COPIES: [u64; 3] = [64 << 10, 64 << 20, 256 << 30];
    pub(super) const FSID: usize = 0x20;
    pub(super) const TOTAL_BYTES: usize = 0x70;
    pub(super) const NUM_DEVICES: usize = 0x88;
    pub(super) const INCOMPAT_FLAGS: usize = 0xbc;
    pub(super) const CSUM_TYPE: usize = 0xc4;
    pub(super) const METADATA_UUID: usize = 0x23b;
    pub(super) const INCOMPAT_METADATA_UUID: u64 = 1 << 10;
    pub(super) const CSUM_CRC32C: u16 = 0;
}

fn read(device: &File, offset: u64) -> io::Result<Superblock> {
    let mut block = [0; SUPERBLOCK_BYTES];
    device.read_exact_at(&mut block, offset)?;
    Ok(block)
}

fn field<const N: usize>(block: &Superblock, offset: usize) -> [u8; N] {
    std::array::from_fn(|index| block[offset + index])
}

/// Returns the size of a file system of this `kind`, or `None` if Holdfast cannot grow it.
pub(crate) fn size_bytes(kind: &str, device: &File) -> Option<u64> {
    match kind {
        "ext3" | "ext4" => {
            const INCOMPAT_64BIT: u32 = 0x80;
            let block = read(device, 1024).ok()?;
            let number = |offset| u32::from_le_bytes(field(&block, offset));
            let (low, log_block_size, incompat) = (number(0x04), number(0x18), number(0x60));
            let high = if incompat & INCOMPAT_64BIT == 0 { 0 } else { number(0x150) };
            let blocks = u64::from(high) << 32 | u64::from(low);
            blocks.checked_mul(1024_u64.checked_shl(log_block_size)?)
        }
        "xfs" => {
            let block = read(device, 0).ok()?;
            let block_bytes = u32::from_be_bytes(field(&block, 4));
            u64::from_be_bytes(field(&block, 8)).checked_mul(block_bytes.into())
        }
        "btrfs" => {
            let block = read(device, btrfs::COPIES[0]).ok()?;
            Some(u64::from_le_bytes(field(&block, btrfs::TOTAL_BYTES)))
        }
        _ => None,
    }
}

/// Returns the size of an ext4 file system's clusters, or `None` unless it is ext4 with `bigalloc`.
pub(crate) fn ext4_cluster_bytes(device: &File) -> io::Result<Option<u64>> {
    const MAGIC: u16 = 0xef53;
    const RO_COMPAT_BIGALLOC: u32 = 0x200;
    let block = read(device, 1024)?;
    let number = |offset| u32::from_le_bytes(field(&block, offset));
    let (log_cluster_size, ro_compat) = (number(0x1c), number(0x64));
    let has_clusters =
        u16::from_le_bytes(field(&block, 0x38)) == MAGIC && ro_compat & RO_COMPAT_BIGALLOC != 0;
    Ok(1024_u64.checked_shl(log_cluster_size).filter(|_| has_clusters))
}

/// Returns the journal mode and the further mount options that `tune2fs` has stored in an ext4 file
/// system, in the order in which the kernel applies them.
pub(crate) fn ext4_mount_options(device: &File) -> io::Result<String> {
    const JOURNAL_MODE: u32 = 0x60;
    const JOURNAL_DATA: u32 = 0x20;
    let block = read(device, 1024)?;
    let (defaults, text) = (u32::from_le_bytes(field(&block, 0x100)), field::<64>(&block, 0x200));
    let mode = if defaults & JOURNAL_MODE == JOURNAL_DATA { "data=journal," } else { "" };
    let text = text.split(|byte| *byte == 0).next().unwrap_or_default();
    Ok(format!("{mode}{}", String::from_utf8_lossy(text)))
}

/// Whether the kernel would refuse this btrfs file system because another one with the same UUID is
/// mounted. Linux 6.7 and later assign a temporary UUID instead.
pub(crate) fn is_duplicate_btrfs(device: &File) -> io::Result<bool> {
    let fsid = Uuid::from_bytes(field(&read(device, btrfs::COPIES[0])?, btrfs::FSID));
    let sysfs = Path::new("/sys/fs/btrfs");
    Ok(!sysfs.join("features/temp_fsid").exists() && sysfs.join(fsid.to_string()).exists())
}

/// Gives an unmounted btrfs file system a new UUID, and keeps the old one as its `metadata_uuid`.
///
/// The result is that of `btrfstune -m`. That program commits a transaction, so it is not safe on a
/// clone of a mounted file system, whose log has not been replayed yet.
pub(crate) fn renew_btrfs_uuid(device: &File) -> io::Result<()> {
    let checksum = |block: &Superblock| crc32c::crc32c(&block[btrfs::FSID..]).to_le_bytes();
    let is_intact = |block: &Superblock| {
        u16::from_le_bytes(field(block, btrfs::CSUM_TYPE)) == btrfs::CSUM_CRC32C
            && field(block, 0) == checksum(block)
    };
    let primary = read(device, btrfs::COPIES[0])?;
    if !is_intact(&primary) || u64::from_le_bytes(field(&primary, btrfs::NUM_DEVICES)) != 1 {
        return Err(io::Error::other("it must have one device and valid crc32c checksums"));
    }
    let (old, new): ([u8; 16], _) = (field(&primary, btrfs::FSID), Uuid::new_v4());
    // The primary copy is written last, so an interruption leaves the old file system.
    for offset in btrfs::COPIES.into_iter().rev() {
        let mut block = match read(device, offset) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => continue,
            block => block?,
        };
        if !is_intact(&block) || field(&block, btrfs::FSID) != old {
            continue;
        }
        let flags = u64::from_le_bytes(field(&block, btrfs::INCOMPAT_FLAGS));
        if flags & btrfs::INCOMPAT_METADATA_UUID == 0 {
            let flags = flags | btrfs::INCOMPAT_METADATA_UUID;
            block[btrfs::INCOMPAT_FLAGS..][..8].copy_from_slice(&flags.to_le_bytes());
            block[btrfs::METADATA_UUID..][..16].copy_from_slice(&old);
        }
        block[btrfs::FSID..][..16].copy_from_slice(new.as_bytes());
        let sum = checksum(&block);
        block[..4].copy_from_slice(&sum);
        device.write_all_at(&block, offset)?;
        device.sync_data()?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Fs, mkfs, program::run};
    use std::process::Command;
    use tempfile::NamedTempFile;

    const BYTES: u64 = 320 << 20;

    fn formatted(fs: Fs) -> NamedTempFile {
        let image = NamedTempFile::new().unwrap();
        image.as_file().set_len(BYTES).unwrap();
        mkfs::make(fs, &[], image.path()).unwrap();
        image
    }

    #[test]
    fn the_size_is_that_of_the_file_system_and_not_of_its_device() {
        for (fs, kind) in [(Fs::Ext4, "ext4"), (Fs::Xfs, "xfs"), (Fs::Btrfs, "btrfs")] {
            let image = formatted(fs);
            image.as_file().set_len(2 * BYTES).unwrap();
            assert_eq!(size_bytes(kind, image.as_file()), Some(BYTES), "{kind}");
        }
    }

    #[test]
    fn btrfs_accepts_its_new_uuid_also_in_a_clone_of_a_clone() {
        let image = formatted(Fs::Btrfs);
        let fsid = |copy: usize| -> [u8; 16] {
            field(&read(image.as_file(), btrfs::COPIES[copy]).unwrap(), btrfs::FSID)
        };
        for _ in 0..2 {
            let before = fsid(0);
            renew_btrfs_uuid(image.as_file()).unwrap();
            assert!(fsid(0) != before && fsid(0) == fsid(1));
            run(Command::new("btrfs").arg("check").arg(image.path()), &[0]).unwrap();
        }
    }
}
