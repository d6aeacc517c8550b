//! An image that is imported. Its contents may come from an untrusted source.

use super::{Format, length, open_device, qemu_img};
use holdfast_device::Source;
use std::{
    fs::{self, File},
    io,
    os::unix::fs::{FileExt as _, FileTypeExt as _},
    path::Path,
};

/// The length of a version 3 header, without extensions (QEMU's `docs/interop/qcow2`).
const QCOW2_HEADER_BYTES: usize = 104;
const QCOW2_MAGIC: &[u8] = b"QFI\xfb";
/// The incompatible feature bit that marks an external data file.
const QCOW2_EXTERNAL_DATA: u64 = 1 << 2;
/// The signatures of files that are probably not meant to be imported byte for byte.
const CONTAINERS: [(&[u8], &str); 7] = [
    (QCOW2_MAGIC, "qcow2"),
    (b"KDMV", "VMDK"),
    (b"vhdxfile", "VHDX"),
    (b"conectix", "VHD"),
    (b"\x1f\x8b\x08", "gzip"),
    (b"\xfd7zXZ\0", "xz"),
    (b"\x28\xb5\x2f\xfd", "zstd"),
];

type Header = [u8; QCOW2_HEADER_BYTES];

/// An open image that refers to no other file.
#[derive(Debug)]
pub(crate) struct InputImage {
    file: File,
    format: Format,
    /// The size of the disk that the image describes.
    pub(crate) size_bytes: u64,
}

impl InputImage {
    /// Opens a file or a block device. The format comes from `format` or the file's name, never
    /// from the contents, which a raw image's guest controls.
    pub(crate) fn open(path: &Path, format: Option<Format>) -> io::Result<Self> {
        let kind = fs::metadata(path)?.file_type();
        let (file, format) = if kind.is_block_device() {
            (open_device(path, false)?, format.or(Some(Format::Raw)))
        } else if kind.is_file() {
            (File::open(path)?, format.or_else(|| Format::of_name(path)))
        } else {
            return Err(io::Error::other("it is neither a regular file nor a block device"));
        };
        let length = length(&file)?;
        let mut header = [0; QCOW2_HEADER_BYTES];
        file.read_exact_at(&mut header[..length.min(QCOW2_HEADER_BYTES as u64) as usize], 0)?;
        let container = CONTAINERS.iter().find(|(magic, _)| header.starts_with(magic));
        let size_bytes = match (format, container) {
            (Some(Format::Qcow2), _) => qcow2_size(&header).map_err(io::Error::other)?,
            (None, Some((_, name))) => {
                let remedy = match *name {
                    "qcow2" => "pass --format qcow2",
                    _ => "convert it to raw or qcow2",
                };
                return Err(io::Error::other(format!(
                    "it looks like a {name} file; {remedy}, or pass --format raw to import its bytes"
                )));
            }
            _ => length,
        };
        if size_bytes == 0 {
            return Err(io::Error::other("it is empty"));
        }
        Ok(Self { file, format: format.unwrap_or(Format::Raw), size_bytes })
    }

    /// Copies the image's data to a volume that reads as zeroes.
    pub(crate) async fn copy_to(&self, volume: &Source) -> Result<(), String> {
        qemu_img::import(&self.file, self.format, volume).await
    }
}

/// Returns the virtual size of a qcow2 image that is complete in itself.
fn qcow2_size(header: &Header) -> Result<u64, &'static str> {
    let number = |offset: usize, bytes: usize| {
        header[offset..offset + bytes].iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte))
    };
    let (version, backing_file_offset, size) = (number(4, 4), number(8, 8), number(24, 8));
    let (crypt_method, incompatible_features) = (number(32, 4), number(72, 8));
    if !header.starts_with(QCOW2_MAGIC) || !(2..=3).contains(&version) {
        Err("it is not a qcow2 image")
    } else if backing_file_offset != 0
        || (version == 3 && incompatible_features & QCOW2_EXTERNAL_DATA != 0)
    {
        Err("it refers to a backing file or an external data file, which Holdfast never opens; if \
             you trust the image, flatten it with `qemu-img convert`")
    } else if crypt_method != 0 {
        Err("it is encrypted; decrypt it with `qemu-img convert`")
    } else {
        Ok(size)
    }
}
