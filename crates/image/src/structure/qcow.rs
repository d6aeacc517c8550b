//! QEMU's own formats, which have two levels of tables (`docs/interop/` in its source).

use super::{FLATTEN, Layout, ensure, no_backing_file, used_bytes};
use crate::{
    file::{Fields as _, SECTOR},
    refuse_if,
};
use std::io::{self, Read as _};

// The incompatible features of qcow2.
const CORRUPT: u64 = 1 << 1;
const EXTERNAL_DATA: u64 = 1 << 2;
const ZSTD: u64 = 1 << 3;
const EXTENDED_L2: u64 = 1 << 4;
// The bit fields of a qcow2 table entry.
const OFFSET: u64 = 0x00ff_ffff_ffff_fe00;
const COMPRESSED: u64 = 1 << 62;
const READS_AS_ZERO: u64 = 1;

fn no_encryption(method: u64) -> io::Result<()> {
    refuse_if(method != 0, "it is encrypted; decrypt it with `qemu-img convert`")
}

/// Checks a qcow2 image. Data clusters may be shared, so their overlaps are left to
/// `qemu-img check`, which compares the reference counts.
pub(super) fn qcow2(file: &mut Layout<'_>) -> io::Result<()> {
    let header = file.table(0, 104)?;
    let (version, cluster_bits, disk) = (header.big(4, 4), header.big(20, 4), header.big(24, 8));
    let features = if version == 2 { 0 } else { header.big(72, 8) };
    no_backing_file(header.big(8, 8) != 0)?;
    no_encryption(header.big(32, 4))?;
    let is_external = features & EXTERNAL_DATA != 0;
    refuse_if(is_external, format!("it refers to an external data file, {FLATTEN}"))?;
    ensure(features & CORRUPT == 0, "QEMU has marked it as corrupt")?;
    ensure((9..=21).contains(&cluster_bits), "its cluster size is invalid")?;
    let (cluster, width) = (1 << cluster_bits, if features & EXTENDED_L2 == 0 { 8 } else { 16 });
    for entry in file.table(header.big(48, 8), header.big(56, 4) * cluster)?.chunks(8) {
        file.need(entry.big(0, 8), cluster)?;
    }
    let l1 = file.table(header.big(40, 8), header.big(36, 4) * 8)?;
    let offsets = l1.chunks(8).map(|it| it.big(0, 8) & OFFSET);
    for (table, offset) in (0..).zip(offsets).filter(|it| it.1 != 0) {
        let l2 = file.table(offset, cluster)?;
        for (index, entry) in (table * (cluster / width)..).zip(l2.chunks(width as usize)) {
            let (subclusters, entry) = (entry.big(12, 4), entry.big(0, 8));
            if entry & COMPRESSED != 0 {
                compressed_cluster(file, entry % COMPRESSED, cluster_bits, features)?;
            } else if entry & OFFSET != 0 && entry & READS_AS_ZERO == 0 {
                let stored = match width {
                    8 => cluster,
                    _ => u64::from(64 - subclusters.leading_zeros()) * cluster / 32,
                };
                file.need(entry & OFFSET, stored.min(used_bytes(index, cluster, disk)))?;
            }
        }
    }
    Ok(())
}

/// Checks that the file contains a compressed cluster. Its length is rounded up to whole sectors,
/// so a cluster that reaches past the end of the file is accepted if it still decodes.
fn compressed_cluster(
    file: &mut Layout<'_>,
    entry: u64,
    cluster_bits: u64,
    features: u64,
) -> io::Result<()> {
    let offset_bits = 70 - cluster_bits;
    let offset = entry % (1 << offset_bits);
    let mut bytes = ((entry >> offset_bits) + 1) * SECTOR - offset % SECTOR;
    if (offset..offset + bytes).contains(&file.length) {
        let (data, mut cluster) =
            (file.read(offset, file.length - offset)?, vec![0; 1 << cluster_bits]);
        let decoded = match features & ZSTD {
            0 => flate2::bufread::DeflateDecoder::new(&data[..]).read_exact(&mut cluster),
            _ => zstd::Decoder::new(&data[..])?.read_exact(&mut cluster),
        };
        if decoded.is_ok() {
            bytes = data.len() as u64;
        }
    }
    file.claim(offset, 1)?;
    file.need(offset, bytes)
}

pub(super) fn qcow(file: &mut Layout<'_>) -> io::Result<()> {
    let header = file.table(0, 48)?;
    let (disk, cluster_bits, l2_bits) = (header.big(24, 8), header.big(32, 1), header.big(33, 1));
    no_backing_file(header.big(8, 8) != 0)?;
    no_encryption(header.big(36, 4))?;
    ensure((9..=16).contains(&cluster_bits) && l2_bits <= 13, "its cluster size is invalid")?;
    let (cluster, offset_bits) = (1 << cluster_bits, 63 - cluster_bits);
    let l1 = file.table(header.big(40, 8), disk.div_ceil(cluster << l2_bits) * 8)?;
    for offset in l1.chunks(8).map(|it| it.big(0, 8)).filter(|it| *it != 0) {
        for entry in file.table(offset, 8 << l2_bits)?.chunks(8).map(|it| it.big(0, 8)) {
            let is_compressed = entry >> 63 == 1;
            if is_compressed {
                file.claim(entry % (1 << offset_bits), (entry >> offset_bits) % cluster)?;
            } else if entry != 0 {
                file.claim(entry, cluster)?;
            }
        }
    }
    Ok(())
}

pub(super) fn qed(file: &mut Layout<'_>) -> io::Result<()> {
    let header = file.table(0, 64)?;
    no_backing_file(header.little(16, 8) & 1 != 0)?;
    let cluster = header.little(4, 4);
    let table_bytes = header.little(8, 4) * cluster;
    let l1 = file.table(header.little(40, 8), table_bytes)?;
    for offset in l1.chunks(8).map(|it| it.little(0, 8)).filter(|it| *it != 0) {
        for entry in file.table(offset, table_bytes)?.chunks(8).map(|it| it.little(0, 8)) {
            if entry > READS_AS_ZERO {
                file.claim(entry, cluster)?;
            }
        }
    }
    Ok(())
}
