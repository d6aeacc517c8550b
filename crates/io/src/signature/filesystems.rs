//! File systems, and swap space.

use super::{
    HeadAndTail, Magic,
    SignatureUsage::{FileSystem, Swap},
};

pub(super) const TABLE: &[Magic] = &[
    Magic::at("vfat", FileSystem, 0, &[]).when(|ends, _| is_fat(ends)),
    Magic::at("exfat", FileSystem, 3, b"EXFAT   "),
    Magic::at("ntfs", FileSystem, 3, b"NTFS    "),
    Magic::at("ReFS", FileSystem, 0, b"\0\0\0ReFS\0"),
    Magic::at("hpfs", FileSystem, 8192, &[0x49, 0xe8, 0x95, 0xf9]),
    ext("ext2").when(|ends, _| matches!(ext_kind(ends), ExtVariant::Two)),
    ext("ext3").when(|ends, _| matches!(ext_kind(ends), ExtVariant::Three)),
    ext("ext4").when(|ends, _| matches!(ext_kind(ends), ExtVariant::Four)),
    ext("jbd").when(|ends, _| matches!(ext_kind(ends), ExtVariant::Journal)),
    Magic::at("xfs", FileSystem, 0, b"XFSB"),
    Magic::at("xfs_external_log", FileSystem, 0, &[]).when(is_xfs_log),
    Magic::at("exfs", FileSystem, 0, b"EXFS"),
    Magic::at("btrfs", FileSystem, (64 << 10) + 64, b"_BHRfS_M"),
    Magic::at("reiserfs", FileSystem, (8 << 10) + 0x34, b"ReIsErFs"),
    Magic::at("reiserfs", FileSystem, (8 << 10) + 20, b"ReIsErFs"),
    Magic::at("reiserfs", FileSystem, (64 << 10) + 0x34, b"ReIsErFs"),
    Magic::at("reiserfs", FileSystem, (64 << 10) + 0x34, b"ReIsEr2Fs"),
    Magic::at("reiserfs", FileSystem, (64 << 10) + 0x34, b"ReIsEr3Fs"),
    Magic::at("reiser4", FileSystem, 64 << 10, b"ReIsEr4"),
    Magic::at("jfs", FileSystem, 32 << 10, b"JFS1"),
    Magic::at("f2fs", FileSystem, 1024, &[0x10, 0x20, 0xf5, 0xf2]),
    Magic::at("f2fs", FileSystem, 4096 + 1024, &[0x10, 0x20, 0xf5, 0xf2]),
    Magic::at("nilfs2", FileSystem, 1024 + 6, &[0x34, 0x34]).when(is_nilfs),
    Magic::at_end("nilfs2", FileSystem, (512, 4096 - 6), &[0x34, 0x34]).when(is_nilfs),
    // Volume descriptors follow each other from 32 KiB on.
    Magic::at("udf", FileSystem, 32 << 10, &[]).when(|ends, _| {
        descriptors(ends).any(|at| ends.has(at + 1, b"NSR02") || ends.has(at + 1, b"NSR03"))
    }),
    Magic::at("iso9660", FileSystem, 32 << 10, &[]).when(|ends, _| {
        descriptors(ends).any(|at| ends.has(at + 1, b"CD001") || ends.has(at + 9, b"CDROM"))
    }),
    Magic::at("gfs", FileSystem, 64 << 10, &[0x01, 0x16, 0x19, 0x70])
        .when(|ends, at| ends.be32(at + 24) < 1800),
    Magic::at("gfs2", FileSystem, 64 << 10, &[0x01, 0x16, 0x19, 0x70])
        .when(|ends, at| ends.be32(at + 24) >= 1800),
    Magic::at("ocfs", FileSystem, 8 << 10, b"OracleCFS"),
    Magic::at("ocfs2", FileSystem, 1 << 10, b"OCFSV2"),
    Magic::at("ocfs2", FileSystem, 2 << 10, b"OCFSV2"),
    Magic::at("ocfs2", FileSystem, 4 << 10, b"OCFSV2"),
    Magic::at("ocfs2", FileSystem, 8 << 10, b"OCFSV2"),
    Magic::at("VMFS", FileSystem, 2 << 20, &[0x5e, 0xf1, 0xab, 0x2f]),
    Magic::at("apfs", FileSystem, 32, b"NXSB"),
    Magic::at("hfs", FileSystem, 1024, b"BD").when(|ends, at| !embeds_hfsplus(ends, at)),
    Magic::at("hfsplus", FileSystem, 1024, b"BD").when(embeds_hfsplus),
    Magic::at("hfsplus", FileSystem, 1024, b"H+"),
    Magic::at("hfsplus", FileSystem, 1024, b"HX"),
    ufs(0),
    ufs(8),
    ufs(64),
    ufs(256),
    sysv(0),
    sysv(9),
    sysv(15),
    sysv(18),
    Magic::at("xenix", FileSystem, 2048, &[0x2b, 0x55, 0x44]),
    Magic::at("xenix", FileSystem, 2048, &[0x44, 0x55, 0x2b]),
    Magic::at("minix", FileSystem, 1024, &[]).when(is_minix),
    Magic::at("vxfs", FileSystem, 1 << 10, &[0xf5, 0xfc, 0x01, 0xa5]),
    Magic::at("vxfs", FileSystem, 8 << 10, &[0xa5, 0x01, 0xfc, 0xf5]),
    Magic::at("squashfs", FileSystem, 0, b"hsqs").when(|ends, _| ends.le16(28) >= 4),
    Magic::at("squashfs3", FileSystem, 0, b"hsqs").when(|ends, _| ends.le16(28) < 4),
    Magic::at("squashfs3", FileSystem, 0, b"sqsh"),
    Magic::at("erofs", FileSystem, 1024, &[0xe2, 0xe1, 0xf5, 0xe0]),
    Magic::at("cramfs", FileSystem, 0, &[0x45, 0x3d, 0xcd, 0x28]),
    Magic::at("cramfs", FileSystem, 0, &[0x28, 0xcd, 0x3d, 0x45]),
    Magic::at("romfs", FileSystem, 0, b"-rom1fs-"),
    Magic::at("nss", FileSystem, 4096, b"SPB5"),
    Magic::at("scoutfs", FileSystem, (64 << 10) + 4, &[0x8b, 0x42, 0x3c, 0x10]),
    Magic::at("ubifs", FileSystem, 0, &[0x31, 0x18, 0x10, 0x06]),
    Magic::at("bfs", FileSystem, 0, &[0xce, 0xfa, 0xad, 0x1b]),
    Magic::at("befs", FileSystem, 32, b"BFS1"),
    Magic::at("befs", FileSystem, 32, b"1SFB"),
    Magic::at("befs", FileSystem, 512 + 32, b"BFS1"),
    Magic::at("befs", FileSystem, 512 + 32, b"1SFB"),
    Magic::at("zonefs", FileSystem, 0, b"SFOZ"),
    swap(4),
    swap(8),
    swap(16),
    swap(32),
    swap(64),
    Magic::at("swsuspend", Swap, 0, &[0xed, 0xc3, 0x02, 0xe9, 0x98, 0x56, 0xe5, 0x0c]),
    suspended(4),
    suspended(8),
    suspended(16),
    suspended(32),
    suspended(64),
];

