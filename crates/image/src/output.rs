//! The destination of an export. A file appears under its name only when it is complete.

use crate::{
    Compression, Encoding, Format, RawStream,
    compression::Encoder,
    file::{ZEROES, append_sparse, length, open_device, scratch_dir},
    format::Name,
    qemu_img, refuse, refuse_if,
};
use rustix::fs::{AtFlags, CWD, Mode, OFlags};
use std::{
    fs::{self, File},
    io::{self, IsTerminal as _, Seek as _},
    os::{
        fd::{AsFd as _, AsRawFd as _},
        unix::fs::{FileTypeExt as _, MetadataExt as _},
    },
    path::{Path, PathBuf, absolute},
};
use tempfile::{Builder, TempPath};

const TEMPORARY_PREFIX: &str = ".holdfast-export-";

/// An unfinished image. Dropping it deletes the temporary file.
#[derive(Debug)]
pub struct Output {
    file: File,
    destination: Destination,
    /// The format that the caller must write.
    pub format: Format,
    /// The compression that [`Self::writer`] applies.
    pub compression: Compression,
    /// A warning that the file will not be what its name suggests.
    pub warning: Option<String>,
}

#[derive(Debug)]
enum Destination {
    /// The file has a temporary name only if its file system lacks `O_TMPFILE`.
    File {
        path: PathBuf,
        temporary: Option<TempPath>,
        overwrite: bool,
    },
    Device,
    Pipe,
    Stdout,
}

impl Output {
    /// Opens a block device, a pipe, or standard output for `-`. Otherwise it creates a temporary
    /// file beside `path` that only its owner can read.
    ///
    /// # Errors
    /// The destination exists or cannot be written, or a flag contradicts its name.
    pub fn create(path: &Path, flags: Encoding, overwrite: bool) -> io::Result<Self> {
        let stdout = Path::new("/proc/self/fd/1");
        let path = if path == "-" { stdout } else { path };
        let is_device = fs::metadata(path).is_ok_and(|it| it.file_type().is_block_device());
        let name = if is_device { Name::default() } else { Name::of(path) };
        let (format, compression, warning) = match choose(&name, flags) {
            Ok((format, compression)) => (format, compression, None),
            // Release 0.5 accepted every name, and its scripts get the file that it wrote.
            Err(_) if flags.existed_in_0_5() => {
                let format = flags.format.unwrap_or(Format::Raw);
                let warning = format!(
                    "the file gets an uncompressed {format} image, although its name suggests otherwise"
                );
                (format, Compression::None, Some(warning))
            }
            Err(error) => return Err(error),
        };
        let id = |path: &Path| fs::metadata(path).ok().map(|it| (it.dev(), it.ino()));
        let exists = fs::symlink_metadata(path).is_ok();
        let (file, destination) = match fs::metadata(path).map(|it| it.file_type()) {
            Ok(_) if path.is_symlink() && id(path) == id(stdout) => {
                let cause = "standard output is a terminal; redirect it, or name a file";
                refuse_if(io::stdout().is_terminal(), cause)?;
                (io::stdout().as_fd().try_clone_to_owned()?.into(), Destination::Stdout)
            }
            Ok(kind) if kind.is_fifo() => {
                (File::options().write(true).open(path)?, Destination::Pipe)
            }
            Ok(kind) if !kind.is_file() && !kind.is_block_device() => {
                return refuse("it is neither a regular file, a block device nor a pipe");
            }
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ if exists && !overwrite => {
                return refuse("it exists; pass --overwrite to replace its contents");
            }
            Ok(kind) if kind.is_block_device() => {
                let is_raw = (format, compression) == (Format::Raw, Compression::None);
                refuse_if(
                    !is_raw,
                    "a block device takes only the raw format, without compression",
                )?;
                (open_device(path, true)?, Destination::Device)
            }
            _ => {
                let path = if exists { path.canonicalize()? } else { absolute(path)? };
                let (file, temporary) = create_temporary(directory(&path))?;
                (file, Destination::File { path, temporary, overwrite })
            }
        };
        Ok(Self { file, destination, format, compression, warning })
    }

    /// Whether the image goes to standard output, where nothing else may then be printed.
    #[must_use]
    pub fn is_stdout(&self) -> bool {
        matches!(self.destination, Destination::Stdout)
    }

    /// Fails if the destination is a block device that is smaller than `size_bytes`.
    pub fn check_capacity(&self, size_bytes: u64) -> io::Result<()> {
        let Destination::Device = self.destination else { return Ok(()) };
        let available = length(&self.file)?;
        let cause = format!("the device has {available} bytes, and needs {size_bytes}");
        refuse_if(available < size_bytes, cause)
    }

    /// The destination itself, if the image can be written to it in any order.
    #[must_use]
    pub fn seekable(&self) -> Option<&File> {
        let is_stream = matches!(self.destination, Destination::Pipe | Destination::Stdout);
        (!is_stream && self.compression == Compression::None).then_some(&self.file)
    }

