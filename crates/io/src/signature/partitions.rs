//! Partition tables.

use super::{HeadAndTail, Magic, SignatureUsage::Partitions, filesystems};

const GPT: &[u8] = b"EFI PART";

pub(super) const TABLE: &[Magic] = &[
    // GPT headers are in the second and the last sector, for either sector size.
    Magic::at("gpt", Partitions, 512, GPT),
    Magic::at("gpt", Partitions, 4096, GPT),
    Magic::at_end("gpt", Partitions, (512, 512), GPT),
    Magic::at_end("gpt", Partitions, (4096, 4096), GPT),
    Magic::at("PMBR", Partitions, 510, &[0x55, 0xaa]).when(is_protective),
    Magic::at("dos", Partitions, 510, &[0x55, 0xaa]).when(is_mbr),
    Magic::at("aix", Partitions, 0, &[0xc9, 0xc2, 0xd4, 0xc1]),
    // The offset of a BSD disk label depends on the architecture.
    Magic::at("bsd", Partitions, 512, &[0x57, 0x45, 0x56, 0x82]),
    Magic::at("bsd", Partitions, 64, &[0x57, 0x45, 0x56, 0x82]),
    Magic::at("bsd", Partitions, 128, &[0x57, 0x45, 0x56, 0x82]),
    Magic::at("mac", Partitions, 0, b"ER").when(|ends, _| {
        let first = u64::from(ends.be16(2));
        ends.has(first, b"PM") || ends.has(first, b"TS")
    }),
    Magic::at("sgi", Partitions, 0, &[0x0b, 0xe5, 0xa9, 0x41]),
    Magic::at("sun", Partitions, 508, &[0xda, 0xbe])
        .when(|ends, _| (0..512).step_by(2).fold(0, |sum, at| sum ^ ends.be16(at)) == 0),
    Magic::at("ultrix", Partitions, 16384 - 72, &[0x57, 0x29, 0x03, 0x00, 1, 0, 0, 0]),
    Magic::at("atari", Partitions, 0, &[]).when(is_atari),
    dasd(2 * 512),
    dasd(2 * 1024),
    dasd(2 * 2048),
    dasd(2 * 4096),
];

/// The volume label of a mainframe's disk, in its third block.
const fn dasd(label: u64) -> Magic {
    // "VOL1", "LNX1" and "CMS1" in EBCDIC.
    Magic::at("dasd", Partitions, label, &[]).when(|ends, label| {
        ends.has(label + 4, &[0xe5, 0xd6, 0xd3, 0xf1])
            || ends.has(label, &[0xd3, 0xd5, 0xe7, 0xf1])
            || ends.has(label, &[0xc3, 0xd4, 0xe2, 0xf1])
    })
}

/// Returns the boot flag and the type of each of the four MBR partition entries.
fn entries(ends: &HeadAndTail) -> [(u8, u8); 4] {
    [446, 462, 478, 494].map(|entry| (ends.byte(entry), ends.byte(entry + 4)))
}

/// Returns whether the boot sector is a GPT's protective MBR.
fn is_protective(ends: &HeadAndTail, _: u64) -> bool {
    entries(ends).iter().any(|(_, kind)| *kind == 0xee)
}

/// Distinguishes an MBR from a file system's boot sector, which has the same signature.
fn is_mbr(ends: &HeadAndTail, at: u64) -> bool {
    let plausible = entries(ends).iter().all(|(active, _)| matches!(active, 0 | 0x80));
    plausible && !is_protective(ends, at) && !filesystems::has_boot_sector(ends)
}

/// Atari has no magic number, so look for an entry with a three-character id that fits the disk.
fn is_atari(ends: &HeadAndTail, _: u64) -> bool {
    let sectors = ends.size() / 512;
    let fits = |number: u32| number > 0 && u64::from(number) <= sectors;
    let all = ends.be32(0x1c2);
    let partition = |entry: u64| {
        let name = ends.get(entry + 1, 3).unwrap_or_default();
        let (start, size) = (ends.be32(entry + 4), ends.be32(entry + 8));
        ends.byte(entry) & 1 == 1
            && name.iter().all(u8::is_ascii_alphanumeric)
            && fits(start)
            && fits(size)
            && u64::from(start) + u64::from(size) <= sectors
    };
    all >= 2 && fits(all) && [0x1c6, 0x1d2, 0x1de, 0x1ea].into_iter().any(partition)
}