/// The swap signature, which ends the first page, for a page size of `kib` KiB.
const fn swap(kib: u64) -> Magic {
    let magic = Magic::at("swap", Swap, (kib << 10) - 10, &[]);
    magic.when(|ends, at| ends.has(at, b"SWAPSPACE2") || ends.has(at, b"SWAP-SPACE"))
}

const fn suspended(kib: u64) -> Magic {
    Magic::at("swsuspend", Swap, (kib << 10) - 10, &[]).when(|ends, at| {
        let names: [&[u8]; 4] = [b"S1SUSPEND", b"S2SUSPEND", b"ULSUSPEND", b"LINHIB0001"];
        names.into_iter().any(|name| ends.has(at, name))
    })
}

/// Returns whether sector 0 is a file system's boot sector, which has the same signature as an MBR.
pub(super) fn has_boot_sector(ends: &HeadAndTail) -> bool {
    let names: [&[u8]; 3] = [b"NTFS    ", b"EXFAT   ", b"-FVE-FS-"];
    is_fat(ends) || names.into_iter().any(|name| ends.has(3, name))
}

/// FAT has no reliable magic number, so the fields of its boot sector must be plausible.
fn is_fat(ends: &HeadAndTail) -> bool {
    let named = [b"MSWIN", b"FAT32"].iter().any(|name| ends.has(0x52, *name))
        || [b"MSDOS", b"FAT16", b"FAT12", b"FAT  "].iter().any(|name| ends.has(0x36, *name));
    let jumps = matches!(ends.byte(0), 0xeb | 0xe9);
    let others = [b"JFS     ", b"HPFS    "].iter().any(|name| ends.has(0x36, *name));
    let signed = ends.has(510, &[0x55, 0xaa]) && !others;
    let (sector, cluster) = (ends.le16(11), ends.byte(13));
    let (reserved, tables, medium) = (ends.le16(14), ends.byte(16), ends.byte(21));
    (named || jumps && signed)
        && sector.is_power_of_two()
        && (512..=4096).contains(&sector)
        && cluster.is_power_of_two()
        && reserved > 0
        && tables > 0
        && matches!(medium, 0xf0 | 0xf8..)
        && !ends.has(3, b"-FVE-FS-")
}

