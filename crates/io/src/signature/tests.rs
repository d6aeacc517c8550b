//! Tests that each signature is detected at its documented offset, without false positives.
//!
//! [`SAMPLES`] deliberately repeats the offsets and magic numbers from the formats' documentation,
//! so that it catches mistakes in the tables. `crates/io/tests/io/signatures.rs` tests the output
//! of real tools.

use super::*;

const SIZE: usize = 64 << 20;

/// Bytes and their offset. A negative offset counts from the end of the device.
type Piece = (i64, &'static [u8]);

/// The minimal contents by which each format is recognised.
const SAMPLES: &[(&str, &[Piece])] = &[
    ("gpt", &[(512, b"EFI PART")]),
    ("gpt", &[(4096, b"EFI PART")]),
    ("gpt", &[(-512, b"EFI PART")]),
    ("gpt", &[(-4096, b"EFI PART")]),
    ("PMBR", &[(450, &[0xee]), (510, &[0x55, 0xaa])]),
    ("dos", &[(446, &[0x80, 0, 0, 0, 0x83]), (510, &[0x55, 0xaa])]),
    ("dos", &[(510, &[0x55, 0xaa])]),
    ("bsd", &[(512, &[0x57, 0x45, 0x56, 0x82])]),
    ("mac", &[(0, b"ER\x02\x00"), (512, b"PM")]),
    ("sgi", &[(0, &[0x0b, 0xe5, 0xa9, 0x41])]),
    ("sun", &[(508, &[0xda, 0xbe, 0xda, 0xbe])]),
    ("dasd", &[(8192 + 4, &[0xe5, 0xd6, 0xd3, 0xf1])]),
    ("linux_raid_member", &[(-65536, &[0xfc, 0x4e, 0x2b, 0xa9, 0, 0, 0, 0, 90])]),
    ("linux_raid_member", &[(4096, &[0xfc, 0x4e, 0x2b, 0xa9, 1]), (4096 + 144, &[8])]),
    ("ddf_raid_member", &[(-512, &[0xde, 0x11, 0xde, 0x11])]),
    ("ddf_raid_member", &[(-257 * 512, &[0xde, 0x11, 0xde, 0x11])]),
    ("isw_raid_member", &[(-1024, b"Intel Raid ISM Cfg Sig. 1.1.00")]),
    ("lsi_mega_raid_member", &[(-512, b"$XIDE$")]),
    ("via_raid_member", &[(-512, &[0x55, 0xaa]), (-462, &[0xff])]),
    ("silicon_medley_raid_member", &[(-512 + 0x60, &[0, 0, 0, 0x2f]), (-512 + 0x13e, &[0, 0xd1])]),
    ("nvidia_raid_member", &[(-1024, b"NVIDIA  ")]),
    ("promise_fasttrack_raid_member", &[(-63 * 512, b"Promise Technology, Inc.")]),
    ("promise_fasttrack_raid_member", &[(-3087 * 512, b"Promise Technology, Inc.")]),
    ("hpt45x_raid_member", &[(-11 * 512, &[0xf3, 0x16, 0x78, 0x5a])]),
    ("hpt37x_raid_member", &[(4640, &[0xf0, 0x16, 0x78, 0x5a])]),
    ("adaptec_raid_member", &[(-512, &[0x37, 0xfc, 0x4d, 0x1e]), (-256, b"DPTM")]),
    ("jmicron_raid_member", &[(-512, b"JM"), (-500, &[0xb6, 0xb2])]),
    ("LVM2_member", &[(512, b"LABELONE"), (536, b"LVM2 001")]),
    ("zfs_member", &[(16384, &[1, 1, 0, 0]), (16600, b"pool_guid")]),
    ("zfs_member", &[(-(256 << 10) + (132 << 10), &[0x0c, 0xb1, 0xba])]),
    ("zfs_member", &[((256 << 10) + (255 << 10), &[0, 0, 0, 0, 0, 0xba, 0xb1, 0x0c])]),
    ("bcache", &[(4120, b"\xc6\x85\x73\xf6\x4e\x1a\x45\xca\x82\x65\xf5\x7f\x48\xba\x6d\x81")]),
    ("bcachefs", &[(4120, b"\xc6\x85\x73\xf6\x66\xce\x90\xa9\xd9\x6a\x60\xcf\x80\x3d\xf7\xef")]),
    (
        "bcachefs",
        &[(-(1 << 20) + 24, b"\xc6\x85\x73\xf6\x66\xce\x90\xa9\xd9\x6a\x60\xcf\x80\x3d\xf7\xef")],
    ),
    ("ceph_bluestore", &[(0, b"bluestore block device\n")]),
    ("drbd", &[(-4096 + 60, &[0x83, 0x74, 0x02, 0x6d])]),
    ("VMFS_volume_member", &[(1 << 20, &[0x0d, 0xd0, 0x01, 0xc0])]),
    ("crypto_LUKS", &[(0, b"LUKS\xba\xbe\x00\x01")]),
    ("crypto_LUKS", &[(16384, b"SKUL\xba\xbe\x00\x02")]),
    ("crypto_LUKS", &[(4 << 20, b"SKUL\xba\xbe\x00\x02")]),
    ("BitLocker", &[(0, b"\xeb\x58\x90-FVE-FS-")]),
    ("oracleasm", &[(32, b"ORCLDISK")]),
    (
        "vfat",
        &[
            (0, b"\xeb\x58\x90mkfs.fat\x00\x02\x08\x20\x00\x02\x00\x00\x00\x00\xf8"),
            (0x52, b"FAT32   "),
            (510, &[0x55, 0xaa]),
        ],
    ),
    ("exfat", &[(0, b"\xeb\x76\x90EXFAT   "), (510, &[0x55, 0xaa])]),
    ("ntfs", &[(0, b"\xeb\x52\x90NTFS    "), (510, &[0x55, 0xaa])]),
    ("ext2", &[(1080, &[0x53, 0xef])]),
    ("ext3", &[(1080, &[0x53, 0xef]), (1116, &[4])]),
    ("ext4", &[(1080, &[0x53, 0xef]), (1116, &[4]), (1120, &[0x42])]),
    ("jbd", &[(1080, &[0x53, 0xef]), (1120, &[8])]),
    ("xfs", &[(0, b"XFSB")]),
    (
        "xfs_external_log",
        &[(2048, &[0xfe, 0xed, 0xba, 0xbe, 0, 0, 0, 1, 0, 0, 0, 2]), (2348, &[0, 0, 0, 1])],
    ),
    ("btrfs", &[(65600, b"_BHRfS_M")]),
    ("reiserfs", &[(65588, b"ReIsEr2Fs")]),
    ("reiser4", &[(65536, b"ReIsEr4")]),
    ("jfs", &[(32768, b"JFS1")]),
    ("f2fs", &[(1024, &[0x10, 0x20, 0xf5, 0xf2])]),
    ("nilfs2", &[(1024, &[2, 0, 0, 0, 0, 0, 0x34, 0x34]), (1058, &[1])]),
    ("nilfs2", &[(-4096, &[2, 0, 0, 0, 0, 0, 0x34, 0x34]), (-4062, &[1])]),
    ("udf", &[(32769, b"BEA01"), (34817, b"NSR03"), (36865, b"TEA01")]),
    ("udf", &[(32769, b"BEA01"), (36865, b"NSR02")]),
    ("iso9660", &[(32769, b"CD001")]),
    ("gfs2", &[(65536, &[0x01, 0x16, 0x19, 0x70]), (65560, &[0, 0, 0x07, 0x09])]),
    ("ocfs2", &[(8192, b"OCFSV2")]),
    ("VMFS", &[(2 << 20, &[0x5e, 0xf1, 0xab, 0x2f])]),
    ("apfs", &[(32, b"NXSB")]),
    ("hfs", &[(1024, b"BD")]),
    ("hfsplus", &[(1024, b"H+")]),
    ("hfsplus", &[(1024, b"BD"), (1148, b"H+")]),
    ("ufs", &[(65536 + 1372, &[0x19, 0x01, 0x54, 0x19])]),
    ("minix", &[(1040, &[0x8f, 0x13])]),
    ("squashfs", &[(0, b"hsqs"), (28, &[4])]),
    ("erofs", &[(1024, &[0xe2, 0xe1, 0xf5, 0xe0])]),
    ("swap", &[(4086, b"SWAPSPACE2")]),
    ("swap", &[(65526, b"SWAPSPACE2")]),
    ("swsuspend", &[(4086, b"S1SUSPEND")]),
];

fn detect(device: &[u8]) -> Vec<&'static str> {
    let read = |at: u64, len: usize| {
        let mut bytes = vec![0; len];
        let there = &device[at as usize..device.len().min(at as usize + len)];
        bytes[..there.len()].copy_from_slice(there);
        Ok::<_, !>(bytes)
    };
    let Ok(ends) = HeadAndTail::read(device.len() as u64, read);
    find(&ends).into_iter().map(|found| found.name).collect()
}

