//! Identifies a file by its first and last bytes.

use crate::{
    Compression, Format,
    file::{Fields as _, SECTOR},
};
use Kind::{Archive, Compressed, Foreign, Image, Packed, Text};
use std::io::Read as _;

/// The kind of file, as detected from its contents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Image(Format),
    Compressed(Compression),
    /// The output of a compressor that is not supported.
    Packed(&'static str),
    Archive(&'static str),
    /// An image that `qemu-img` cannot read, or an encrypted file.
    Foreign(&'static str),
    Text,
}

/// A LUKS container, which is also what an encrypted disk begins with.
pub(crate) const LUKS: Kind = Foreign("an encrypted LUKS image");

/// The known signatures. File systems are not listed, because they are normal contents of a raw
/// disk.
const SIGNATURES: &[(usize, &[u8], Kind)] = &[
    (0, b"QFI\xfb\0\0\0\x01", Image(Format::Qcow)),
    (0, b"QFI\xfb", Image(Format::Qcow2)),
    (0, b"QED\0", Image(Format::Qed)),
    (0, b"KDMV", Image(Format::Vmdk)),
    (0, b"COWD", Image(Format::Vmdk)),
    (0, b"\xbe\xba\xfe\xca\0\0\0\0", Image(Format::Vmdk)),
    (0, b"# Disk DescriptorFile", Image(Format::Vmdk)),
    (64, b"\x7f\x10\xda\xbe", Image(Format::Vdi)),
    (0, b"<<< ", Image(Format::Vdi)),
    (0, b"conectix", Image(Format::Vhd)),
    (0, b"vhdxfile", Image(Format::Vhdx)),
    (0, b"WithoutFreeSpace", Image(Format::Parallels)),
    (0, b"WithouFreSpacExt", Image(Format::Parallels)),
    (0, b"Bochs Virtual HD Image", Image(Format::Bochs)),
    (0, b"#!/bin/sh\n#V2.0 Format\n", Image(Format::Cloop)),
    (0, b"\x1f\x8b\x08", Compressed(Compression::Gzip)),
    (0, b"\xfd7zXZ\0", Compressed(Compression::Xz)),
    (0, b"\x28\xb5\x2f\xfd", Compressed(Compression::Zstd)),
    (4, b"1AY&SY", Packed("bzip2")),
    (0, b"\x04\x22\x4d\x18", Packed("lz4")),
    (0, b"\x02\x21\x4c\x18", Packed("lz4")),
    (0, b"LZIP", Packed("lzip")),
    (0, b"\x89LZO\0", Packed("lzop")),
    (0, b"LRZI", Packed("lrzip")),
    (0, b"BZ3v1", Packed("bzip3")),
    (0, b"\x1f\x9d\x90", Packed("compress")),
    (0, b"\xff\x06\0\0sNaPpY", Packed("Snappy")),
    (257, b"ustar", Archive("tar or OVA")),
    (0, b"PK\x03\x04", Archive("zip")),
    (0, b"PK\x05\x06", Archive("zip")),
    (0, b"PK\x07\x08", Archive("zip")),
    (0, b"7z\xbc\xaf\x27\x1c", Archive("7z")),
    (0, b"Rar!\x1a\x07", Archive("RAR")),
    (0, b"07070", Archive("cpio")),
    (0, b"!<arch>\n", Archive("ar")),
    (0, b"\xed\xab\xee\xdb", Archive("RPM")),
    (0, b"MSCF\0\0\0\0", Archive("cabinet")),
    (0, b"xar!", Archive("xar")),
    (0, b"MSWIM\0", Archive("WIM")),
    (0, b"VMA\0", Archive("Proxmox VMA")),
    (0, b"\x3a\xff\x26\xed", Foreign("an Android sparse image")),
    (0, b"EVF\x09\r\n", Foreign("an EWF image")),
    (0, b"EVF2\r\n", Foreign("an EWF image")),
    (0, b"partclone-image", Foreign("a Partclone image")),
    (0, b"\0ntfsclone-image", Foreign("an ntfsclone image")),
    (0, b"sprs\0", Foreign("an Apple sparse image")),
    (0, b"encrcdsa", Foreign("an encrypted DMG image")),
    (0, b"rbd diff v", Foreign("an RBD diff")),
    (0, b"rbd image v", Foreign("an RBD export in format 2")),
    (0, b"btrfs-stream\0", Foreign("a btrfs send stream")),
    (8, b"\xac\xcb\xba\xf5\x02\0\0\0", Foreign("a ZFS send stream")),
    (0, b"LUKS\xba\xbe", LUKS),
    (0, b"age-encryption.org/", Foreign("a file encrypted with age")),
    (0, b"Salted__", Foreign("a file encrypted with OpenSSL")),
    (0, b"-----BEGIN ", Foreign("a PEM or OpenPGP file")),
];

impl Kind {
    /// Identifies a file by its first chunk and, if it is known yet, its last sector.
    pub(crate) fn of(head: &[u8], tail: &[u8]) -> Option<Self> {
        let listed = SIGNATURES.iter().find(|(offset, magic, _)| head.has(*offset, magic));
        Some(match listed {
            // The footers come first, because these formats begin with arbitrary data.
            _ if tail.has(0, b"conectix") || tail.has(1, b"conectix") => Image(Format::Vhd),
            _ if tail.has(0, b"koly\0\0\0\x04") => Image(Format::Dmg),
            Some((_, _, kind)) => *kind,
            // pzstd begins with a skippable frame (RFC 8878, §3.1.2).
            None if head.little(0, 4) >> 4 == 0x0184_d2a5 => Compressed(Compression::Zstd),
            None if is_lzma(head) => Packed("lzma"),
            None if is_zlib(head) => Foreign("a truncated DMG image or a zlib stream"),
            None if is_old_tar(head) => Archive("tar"),
            None if is_old_cpio(head) => Archive("cpio"),
            None if is_text(head) => Text,
            None => return None,
        })
    }

    /// What the file is, and what the user can do with it.
    pub(crate) fn explain(self) -> String {
        let pipe = "into a pipe, and import `-`";
        match self {
            Image(format) => format!("it looks like a {format} image; pass --format {format}"),
            Compressed(it) => format!("it is compressed with {it}; pass --compression {it}"),
            Packed(it) => format!("it is compressed with {it}; decompress it {pipe}"),
            Archive(it) => format!("it is an archive ({it}); extract the disk image {pipe}"),
            Foreign(it) => format!("it is {it}; provide a raw or qcow2 image instead"),
            Text => "it contains text, such as a saved error page; check the download".to_owned(),
        }
    }
}

/// Detects an LZMA stream. Its header has no magic number, so this checks for the default
/// properties, a dictionary size and a length.
fn is_lzma(head: &[u8]) -> bool {
    let length = head.little(5, 8);
    head.has(0, b"\x5d\0\0")
        && (1..=2).contains(&head.little(1, 4).count_ones())
        && (length == u64::MAX || (1..1 << 48).contains(&length))
}

/// Detects a zlib stream, which is also how a DMG image without its footer begins.
fn is_zlib(head: &[u8]) -> bool {
    head.has(0, b"\x78")
        && flate2::bufread::ZlibDecoder::new(head).read_exact(&mut [0; SECTOR as usize]).is_ok()
}

/// Detects a pre-POSIX tar header by its octal checksum, which is computed with the checksum field
/// as spaces.
fn is_old_tar(head: &[u8]) -> bool {
    let bytes = head.iter().take(SECTOR as usize).enumerate();
    let bytes = bytes.map(|(at, byte)| if (148..156).contains(&at) { b' ' } else { *byte });
    head.has(148, format!("{:06o}\0", bytes.map(u32::from).sum::<u32>()).as_bytes())
}

/// Detects a binary cpio header. Its magic number has only two bytes, so the file name must also
/// have the stated length.
fn is_old_cpio(head: &[u8]) -> bool {
    let name_bytes = || head.iter().skip(26).take_while(|byte| **byte != 0).count() as u64;
    head.has(0, b"\xc7\x71") && head.little(20, 2) == name_bytes() + 1
}

/// Detects a text file. A disk may be filled with a printable pattern, so data that ends on a
/// sector boundary counts only if it starts like markup or an HTTP response.
fn is_text(head: &[u8]) -> bool {
    let start = head.strip_prefix(b"\xef\xbb\xbf").unwrap_or(head).trim_ascii_start();
    let begins =
        |it: &&str| start.get(..it.len()).is_some_and(|s| s.eq_ignore_ascii_case(it.as_bytes()));
    let is_printable = |byte: &u8| !byte.is_ascii_control() || byte.is_ascii_whitespace();
    ["<!doctype", "<html", "<?xml", "HTTP/1.", "HTTP/2 "].iter().any(begins)
        || head.has(0, b"\xff\xfe<\0")
        || (!head.len().is_multiple_of(SECTOR as usize) && head.iter().all(is_printable))
}
