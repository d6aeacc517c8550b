//! Reply encoding for the transmission phase, without I/O ("Simple reply message", "Structured
//! reply chunk message", extended reply chunks, "Structured reply types").

use super::{
    handshake::{ALLOCATION_ID, Mode},
    proto::{
        EXTENDED_REPLY_MAGIC, Errno, SIMPLE_REPLY_MAGIC, STRUCTURED_REPLY_MAGIC, chunk, state,
    },
};
use holdfast_block::Extent;
use smallvec::SmallVec;

/// The maximum number of extents in a block status reply. The client asks again for the rest. The
/// specification's own limit is 2^20.
pub const EXTENTS_MAX: usize = 8192;
/// Longest extent in a reply with 32-bit lengths: a multiple of any block size.
const EXTENT_BYTES_MAX_32: u64 = 0xffff_0000;

/// A buffer for encoding a message. It fits every reply except block status.
pub type Bytes = SmallVec<u8, 64>;

/// The request fields that its replies repeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Echo {
    /// The client's identifier for the request.
    pub cookie: u64,
    /// The request's byte offset in the export.
    pub offset: u64,
}

/// Encodes replies in the negotiated format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Encoder {
    mode: Mode,
}

impl Encoder {
    /// Creates an encoder for the negotiated mode.
    #[must_use]
    pub fn new(mode: Mode) -> Self {
        Self { mode }
    }

    /// Returns whether replies are structured chunks rather than simple replies.
    #[must_use]
    pub fn has_chunks(&self) -> bool {
        self.mode != Mode::Simple
    }

    /// Encodes a successful reply without data.
    #[must_use]
    pub fn done(&self, echo: Echo) -> Bytes {
        match self.mode {
            Mode::Simple => simple(0, echo),
            Mode::Structured | Mode::Extended => self.chunk(echo, chunk::NONE, true, 0),
        }
    }

    /// Encodes an error reply. `message` is human-readable and must be short.
    #[must_use]
    pub fn error(&self, echo: Echo, error: Errno, message: &str) -> Bytes {
        match self.mode {
            Mode::Simple => simple(error as u32, echo),
            Mode::Structured | Mode::Extended => {
                let len = 6 + message.len() as u64;
                let mut bytes = self.chunk(echo, chunk::ERROR, true, len);
                bytes.extend_from_slice_copy(&(error as u32).to_be_bytes());
                bytes.extend_from_slice_copy(&(message.len() as u16).to_be_bytes());
                bytes.extend_from_slice_copy(message.as_bytes());
                bytes
            }
        }
    }

    /// Encodes an error at byte `at` of the export.
    ///
    /// # Panics
    /// If replies do not come in chunks.
    #[must_use]
    pub fn error_at(&self, echo: Echo, error: Errno, at: u64) -> Bytes {
        let mut bytes = self.chunk(echo, chunk::ERROR_OFFSET, true, 14);
        bytes.extend_from_slice_copy(&(error as u32).to_be_bytes());
        bytes.extend_from_slice_copy(&0_u16.to_be_bytes());
        bytes.extend_from_slice_copy(&at.to_be_bytes());
        bytes
    }

    /// Encodes the header of a successful read whose data follows in one piece.
    #[must_use]
    pub fn data(&self, echo: Echo, len: u32) -> Bytes {
        match self.mode {
            Mode::Simple => simple(0, echo),
            Mode::Structured | Mode::Extended => self.data_chunk(echo, echo.offset, len, true),
        }
    }

    /// A chunk header for `len` bytes of data from byte `at` of the export.
    ///
    /// # Panics
    /// If replies do not come in chunks, or `len` is zero.
    #[must_use]
    pub fn data_chunk(&self, echo: Echo, at: u64, len: u32, last: bool) -> Bytes {
        assert!(len > 0, "a chunk has at least one byte");
        let mut bytes = self.chunk(echo, chunk::OFFSET_DATA, last, 8 + u64::from(len));
        bytes.extend_from_slice_copy(&at.to_be_bytes());
        bytes
    }

    /// Encodes a chunk which reports that `len` bytes from byte `at` read as zeroes.
    ///
    /// # Panics
    /// If replies do not come in chunks, or `len` is zero.
    #[must_use]
    pub fn hole_chunk(&self, echo: Echo, at: u64, len: u32, last: bool) -> Bytes {
        assert!(len > 0, "a chunk has at least one byte");
        let mut bytes = self.chunk(echo, chunk::OFFSET_HOLE, last, 12);
        bytes.extend_from_slice_copy(&at.to_be_bytes());
        bytes.extend_from_slice_copy(&len.to_be_bytes());
        bytes
    }