fn put(device: &mut [u8], pieces: &[Piece]) {
    for (at, bytes) in pieces {
        let at = if *at < 0 { device.len() as i64 + at } else { *at } as usize;
        device[at..at + bytes.len()].copy_from_slice(bytes);
    }
}

fn clear(device: &mut [u8], pieces: &[Piece]) {
    for (at, bytes) in pieces {
        let at = if *at < 0 { device.len() as i64 + at } else { *at } as usize;
        device[at..at + bytes.len()].fill(0);
    }
}

#[test]
fn each_kind_of_data_is_found_by_name() {
    // Like that of many partitions, the second size is not a multiple of 4096.
    for size in [SIZE, SIZE + 3 * 512] {
        let mut device = vec![0; size];
        assert_eq!(detect(&device), [""; 0], "nothing on an empty device");
        for (name, pieces) in SAMPLES {
            let from_end = pieces.iter().any(|(at, _)| *at < 0 && at % 4096 == 0);
            let aligned = ["linux_raid_member", "zfs_member", "gpt"].contains(name);
            if size != SIZE && from_end && aligned {
                continue;
            }
            put(&mut device, pieces);
            assert_eq!(detect(&device), [*name], "{pieces:x?}");
            clear(&mut device, pieces);
        }
    }
}

#[test]
fn aligned_tail_signatures_are_found_on_unaligned_devices() {
    let mut device = vec![0; SIZE + 5 * 512];
    for (name, at, bytes) in [
        ("linux_raid_member", SIZE - 65536, &[0xfc, 0x4e, 0x2b, 0xa9, 0, 0, 0, 0, 90][..]),
        ("zfs_member", SIZE - (512 << 10) + (128 << 10), &[0x0c, 0xb1, 0xba]),
    ] {
        device[at..at + bytes.len()].copy_from_slice(bytes);
        assert_eq!(detect(&device), [name]);
        device[at..at + bytes.len()].fill(0);
    }
    let at = SIZE - 8192;
    device[at..at + 5].copy_from_slice(&[0xfc, 0x4e, 0x2b, 0xa9, 1]);
    assert_eq!(detect(&device), [""; 0], "a RAID superblock without its own offset is ignored");
    device[at + 144..at + 152].copy_from_slice(&(at as u64 / 512).to_le_bytes());
    assert_eq!(detect(&device), ["linux_raid_member"]);
}