    /// Creates a file without a name for an intermediate image, beside the destination if possible.
    pub fn scratch(&self) -> io::Result<File> {
        if let Destination::File { path, .. } = &self.destination {
            return tempfile::tempfile_in(directory(path));
        }
        let dir = scratch_dir();
        tempfile::tempfile_in(&dir).or_else(|error| {
            let dir = dir.display();
            refuse(format!("cannot create a temporary file in {dir}: {error}; set TMPDIR"))
        })
    }

    /// Starts to write the image in order.
    pub fn writer(&self) -> io::Result<Writer> {
        let encoder = match (&self.destination, self.compression) {
            (Destination::File { .. }, Compression::None) => None,
            _ => Some(Encoder::new(self.compression)?),
        };
        self.seekable().map(|mut file| file.rewind()).transpose()?;
        Ok(Writer { file: self.file.try_clone()?, encoder, end: 0 })
    }

    /// Makes the image durable, and then gives it its name.
    pub fn finish(self) -> io::Result<()> {
        let kind = self.file.metadata()?.file_type();
        if kind.is_file() || kind.is_block_device() {
            self.file.sync_all()?;
        }
        let Destination::File { path, temporary, overwrite } = self.destination else {
            return Ok(());
        };
        let own = format!("/proc/self/fd/{}", self.file.as_raw_fd());
        let link =
            |name: &Path| Ok(rustix::fs::linkat(CWD, &own, CWD, name, AtFlags::SYMLINK_FOLLOW)?);
        let temporary = match temporary {
            Some(temporary) => temporary,
            None => Builder::new()
                .prefix(TEMPORARY_PREFIX)
                .make_in(directory(&path), link)?
                .into_temp_path(),
        };
        match overwrite {
            true => temporary.persist(&path)?,
            false => temporary.persist_noclobber(&path)?,
        }
        File::open(directory(&path))?.sync_all()
    }
}

/// Returns the format and the compression on which the name and the flags agree.
fn choose(name: &Name, flags: Encoding) -> io::Result<(Format, Compression)> {
    let Name { states, extension } = name;
    let format = flags.format.or(states.format).unwrap_or(Format::Raw);
    let compression = flags.compression.or(states.compression).unwrap_or(Compression::None);
    let implied = states.compression.or(name.expected().map(|_| Compression::None));
    if name.is_unsupported() {
        return refuse(format!(
            "Holdfast does not write .{extension} files; use a name such as disk.img, disk.qcow2 or \
             disk.img.zst, or export to `-` and pipe the image into another program"
        ));
    } else if extension == "iso" && flags.format != Some(Format::Raw) {
        return refuse(
            "Holdfast does not create ISO images; if the volume holds one, pass --format raw",
        );
    } else if states.format.is_some_and(|it| it != format) {
        return refuse(format!("its name contradicts --format {format}; change one of them"));
    } else if implied.is_some_and(|it| it != compression) {
        return refuse(format!(
            "its name contradicts --compression {compression}; change one of them"
        ));
    }
    qemu_img::target_options(format)?;
    Ok((format, compression))
}

fn create_temporary(dir: &Path) -> io::Result<(File, Option<TempPath>)> {
    let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
    if let Ok(file) = rustix::fs::open(dir, flags, Mode::RUSR | Mode::WUSR) {
        return Ok((file.into(), None));
    }
    let (file, name) = Builder::new().prefix(TEMPORARY_PREFIX).tempfile_in(dir)?.into_parts();
    Ok((file, Some(name)))
}

fn directory(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}

/// Writes an image in address order. A compressed stream is valid only after [`Self::finish`].
pub struct Writer {
    file: File,
    /// The stream's encoder, or `None` when writing a sparse file.
    encoder: Option<Encoder>,
    end: u64,
}

impl Writer {
    /// Writes to an empty file, and leaves holes for zeroes.
    #[must_use]
    pub fn sparse(file: File) -> Self {
        Self { file, encoder: None, end: 0 }
    }

    /// Writes `data`. The range since the previous write reads as zeroes.
    pub fn write(&mut self, offset: u64, data: &[u8]) -> io::Result<()> {
        let gap = self.end..offset;
        self.end = offset + data.len() as u64;
        let Some(encoder) = &mut self.encoder else {
            return append_sparse(&self.file, offset, data);
        };
        for start in gap.step_by(ZEROES.len()) {
            let bytes = (offset - start).min(ZEROES.len() as u64) as usize;
            encoder.write(&ZEROES[..bytes], &mut self.file)?;
        }
        encoder.write(data, &mut self.file)
    }

    /// Ends the image, with zeroes up to `size_bytes`.
    pub fn finish(mut self, size_bytes: u64) -> io::Result<()> {
        self.write(size_bytes, &[])?;
        self.encoder.map_or(Ok(()), |encoder| encoder.finish(&mut self.file))
    }

    /// Writes the whole of `image`, and finishes.
    pub fn copy(mut self, mut image: File) -> io::Result<()> {
        let size_bytes = length(&image)?;
        image.rewind()?;
        let mut stream = RawStream::new(Box::new(image), None);
        while let Some((offset, chunk)) = stream.next_chunk()? {
            self.write(offset, &chunk)?;
        }
        self.finish(size_bytes)
    }
}
