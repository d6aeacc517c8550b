//! An image that is imported. Its contents may come from an untrusted source.

use crate::{
    Compression, Encoding, Format, RawStream,
    compression::Reader,
    file::{SECTOR, append_sparse, length, open_device, read_chunk, scratch_dir},
    format::Name,
    qemu_img::{self, REPAIR},
    raw, refuse, refuse_if,
    signature::{Kind, LUKS},
    structure,
};
use std::{
    fs::{self, File},
    io::{self, Cursor, IsTerminal as _, Read as _, Seek as _},
    os::{
        fd::AsFd as _,
        unix::fs::{FileExt as _, FileTypeExt as _},
    },
    path::Path,
};

pub(crate) const VERBATIM: &str = "or pass --format raw to import its bytes";
/// Writers pad an image by at most this much. A longer file may be a disk that contains an image.
const PADDING_BYTES_MAX: u64 = 1 << 20;
/// The size of every volume, and so of every raw export, is a multiple of this.
const VOLUME_UNIT_BYTES: u64 = 4096;

/// An open image, of which only the first chunk has been read.
pub struct Input {
    /// All bytes of the decompressed image.
    reader: Reader,
    /// The image as a file, if it supports random access.
    file: Option<File>,
    head: Vec<u8>,
    expected: Option<Format>,
    /// The user has declared the image to be raw, whatever it looks like.
    is_verbatim: bool,
    /// The reason why the file is taken as a raw disk, although it seems to be something else.
    doubt: Option<&'static str>,
}

/// An image that is ready to be copied.
pub enum Contents {
    /// A checked file that `qemu-img` can read.
    File(Checked),
    /// A raw image that can only be read sequentially.
    Stream(RawStream),
}

/// A complete image that refers to no other file.
#[derive(Debug)]
pub struct Checked {
    /// The image, or a temporary copy without a name.
    pub file: File,
    /// The format in which the file has been checked.
    pub format: Format,
    /// The size of the disk that the image describes.
    pub size_bytes: u64,
    /// A finding that the user should know, but that does not prove damage.
    pub warning: Option<String>,
}

impl Input {
    /// Opens a file, a block device, a pipe, or standard input for `-`. The flags override the
    /// name, and the contents decide only what neither of them states.
    ///
    /// # Errors
    /// The image cannot be read, is empty, or is not compressed as stated.
    pub fn open(path: &Path, flags: Encoding) -> io::Result<Self> {
        let (mut file, name) = open_source(path)?;
        let kind = file.metadata()?.file_type();
        let is_seekable =
            (kind.is_file() || kind.is_block_device()) && file.stream_position()? == 0;
        let (head, reader) = peek(Box::new(file.try_clone()?))?;
        let found = Kind::of(&head, &if is_seekable { tail(&file)? } else { Vec::new() });
        let doubt = match is_seekable && flags.existed_in_0_5() {
            true => raw_despite_appearance(&name, flags, found, &head, file.metadata()?.len()),
            false => None,
        };
        let name = if doubt.is_some() { Name::default() } else { name };
        let is_disk = kind.is_block_device() || doubt.is_some() && found == Some(LUKS);
        let format = flags.format.or(is_disk.then_some(Format::Raw));
        let (expected, is_verbatim) = (format.or(name.expected()), format == Some(Format::Raw));
        let compression = match (flags.compression.or(name.states.compression), found) {
            (Some(stated), _) if stated == Compression::None => stated,
            (Some(stated), Some(Kind::Compressed(found))) if stated == found => stated,
            (Some(stated), Some(found)) if !matches!(found, Kind::Image(_)) => {
                return refuse(format!("it is not a {stated} file: {}", found.explain()));
            }
            (Some(stated), _) => {
                return refuse(format!(
                    "it is not a {stated} file; if it has been decompressed, pass --compression none"
                ));
            }
            (None, Some(found @ Kind::Compressed(_))) if is_verbatim && !is_seekable => {
                return refuse(found.explain() + ", or --compression none to import its bytes");
            }
            (None, Some(Kind::Compressed(found))) if !is_verbatim && name.expected().is_none() => {
                found
            }
            (None, _) => Compression::None,
        };
        let is_compressed = compression != Compression::None;
        let (head, reader) = peek(compression.decode(reader)?)?;
        match Kind::of(&head, &[]) {
            _ if is_verbatim => {}
            Some(Kind::Compressed(inner)) if is_compressed => {
                return refuse(format!(
                    "it is compressed twice, with {inner} and then {compression}; decompress it \
                     into a pipe, and import `-`"
                ));
            }
            None if format.is_none() && name.is_unsupported() => {
                let extension = name.extension;
                return refuse(format!(
                    ".{extension} files are not supported; unpack it, {VERBATIM}"
                ));
            }
            _ => {}
        }
        let file = (is_seekable && !is_compressed).then_some(file);
        Ok(Self { reader, file, head, expected, is_verbatim, doubt })
    }

