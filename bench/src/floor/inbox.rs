//! Buffers a socket's input, so that one read can receive many messages. Payload that arrives with
//! its header is copied once, and the rest is read directly into the buffers for the disk write.

use holdfast_io::{Buf, BufMut, BufPool};
use smallvec::SmallVec;
use std::io::IoSliceMut;

/// The size of the receive buffer. As in Holdfast, one system call can receive sixty 4 KiB writes.
const RECEIVE_BYTES: usize = 256 << 10;
/// If at least this much payload is missing, the read-ahead is kept small, so that the next payload
/// is also read without a copy.
const LARGE_BYTES: usize = 64 << 10;
/// The read-ahead after a large payload, which is sized for headers only.
const SMALL_READ_AHEAD_BYTES: usize = 512;
/// The maximum size of a payload buffer, which is the arena's largest contiguous allocation.
pub(super) const PIECE_BYTES_MAX: usize = 256 << 10;
/// The maximum number of payload buffers in one read. Their 4 MiB exceed a socket's buffer.
const PIECES_MAX: usize = 16;

/// A payload that may span several buffers.
pub(super) type Payload = SmallVec<Buf, 4>;
/// The buffers of one vectored read.
pub(super) type ReceiveBuffers<'a> = SmallVec<IoSliceMut<'a>, { PIECES_MAX + 1 }>;

/// The receiving side of one socket.
pub(super) struct Inbox {
    pool: BufPool,
    buffer: Box<[u8]>,
    start: usize,
    end: usize,
    filling: Option<PartialPayload>,
    /// How many bytes of the buffers from the last `receive_buffers` call belong to a payload.
    direct: usize,
}

struct PartialPayload {
    pieces: SmallVec<BufMut, 4>,
    len: usize,
    filled: usize,
}

impl PartialPayload {
    fn rest(&mut self) -> impl Iterator<Item = &mut [u8]> {
        let mut skip = self.filled;
        self.pieces.iter_mut().filter_map(move |piece| {
            let skipped = skip.min(piece.len());
            skip -= skipped;
            let rest = &mut piece[skipped..];
            (!rest.is_empty()).then_some(rest)
        })
    }
}

impl Inbox {
    /// Creates an inbox that starts with `first`, the bytes that the handshake read ahead.
    pub(super) fn new(pool: BufPool, first: &[u8]) -> Self {
        let mut buffer = vec![0; RECEIVE_BYTES].into_boxed_slice();
        buffer[..first.len()].copy_from_slice(first);
        Self { pool, buffer, start: 0, end: first.len(), filling: None, direct: 0 }
    }

    /// Returns the next header if it is complete.
    pub(super) fn header(&self, bytes: usize) -> Option<&[u8]> {
        let unread = &self.buffer[self.start..self.end];
        if self.filling.is_some() { None } else { unread.get(..bytes) }
    }

    /// Discards a parsed header.
    pub(super) fn consume(&mut self, bytes: usize) {
        assert!(bytes <= self.end - self.start, "the header has not been received completely");
        self.start += bytes;
    }

    /// Starts receiving a payload of `len` bytes, which must be a multiple of 4096.
    pub(super) fn begin(&mut self, len: usize) {
        let mut pieces = SmallVec::new();
        let mut left = len;
        while left > 0 {
            let piece = left.min(PIECE_BYTES_MAX);
            pieces.push(self.pool.alloc(piece));
            left -= piece;
        }
        self.filling = Some(PartialPayload { pieces, len, filled: 0 });
    }

    /// Takes the payload if it is complete.
    pub(super) fn payload(&mut self) -> Option<Payload> {
        let filling = self.filling.as_mut()?;
        let mut at = self.start;
        for piece in filling.rest() {
            let take = piece.len().min(self.end - at);
            piece[..take].copy_from_slice(&self.buffer[at..at + take]);
            at += take;
            if at == self.end {
                break;
            }
        }
        filling.filled += at - self.start;
        self.start = at;
        if filling.filled < filling.len {
            return None;
        }
        let whole = self.filling.take()?;
        Some(whole.pieces.into_iter().map(BufMut::freeze).collect())
    }

    /// Returns the buffers for one vectored read. They have space if all complete messages were
    /// taken.
    pub(super) fn receive_buffers(&mut self) -> ReceiveBuffers<'_> {
        if self.start > 0 {
            self.buffer.copy_within(self.start..self.end, 0);
            self.end -= self.start;
            self.start = 0;
        }
        self.direct = 0;
        let mut buffers = ReceiveBuffers::new();
        let mut read_ahead = RECEIVE_BYTES;
        if let Some(filling) = &mut self.filling {
            let missing = filling.len - filling.filled;
            buffers.extend(filling.rest().take(PIECES_MAX).map(IoSliceMut::new));
            self.direct = buffers.iter().map(|part| part.len()).sum();
            if self.direct < missing {
                return buffers;
            }
            if missing >= LARGE_BYTES {
                read_ahead = SMALL_READ_AHEAD_BYTES;
            }
        }
        let free = &mut self.buffer[self.end..];
        let read_ahead = read_ahead.min(free.len());
        buffers.push(IoSliceMut::new(&mut free[..read_ahead]));
        buffers
    }

    /// Records that a read stored `bytes` in the buffers from `receive_buffers`.
    pub(super) fn received(&mut self, bytes: usize) {
        let placed = bytes.min(self.direct);
        if let Some(filling) = &mut self.filling {
            filling.filled += placed;
        }
        self.direct = 0;
        self.end += bytes - placed;
    }
}

#[cfg(test)]
#[path = "socket_tests.rs"]
mod tests;