    /// Encodes a block status reply as one chunk in `scratch`, and returns it. The extents start at
    /// the request's offset. They are truncated to `asked` bytes, and equal neighbours are merged.
    ///
    /// # Panics
    /// If replies do not come in chunks, or there is no extent of at least one byte.
    pub fn status<'a>(
        &self,
        echo: Echo,
        extents: &[Extent],
        asked: u64,
        one: bool,
        scratch: &'a mut Vec<u8>,
    ) -> &'a [u8] {
        let most = if one { 1 } else { EXTENTS_MAX };
        let mut runs =
            joined(extents, asked).flat_map(|run| self.split_extent(run)).take(most).peekable();
        assert!(runs.peek().is_some(), "a block status reply has at least one extent");
        scratch.clear();
        let mut count = 0;
        for run in runs {
            count += 1;
            let flags = if run.allocated { 0 } else { state::HOLE | state::ZERO };
            match self.mode {
                Mode::Extended => {
                    scratch.extend_from_slice(&run.len.to_be_bytes());
                    scratch.extend_from_slice(&u64::from(flags).to_be_bytes());
                }
                Mode::Simple | Mode::Structured => {
                    scratch.extend_from_slice(&(run.len as u32).to_be_bytes());
                    scratch.extend_from_slice(&flags.to_be_bytes());
                }
            }
        }
        let descriptors = scratch.len() as u64;
        let mut head = match self.mode {
            Mode::Extended => self.chunk(echo, chunk::BLOCK_STATUS_EXT, true, 8 + descriptors),
            Mode::Simple | Mode::Structured => {
                self.chunk(echo, chunk::BLOCK_STATUS, true, 4 + descriptors)
            }
        };
        head.extend_from_slice_copy(&ALLOCATION_ID.to_be_bytes());
        if self.mode == Mode::Extended {
            head.extend_from_slice_copy(&u32::to_be_bytes(count));
        }
        scratch.splice(0..0, head);
        scratch
    }

    /// Splits an extent into pieces that fit the format's length field.
    fn split_extent(&self, run: Extent) -> impl Iterator<Item = Extent> {
        let most = match self.mode {
            Mode::Extended => u64::MAX,
            Mode::Simple | Mode::Structured => EXTENT_BYTES_MAX_32,
        };
        let mut left = run.len;
        std::iter::from_fn(move || {
            let len = left.min(most);
            left -= len;
            (len > 0).then_some(Extent { len, allocated: run.allocated })
        })
    }

    /// A chunk's header: "Structured reply chunk message" or its extended form.
    fn chunk(&self, echo: Echo, kind: u16, last: bool, len: u64) -> Bytes {
        let flags = if last { chunk::FLAG_DONE } else { 0 };
        let (flags, kind) = (&flags.to_be_bytes(), &kind.to_be_bytes());
        let (cookie, offset) = (&echo.cookie.to_be_bytes(), &echo.offset.to_be_bytes());
        match self.mode {
            Mode::Structured => {
                let magic = &STRUCTURED_REPLY_MAGIC.to_be_bytes();
                header([magic, flags, kind, cookie, &(len as u32).to_be_bytes()])
            }
            Mode::Extended => {
                let magic = &EXTENDED_REPLY_MAGIC.to_be_bytes();
                header([magic, flags, kind, cookie, offset, &len.to_be_bytes()])
            }
            Mode::Simple => unreachable!("simple replies have no chunks"),
        }
    }
}

fn simple(error: u32, echo: Echo) -> Bytes {
    header([&SIMPLE_REPLY_MAGIC.to_be_bytes(), &error.to_be_bytes(), &echo.cookie.to_be_bytes()])
}

/// Concatenates the fields of a header.
#[inline]
fn header<const N: usize>(fields: [&[u8]; N]) -> Bytes {
    let (mut bytes, mut len) = ([0; _], 0);
    for field in fields {
        bytes[len..][..field.len()].copy_from_slice(field);
        len += field.len();
    }
    Bytes::inline_with_length(bytes, len)
}

/// Merges adjacent extents of the same state, drops empty ones, and truncates at `limit` bytes.
fn joined(extents: &[Extent], limit: u64) -> impl Iterator<Item = Extent> {
    let mut rest = extents.iter().filter(|extent| extent.len > 0).peekable();
    let mut left = limit;
    std::iter::from_fn(move || {
        if left == 0 {
            return None;
        }
        let mut run = *rest.next()?;
        while let Some(next) = rest.next_if(|next| next.allocated == run.allocated) {
            run.len = run.len.saturating_add(next.len);
        }
        run.len = run.len.min(left);
        left -= run.len;
        Some(run)
    })
}

#[cfg(test)]
#[path = "reply_tests.rs"]
mod tests;