    /// The sector size of a raw image that has a GUID partition table.
    #[must_use]
    pub fn sector_bytes(&self) -> Option<usize> {
        raw::gpt_sector_bytes(&self.head).filter(|_| Kind::of(&self.head, &[]).is_none())
    }

    /// Checks the image. A pipe or a compressed file is first copied to a temporary file, unless it
    /// is raw and `may_stream` is set. `progress` receives the number of bytes copied so far.
    ///
    /// # Errors
    /// The image is damaged, depends on another file, or is not what it claims to be.
    pub fn check(self, may_stream: bool, progress: &mut dyn FnMut(u64)) -> io::Result<Contents> {
        let Self { reader, file, head, expected, is_verbatim, doubt } = self;
        let format =
            |tail: &[u8]| identify(expected, Kind::of(&head, tail).filter(|_| !is_verbatim));
        let needs_footer = matches!(expected, Some(Format::Vhd | Format::Dmg));
        let file = match file {
            Some(file) => file,
            None if !needs_footer && format(&[])? == Format::Raw && may_stream => {
                let head = (!is_verbatim).then_some(head);
                return Ok(Contents::Stream(RawStream::new(reader, head)));
            }
            None => stage(reader, progress)?,
        };
        let (format, length) = (format(&tail(&file)?)?, length(&file)?);
        let (size_bytes, warning) = match format {
            Format::Raw if is_verbatim => (length, None),
            Format::Raw => {
                raw::check(&head, length)?;
                let warning = "the image ends within a sector, so it may be truncated";
                (length, (!length.is_multiple_of(SECTOR)).then(|| warning.to_owned()))
            }
            _ => check_container(&file, format, expected.is_none())?,
        };
        refuse_if(size_bytes == 0, "it is empty")?;
        let warning = doubt.map(str::to_owned).or(warning);
        Ok(Contents::File(Checked { file, format, size_bytes, warning }))
    }
}

/// Recognises an exported volume whose name or contents suggest another kind of file, and returns
/// the warning for it. An export is raw under any name that it cannot honour, and release 0.5 wrote
/// and read raw images under every name but `.qcow2`.
fn raw_despite_appearance(
    name: &Name,
    flags: Encoding,
    found: Option<Kind>,
    head: &[u8],
    length: u64,
) -> Option<&'static str> {
    const MISNAMED: &str = "the file is imported as it is, although its name suggests otherwise";
    let is_compressed_by_name = name.states.compression.is_some();
    if flags.format.is_some() {
        let is_compressed =
            matches!(found, Some(Kind::Compressed(_) | Kind::Packed(_) | Kind::Text));
        return (is_compressed_by_name && !is_compressed).then_some(MISNAMED);
    }
    let is_whole_volume = length.is_multiple_of(VOLUME_UNIT_BYTES);
    let is_qcow2_by_name = name.states.format == Some(Format::Qcow2) && !is_compressed_by_name;
    match found {
        _ if is_qcow2_by_name => None,
        Some(LUKS) => Some("the file is a LUKS container, so the volume's data stays encrypted"),
        Some(_) => None,
        None if !is_whole_volume => None,
        None if is_compressed_by_name || name.is_unsupported() => Some(MISNAMED),
        // An image whose header is damaged or cut off has no signature either.
        None => {
            let is_image_by_name = name.states.format.is_some_and(|it| it != Format::Raw);
            (is_image_by_name && raw::is_recognised(head)).then_some(MISNAMED)
        }
    }
}

