//! Helpers for files, block devices and the numbers in their headers.

use rustix::fs::OFlags;
use std::{
    env,
    fs::{File, OpenOptions},
    io::{self, Read, Seek as _, SeekFrom},
    ops::Range,
    os::unix::fs::{FileExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};

/// Streams are processed in pieces of this size, which amortises a round trip to a node.
pub const CHUNK_BYTES: usize = 4 << 20;
pub(crate) const SECTOR: u64 = 512;
/// The shortest run of zeroes that becomes a hole. It is the size of a slot.
pub(crate) static ZEROES: [u8; 1 << 16] = [0; 1 << 16];

/// Opens a block device exclusively, which fails while it is mounted or otherwise claimed.
pub(crate) fn open_device(path: &Path, write: bool) -> io::Result<File> {
    let exclusive = OFlags::EXCL.bits().cast_signed();
    let opened = OpenOptions::new().read(true).write(write).custom_flags(exclusive).open(path);
    opened.map_err(|error| match error.kind() {
        io::ErrorKind::ResourceBusy => io::Error::other("the device is mounted or in use"),
        _ => error,
    })
}

/// The length of a file or a block device.
pub(crate) fn length(mut file: &File) -> io::Result<u64> {
    file.seek(SeekFrom::End(0))
}

/// The directory for temporary images. `/tmp` is often in memory, so it is not the default.
pub(crate) fn scratch_dir() -> PathBuf {
    env::var_os("TMPDIR").filter(|dir| !dir.is_empty()).map_or("/var/tmp".into(), PathBuf::from)
}

/// Reads [`CHUNK_BYTES`], or less at the end of the stream.
pub(crate) fn read_chunk(reader: &mut dyn Read) -> io::Result<Vec<u8>> {
    let mut chunk = Vec::with_capacity(CHUNK_BYTES);
    reader.take(CHUNK_BYTES as u64).read_to_end(&mut chunk)?;
    Ok(chunk)
}

/// The parts of `data` that must be written to a destination that reads as zeroes.
#[must_use]
pub fn data_runs(data: &[u8]) -> Vec<Range<usize>> {
    let mut runs: Vec<Range<usize>> = Vec::new();
    for (start, piece) in (0..).step_by(ZEROES.len()).zip(data.chunks(ZEROES.len())) {
        match runs.last_mut() {
            _ if ZEROES.starts_with(piece) => {}
            Some(last) if last.end == start => last.end += piece.len(),
            _ => runs.push(start..start + piece.len()),
        }
    }
    runs
}

/// Appends `data` at `offset`, and leaves holes for its zeroes.
pub(crate) fn append_sparse(file: &File, offset: u64, data: &[u8]) -> io::Result<()> {
    file.set_len(offset + data.len() as u64)?;
    let write =
        |run: Range<usize>| file.write_all_at(&data[run.clone()], offset + run.start as u64);
    data_runs(data).into_iter().try_for_each(write)
}

/// Reads the big-endian and little-endian fields of a header. A field beyond its end reads as zero.
pub(crate) trait Fields {
    fn big(&self, offset: usize, bytes: usize) -> u64;
    fn little(&self, offset: usize, bytes: usize) -> u64;
    fn has(&self, offset: usize, magic: &[u8]) -> bool;
}

impl Fields for [u8] {
    fn big(&self, offset: usize, bytes: usize) -> u64 {
        let field = self.get(offset..offset + bytes).unwrap_or_default();
        field.iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte))
    }

    fn little(&self, offset: usize, bytes: usize) -> u64 {
        self.big(offset, bytes).swap_bytes() >> (64 - 8 * bytes)
    }

    fn has(&self, offset: usize, magic: &[u8]) -> bool {
        self.get(offset..).is_some_and(|rest| rest.starts_with(magic))
    }
}
