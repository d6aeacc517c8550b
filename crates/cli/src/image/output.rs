//! The destination of an export. A file appears under its name only when it is complete.

use super::{Format, length, open_device, qemu_img};
use holdfast_device::Source;
use holdfast_io::crashsafe;
use std::{
    fs::{self, File},
    io,
    os::unix::fs::{FileExt as _, FileTypeExt as _},
    path::{Path, PathBuf, absolute},
};
use tempfile::TempPath;

/// An unfinished image. Dropping it deletes the temporary file.
#[derive(Debug)]
pub(crate) struct OutputImage {
    file: File,
    pub(crate) format: Format,
    /// The temporary name and the final one; a block device has neither.
    names: Option<(TempPath, PathBuf)>,
    overwrite: bool,
}

impl OutputImage {
    /// Opens a block device, or creates a temporary file beside `path` that only its owner can read.
    pub(crate) fn create(path: &Path, format: Option<Format>, overwrite: bool) -> io::Result<Self> {
        let path = match fs::symlink_metadata(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => absolute(path)?,
            Err(error) => return Err(error),
            Ok(_) if !overwrite => {
                return Err(io::Error::other(
                    "it exists; pass --overwrite to replace its contents",
                ));
            }
            Ok(_) => path.canonicalize()?,
        };
        let format = format.or_else(|| Format::of_name(&path)).unwrap_or(Format::Raw);
        match fs::metadata(&path).map(|found| found.file_type()) {
            Ok(kind) if kind.is_block_device() && format == Format::Raw => {
                Ok(Self { file: open_device(&path, true)?, format, names: None, overwrite })
            }
            Ok(kind) if !kind.is_file() => Err(io::Error::other(
                "an image must be a regular file, or a block device with the raw format",
            )),
            _ => {
                let mut builder = tempfile::Builder::new();
                let file = builder.prefix(".holdfast-export-").tempfile_in(directory(&path))?;
                let (file, temporary) = file.into_parts();
                Ok(Self { file, format, names: Some((temporary, path)), overwrite })
            }
        }
    }

    /// Copies a volume of `size_bytes` into the image.
    pub(crate) async fn copy_from(&self, volume: &Source, size_bytes: u64) -> Result<(), String> {
        let is_device = self.names.is_none();
        let available = length(&self.file).map_err(|error| error.to_string())?;
        if is_device && available < size_bytes {
            return Err(format!("the device has {available} bytes, and needs {size_bytes}"));
        }
        qemu_img::export(volume, &self.file, self.format, is_device).await
    }

    /// Prepares a raw image of `size_bytes` for this process to write.
    pub(crate) fn writer(&self, size_bytes: u64) -> io::Result<RawWriter<'_>> {
        let is_device = self.names.is_none();
        let available = length(&self.file)?;
        if !is_device {
            self.file.set_len(size_bytes)?;
        } else if available < size_bytes {
            let message = format!("the device has {available} bytes, and needs {size_bytes}");
            return Err(io::Error::other(message));
        }
        Ok(RawWriter { file: &self.file, is_device, end: 0 })
    }

    /// Makes the image durable, and then gives it its name.
    pub(crate) fn finish(self) -> io::Result<()> {
        self.file.sync_all()?;
        let Some((temporary, path)) = self.names else { return Ok(()) };
        match self.overwrite {
            true => temporary.persist(&path)?,
            false => temporary.persist_noclobber(&path)?,
        }
        crashsafe::sync_dir(directory(&path))
    }
}

/// Writes a raw image in address order.
pub(crate) struct RawWriter<'a> {
    file: &'a File,
    is_device: bool,
    end: u64,
}

impl RawWriter<'_> {
    /// Writes `data`. The range since the previous write stays a hole, or is zeroed on a device.
    pub(crate) fn write(&mut self, offset: u64, data: &[u8]) -> io::Result<()> {
        static ZEROES: [u8; 1 << 16] = [0; 1 << 16];
        while self.is_device && self.end < offset {
            let count = (offset - self.end).min(ZEROES.len() as u64);
            self.file.write_all_at(&ZEROES[..count as usize], self.end)?;
            self.end += count;
        }
        self.end = offset + data.len() as u64;
        self.file.write_all_at(data, offset)
    }
}

fn directory(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}