fn open_source(path: &Path) -> io::Result<(File, Name)> {
    let stdin = Path::new("/dev/stdin");
    if path == "-" || path == stdin {
        let is_terminal = io::stdin().is_terminal();
        refuse_if(is_terminal, "standard input is a terminal; pipe the image into the command")?;
        return Ok((io::stdin().as_fd().try_clone_to_owned()?.into(), Name::of(stdin)));
    }
    let is_url = !path.exists() && path.to_string_lossy().contains("://");
    refuse_if(is_url, "it is a URL; pipe `curl -fL URL` into the command, and import `-`")?;
    match fs::metadata(path)?.file_type() {
        kind if kind.is_block_device() => Ok((open_device(path, false)?, Name::default())),
        kind if kind.is_file() || kind.is_fifo() => Ok((File::open(path)?, Name::of(path))),
        _ => refuse("it is neither a regular file, a block device nor a pipe"),
    }
}

/// Returns the image's format, if the declared format matches the detected contents.
pub(crate) fn identify(expected: Option<Format>, found: Option<Kind>) -> io::Result<Format> {
    match (expected, found) {
        (None | Some(Format::Raw), None) => Ok(Format::Raw),
        (_, Some(Kind::Image(found))) if expected.is_none_or(|it| it == found) => Ok(found),
        (None | Some(Format::Raw), Some(found)) => {
            refuse(format!("{}, {VERBATIM}", found.explain()))
        }
        (Some(it), Some(found)) => refuse(format!("it is not a {it} image: {}", found.explain())),
        (Some(it), None) => refuse(format!(
            "it is not a {it} image, or it is truncated or damaged; download or copy it again, {VERBATIM}"
        )),
    }
}

/// Checks an image that is not raw, and returns the disk's size and any warning.
fn check_container(
    file: &File,
    format: Format,
    is_guess: bool,
) -> io::Result<(u64, Option<String>)> {
    // This comes first, because it refuses the images for which qemu-img would open other files.
    let layout = structure::check(file, format)?;
    let report = qemu_img::inspect(file, format)?;
    if is_guess && length(file)?.saturating_sub(layout.end.max(report.end)) > PADDING_BYTES_MAX {
        return refuse(format!("{}, {VERBATIM}", Kind::Image(format).explain()));
    }
    let leaks = format!("{} clusters that no table refers to", report.leaks);
    if report.leaks > 0 && layout.has_blank_table {
        return refuse(format!("it is damaged: it has a blank table and {leaks}; {REPAIR}"));
    }
    let warning =
        format!("the image has {leaks}; a crash causes this harmlessly, but so can damage");
    Ok((report.size_bytes, (report.leaks > 0).then_some(warning)))
}

/// Returns the first chunk, and a reader that still begins with it.
fn peek(mut reader: Reader) -> io::Result<(Vec<u8>, Reader)> {
    match read_chunk(&mut reader)? {
        head if head.is_empty() => refuse("it is empty"),
        head => Ok((head.clone(), Box::new(Cursor::new(head).chain(reader)))),
    }
}

/// Reads the last sector, and keeps the file's position.
fn tail(mut file: &File) -> io::Result<Vec<u8>> {
    let (position, length) = (file.stream_position()?, length(file)?);
    file.seek(io::SeekFrom::Start(position))?;
    let mut tail = vec![0; length.min(SECTOR) as usize];
    file.read_exact_at(&mut tail, length.saturating_sub(SECTOR))?;
    Ok(tail)
}

/// Copies a stream to a sparse file without a name.
fn stage(reader: Reader, progress: &mut dyn FnMut(u64)) -> io::Result<File> {
    let dir = scratch_dir();
    let cannot = |error| {
        io::Error::other(format!(
            "cannot store a temporary copy in {}: {error}; set TMPDIR to another directory, or pass \
             --size, with which a raw image needs no copy",
            dir.display()
        ))
    };
    let file = tempfile::tempfile_in(&dir).map_err(cannot)?;
    let mut stream = RawStream::new(reader, None);
    while let Some((offset, chunk)) = stream.next_chunk()? {
        append_sparse(&file, offset, &chunk).map_err(cannot)?;
        progress(offset);
    }
    Ok(file)
}