enum ExtVariant {
    Two,
    Three,
    Four,
    Journal,
}

const fn ext(name: &'static str) -> Magic {
    Magic::at(name, FileSystem, 1024 + 56, &[0x53, 0xef])
}

/// Determines the ext variant from the superblock's feature flags.
fn ext_kind(ends: &HeadAndTail) -> ExtVariant {
    let feature = |field: u64| ends.le32(1024 + field);
    let (compatible, to_read, to_write) = (feature(92), feature(96), feature(100));
    // ext3 supports the incompatible features FILETYPE, RECOVER and META_BG, and the read-only
    // features SPARSE_SUPER, LARGE_FILE and BTREE_DIR.
    let newer = to_read & !0x16 != 0 || to_write & !0x7 != 0;
    match () {
        () if to_read & 0x8 != 0 => ExtVariant::Journal,
        () if newer => ExtVariant::Four,
        () if compatible & 0x4 != 0 => ExtVariant::Three,
        () => ExtVariant::Two,
    }
}

/// An external XFS log has a record header in its first sectors. If a superblock comes first, the
/// log is internal.
fn is_xfs_log(ends: &HeadAndTail, _: u64) -> bool {
    let known = |at: &u64| ends.has(*at, &[0xfe, 0xed, 0xba, 0xbe]) || ends.has(*at, b"XFSB");
    let first = (0..256 << 10).step_by(512).find(known);
    first.is_some_and(|at| {
        !ends.has(at, b"XFSB")
            && matches!(ends.be32(at + 8), 1..=3)
            && matches!(ends.be32(at + 300), 1..=3)
    })
}

/// Offsets of a disc's volume descriptors: each has 2 KiB, or a larger sector.
fn descriptors(ends: &HeadAndTail) -> impl Iterator<Item = u64> + '_ {
    let first = 32 << 10;
    let known = |at: &u64| {
        let names: [&[u8]; 7] =
            [b"BEA01", b"BOOT2", b"CD001", b"CDW02", b"NSR02", b"NSR03", b"TEA01"];
        names.into_iter().any(|name| ends.has(at + 1, name)) || ends.has(at + 9, b"CDROM")
    };
    [2048, 4096]
        .into_iter()
        .flat_map(move |step| (0..64).map(move |number| first + number * step).take_while(known))
}

/// The two-byte magic can occur by chance, so the superblock's size must also fit the device.
fn is_nilfs(ends: &HeadAndTail, at: u64) -> bool {
    let start = at - 6;
    let bytes = ends.le64(start + 32);
    ends.le32(start) == 2 && ends.le32(start + 20) <= 6 && bytes > 0 && bytes <= ends.size()
}

fn embeds_hfsplus(ends: &HeadAndTail, at: u64) -> bool {
    ends.has(at + 0x7c, b"H+") || ends.has(at + 0x7c, b"HX")
}

const fn ufs(kib: u64) -> Magic {
    Magic::at("ufs", FileSystem, (kib << 10) + 1372, &[]).when(|ends, at| {
        let known = [0x0001_1954, 0x1954_0119, 0x0019_5612, 0x0009_5014, 0x0061_2195, 0x0523_1994];
        known.contains(&ends.le32(at)) || known.contains(&ends.be32(at))
    })
}

const fn sysv(kib: u64) -> Magic {
    Magic::at("sysv", FileSystem, (kib << 10) + 512 + 504, &[])
        .when(|ends, at| ends.le32(at) == 0xfd18_7e20 || ends.be32(at) == 0xfd18_7e20)
}

/// Minix versions 1 and 2 have their magic at one offset, and version 3 at another. Devices with an
/// ext or erofs magic are excluded, because their fields can resemble it.
fn is_minix(ends: &HeadAndTail, at: u64) -> bool {
    let old = [ends.le16(at + 16), ends.be16(at + 16)];
    let new = [ends.le16(at + 24), ends.be16(at + 24)];
    let known = old.iter().any(|magic| matches!(magic, 0x137f | 0x138f | 0x2468 | 0x2478))
        || new.contains(&0x4d5a);
    known && !ends.has(at + 56, &[0x53, 0xef]) && !ends.has(at, &[0xe2, 0xe1, 0xf5, 0xe0])
}