#[test]
fn multiple_signatures_are_each_reported_once() {
    let mut device = vec![0; SIZE];
    put(&mut device, &[(65600, b"_BHRfS_M"), (-512, b"EFI PART"), (512, b"EFI PART")]);
    assert_eq!(detect(&device), ["gpt", "btrfs"]);
}

#[test]
fn devices_of_any_size_can_be_probed() {
    for size in [0, 1, 511, 512, 4096, 5000, 65536, 1 << 20, (5 << 20) + 512, 7 << 20] {
        assert_eq!(detect(&vec![0; size]), [""; 0], "{size}");
        detect(&vec![0xff; size]);
    }
}

/// Every signature lies within the regions that [`HeadAndTail`] reads.
#[test]
fn every_signature_lies_within_the_head_or_tail() {
    let size = 1 << 40;
    let tables = [partitions::TABLE, raid::TABLE, containers::TABLE, filesystems::TABLE];
    for magic in tables.into_iter().flatten() {
        let at = magic.offset(size).unwrap();
        let inside = at + (256 << 10) <= HEAD_BYTES || at >= HeadAndTail::tail_at(size);
        assert!(inside, "{}: {at}", magic.name);
    }
}

#[test]
fn a_fingerprint_depends_on_size_contents_and_device() {
    let mut device = vec![0; SIZE];
    let of = |device: &[u8]| {
        let read = |at: u64, len| Ok::<_, !>(device[at as usize..][..len].to_vec());
        let Ok(ends) = HeadAndTail::read(device.len() as u64, read);
        Fingerprint::of(&ends, DeviceInstance(7))
    };
    let blank = of(&device);
    assert_ne!(blank, of(&device[..SIZE - 4096]), "the fingerprint depends on the size");
    for at in [0, 7, 8, 4095, 1 << 20, SIZE - 1, SIZE - (1 << 20)] {
        device[at] = 1;
        assert_ne!(of(&device), blank, "{at}");
        device[at] = 0;
    }
    assert_eq!(of(&device), blank);
    let read = |at: u64, len| Ok::<_, !>(device[at as usize..][..len].to_vec());
    let Ok(ends) = HeadAndTail::read(device.len() as u64, read);
    assert_ne!(
        Fingerprint::of(&ends, DeviceInstance(8)),
        blank,
        "a copy on another device has a different fingerprint"
    );
    assert_ne!(
        Fingerprint::of_id([1; 16], DeviceInstance(7)),
        Fingerprint::of_id([1; 16], DeviceInstance(8))
    );
    assert_eq!(blank.to_string().parse(), Ok(blank));
    assert_eq!(Fingerprint::from_bytes(blank.to_bytes()), blank);
    for wrong in ["", "yes", "/dev/sdb", "btrfs", &blank.to_string()[1..]] {
        assert!(wrong.parse::<Fingerprint>().is_err(), "{wrong}");
    }
}
