//! Compression of a whole image.

use crate::format::name_of;
use flate2::{bufread::GzDecoder, write::GzEncoder};
use liblzma::{read::XzDecoder, write::XzEncoder};
use std::{
    fmt,
    io::{self, BufRead as _, BufReader, Read, Write},
};

/// `zstd --long=31` writes the largest window.
const ZSTD_WINDOW_LOG_MAX: u32 = 31;
/// The highest of xz's fast presets. Its default is several times slower.
const XZ_PRESET: u32 = 3;
/// The size of one read from a gzip file, which is the capacity of a pipe.
const GZIP_BUFFER_BYTES: usize = 64 << 10;

pub(crate) type Reader = Box<dyn Read + Send>;

/// The compression of a file or a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compression {
    /// The file is the image itself.
    None,
    /// The gzip format (RFC 1952).
    Gzip,
    /// The container of XZ Utils.
    Xz,
    /// The Zstandard format (RFC 8878).
    Zstd,
}

impl Compression {
    /// Each compression with its name and aliases, which are also its file name extensions.
    pub(crate) const NAMES: &[(Self, &[&str])] = &[
        (Self::None, &["none"]),
        (Self::Gzip, &["gzip", "gz"]),
        (Self::Xz, &["xz"]),
        (Self::Zstd, &["zstd", "zst"]),
    ];

    /// Decodes all members of a stream. An early end, a bad checksum and trailing data are errors.
    pub(crate) fn decode(self, source: Reader) -> io::Result<Reader> {
        let decoder: Reader = match self {
            Self::None => return Ok(source),
            Self::Gzip => {
                let source = BufReader::with_capacity(GZIP_BUFFER_BYTES, source);
                Box::new(GzipMembers(Some(GzDecoder::new(source))))
            }
            Self::Xz => Box::new(XzDecoder::new_multi_decoder(source)),
            Self::Zstd => {
                let mut decoder = zstd::Decoder::new(source)?;
                decoder.window_log_max(ZSTD_WINDOW_LOG_MAX)?;
                Box::new(decoder)
            }
        };
        Ok(Box::new(Decoder(self, decoder)))
    }
}

impl fmt::Display for Compression {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(name_of(Self::NAMES, self))
    }
}

/// Decodes the members of a gzip stream. Like `gzip`, and unlike the library, it accepts the zeroes
/// with which a tape or `dd conv=sync` pads the last one.
struct GzipMembers(Option<GzDecoder<BufReader<Reader>>>);

impl Read for GzipMembers {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(member) = &mut self.0 {
            let count = member.read(buffer)?;
            if count > 0 || buffer.is_empty() {
                return Ok(count);
            }
            let rest = member.get_mut();
            if rest.fill_buf()?.first().is_some_and(|byte| *byte != 0) {
                self.0 = self.0.take().map(|ended| GzDecoder::new(ended.into_inner()));
                continue;
            }
            if rest.bytes().find(|byte| !matches!(byte, Ok(0))).transpose()?.is_some() {
                return Err(io::Error::other("data follows the padding"));
            }
            self.0 = None;
        }
        Ok(0)
    }
}

/// Adds the cause and the remedy to a library's errors.
struct Decoder(Compression, Reader);

impl Read for Decoder {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.1.read(buffer).map_err(|error| match error.raw_os_error() {
            Some(_) => error,
            None => io::Error::other(format!(
                "its {} stream is truncated or damaged ({error}); download or copy it again",
                self.0
            )),
        })
    }
}

/// Compresses through a buffer. The libraries write a valid trailer when they are dropped, which
/// must not reach the reader of a failed export.
pub(crate) enum Encoder {
    None,
    Gzip(GzEncoder<Vec<u8>>),
    Xz(XzEncoder<Vec<u8>>),
    Zstd(zstd::Encoder<'static, Vec<u8>>),
}

impl Encoder {
    pub(crate) fn new(compression: Compression) -> io::Result<Self> {
        Ok(match compression {
            Compression::None => Self::None,
            Compression::Gzip => Self::Gzip(GzEncoder::new(Vec::new(), Default::default())),
            Compression::Xz => Self::Xz(XzEncoder::new(Vec::new(), XZ_PRESET)),
            Compression::Zstd => {
                let mut encoder = zstd::Encoder::new(Vec::new(), zstd::DEFAULT_COMPRESSION_LEVEL)?;
                encoder.include_checksum(true)?;
                Self::Zstd(encoder)
            }
        })
    }

    pub(crate) fn write(&mut self, data: &[u8], out: &mut dyn Write) -> io::Result<()> {
        let buffer = match self {
            Self::None => return out.write_all(data),
            Self::Gzip(encoder) => encoder.write_all(data).map(|()| encoder.get_mut()),
            Self::Xz(encoder) => encoder.write_all(data).map(|()| encoder.get_mut()),
            Self::Zstd(encoder) => encoder.write_all(data).map(|()| encoder.get_mut()),
        }?;
        out.write_all(buffer.drain(..).as_slice())
    }

    pub(crate) fn finish(self, out: &mut dyn Write) -> io::Result<()> {
        out.write_all(&match self {
            Self::None => Vec::new(),
            Self::Gzip(encoder) => encoder.finish()?,
            Self::Xz(encoder) => encoder.finish()?,
            Self::Zstd(encoder) => encoder.finish()?,
        })
    }
}
