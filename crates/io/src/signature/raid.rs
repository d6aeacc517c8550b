//! Signatures of RAID members: Linux md, and firmware RAID, which mostly keeps its metadata in a
//! disk's last sectors.

use super::{HeadAndTail, Magic, SignatureUsage::Member};

/// The md magic 0xa92b4efc in little-endian order. Version 0.90 uses the host's byte order.
const MD: &[u8] = &[0xfc, 0x4e, 0x2b, 0xa9];
const MD_SWAPPED: &[u8] = &[0xa9, 0x2b, 0x4e, 0xfc];
const MD_NAME: &str = "linux_raid_member";

const DDF: &str = "ddf_raid_member";
const PROMISE: &str = "promise_fasttrack_raid_member";

pub(super) const TABLE: &[Magic] = &[
    Magic::at_end(MD_NAME, Member, (65536, 65536), MD).when(md_0),
    Magic::at_end(MD_NAME, Member, (65536, 65536), MD_SWAPPED).when(md_0),
    Magic::at_end(MD_NAME, Member, (4096, 8192), MD).when(md_1),
    Magic::at(MD_NAME, Member, 0, MD).when(md_1),
    Magic::at(MD_NAME, Member, 4096, MD).when(md_1),
    Magic::at_end(DDF, Member, (512, 512), &[0xde, 0x11, 0xde, 0x11]),
    Magic::at_end(DDF, Member, (512, 257 * 512), &[0xde, 0x11, 0xde, 0x11]),
    Magic::at_end(DDF, Member, (512, 512), &[0x11, 0xde, 0x11, 0xde]),
    Magic::at_end(DDF, Member, (512, 257 * 512), &[0x11, 0xde, 0x11, 0xde]),
    Magic::at_end("isw_raid_member", Member, (512, 2 * 512), b"Intel Raid ISM Cfg Sig. "),
    Magic::at_end("isw_raid_member", Member, (4096, 2 * 4096), b"Intel Raid ISM Cfg Sig. "),
    Magic::at_end("lsi_mega_raid_member", Member, (512, 512), b"$XIDE$"),
    Magic::at_end("via_raid_member", Member, (512, 512), &[0x55, 0xaa]).when(via),
    Magic::at_end("silicon_medley_raid_member", Member, (512, 512 - 0x60), &[0, 0, 0, 0x2f])
        .when(silicon),
    Magic::at_end("nvidia_raid_member", Member, (512, 2 * 512), b"NVIDIA  "),
    promise(63),
    promise(255),
    promise(256),
    promise(16),
    promise(399),
    promise(591),
    promise(675),
    promise(735),
    promise(911),
    promise(974),
    promise(991),
    promise(951),
    promise(3087),
    Magic::at_end("hpt45x_raid_member", Member, (512, 11 * 512), &[0xf3, 0x16, 0x78, 0x5a]),
    Magic::at_end("hpt45x_raid_member", Member, (512, 11 * 512), &[0xfd, 0x16, 0x78, 0x5a]),
    Magic::at("hpt37x_raid_member", Member, 9 * 512 + 32, &[0xf0, 0x16, 0x78, 0x5a]),
    Magic::at("hpt37x_raid_member", Member, 9 * 512 + 32, &[0xfd, 0x16, 0x78, 0x5a]),
    Magic::at_end("adaptec_raid_member", Member, (512, 512), &[0x37, 0xfc, 0x4d, 0x1e])
        .when(|ends, at| ends.has(at + 0x100, b"DPTM")),
    Magic::at_end("jmicron_raid_member", Member, (512, 512), b"JM").when(jmicron),
];

const fn promise(sectors: u64) -> Magic {
    Magic::at_end(PROMISE, Member, (512, sectors * 512), b"Promise Technology, Inc.")
}

/// Checks that the superblock's major version is 0.
fn md_0(ends: &HeadAndTail, at: u64) -> bool {
    ends.get(at + 4, 4) == Some(&[0; 4])
}

/// Checks that the major version is 1, and that the superblock records its own sector.
fn md_1(ends: &HeadAndTail, at: u64) -> bool {
    ends.le32(at + 4) == 1 && ends.le64(at + 144) == at / 512
}

fn via(ends: &HeadAndTail, at: u64) -> bool {
    let bytes = ends.get(at, 51).unwrap_or(&[0; 51]);
    let sum = bytes[..50].iter().fold(0u8, |sum, byte| sum.wrapping_add(*byte));
    bytes[2] <= 2 && sum == bytes[50]
}

/// The sum of `words` little-endian words of 16 bits.
fn sum16(ends: &HeadAndTail, at: u64, words: u64) -> u16 {
    (0..words).fold(0, |sum, word| sum.wrapping_add(ends.le16(at + 2 * word)))
}

fn silicon(ends: &HeadAndTail, at: u64) -> bool {
    let start = at - 0x60;
    ends.byte(start + 0x116) < 8 && sum16(ends, start, 0x13e / 2 + 1) == 0
}

fn jmicron(ends: &HeadAndTail, at: u64) -> bool {
    ends.byte(at + 0x30) <= 5 && sum16(ends, at, 64) <= 1
}
