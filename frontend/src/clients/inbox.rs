//! The receive buffer of a client connection.
//!
//! One large read fetches many requests. The payload of a small write is copied once, from this
//! buffer into aligned write buffers. The rest of a large payload is read directly into its write
//! buffers.

use holdfast_block::Payload;
use smallvec::SmallVec;
use std::io::IoSliceMut;

/// The size of the receive buffer, enough for about sixty 4 KiB writes per system call. It must
/// also hold any bytes that the handshake read ahead.
pub(crate) const RECEIVE_BYTES: usize = 256 << 10;
/// If at least this much of a payload is missing, the read takes few bytes beyond it, so that the
/// next payload is also read directly into its write buffers.
const LARGE_BYTES: usize = 64 << 10;
/// The bytes to read beyond a large payload: enough for headers, but not for data.
const LARGE_READ_AHEAD_BYTES: usize = 512;
/// The maximum number of payload buffers per read. They total 4 MiB, more than a socket holds.
const PARTS_MAX: usize = 16;

/// A payload being received.
#[derive(Debug)]
pub(crate) struct PartialPayload {
    payload: Payload,
    filled: usize,
    /// The payload offset at which the current transfer ends.
    until: usize,
}

impl PartialPayload {
    pub(crate) fn new(payload: Payload) -> Self {
        let until = payload.len;
        Self { payload, filled: 0, until }
    }

    /// Limits the current transfer to `bytes` bytes, for a payload that arrives in several parts.
    ///
    /// # Panics
    ///
    /// Panics if that exceeds the unfilled part of the payload.
    pub(crate) fn expect(&mut self, bytes: usize) {
        assert!(
            bytes <= self.payload.len - self.filled,
            "the expected bytes exceed the rest of the payload"
        );
        self.until = self.filled + bytes;
    }

    /// Returns the number of bytes still missing from the current transfer.
    pub(crate) fn missing(&self) -> usize {
        self.until - self.filled
    }

    pub(crate) fn into_payload(self) -> Payload {
        assert_eq!(self.filled, self.payload.len);
        self.payload
    }

    /// Returns the most recently received `bytes` bytes, in order.
    pub(crate) fn latest(&mut self, bytes: usize) -> impl Iterator<Item = &mut [u8]> {
        between(&mut self.payload, self.filled - bytes, self.filled)
    }

    /// Copies from the front of `bytes` into the current transfer, and returns the number copied.
    pub(crate) fn put(&mut self, bytes: &[u8]) -> usize {
        let mut taken = 0;
        for part in self.rest() {
            let take = part.len().min(bytes.len() - taken);
            part[..take].copy_from_slice(&bytes[taken..taken + take]);
            taken += take;
            if taken == bytes.len() {
                break;
            }
        }
        self.filled += taken;
        taken
    }

    /// Returns the unfilled slices of the current transfer, in order.
    fn rest(&mut self) -> impl Iterator<Item = &mut [u8]> {
        between(&mut self.payload, self.filled, self.until)
    }
}

/// Returns the non-empty slices that cover the payload range `from..to`, in order.
fn between(payload: &mut Payload, from: usize, to: usize) -> impl Iterator<Item = &mut [u8]> {
    let (mut skip, mut left) = (from, to - from);
    payload.parts_mut().filter_map(move |part| {
        let start = skip.min(part.len());
        skip -= start;
        let take = left.min(part.len() - start);
        left -= take;
        (take > 0).then(|| &mut part[start..start + take])
    })
}

/// The destination buffers of one vectored read, in order.
pub type ReadBuffers<'a> = SmallVec<IoSliceMut<'a>, { PARTS_MAX + 1 }>;

#[derive(Debug)]
pub(crate) struct ReceiveBuffer {
    buffer: Box<[u8]>,
    start: usize,
    end: usize,
    /// The total length of the payload buffers that `read_buffers` last returned.
    direct: usize,
}

impl ReceiveBuffer {
    /// Creates a buffer that starts with the bytes that the handshake read ahead.
    ///
    /// # Panics
    ///
    /// Panics if `first` is longer than `RECEIVE_BYTES`.
    pub(crate) fn new(first: &[u8]) -> Self {
        let mut buffer = vec![0; RECEIVE_BYTES].into_boxed_slice();
        buffer[..first.len()].copy_from_slice(first);
        Self { buffer, start: 0, end: first.len(), direct: 0 }
    }

    /// Returns the bytes that have been received but not consumed.
    pub(crate) fn unread(&self) -> &[u8] {
        &self.buffer[self.start..self.end]
    }

    /// Marks bytes as consumed.
    pub(crate) fn consume(&mut self, bytes: usize) {
        assert!(bytes <= self.end - self.start);
        self.start += bytes;
    }

    /// Moves buffered bytes into the payload that is being received.
    pub(crate) fn fill(&mut self, filling: &mut PartialPayload) {
        self.start += filling.put(&self.buffer[self.start..self.end]);
    }

    /// Returns the buffers for one read: the missing part of the payload, if any, followed by free
    /// space in the receive buffer. The list is never empty.
    ///
    /// If `filling` is given, the receive buffer must be empty, because buffered bytes belong to
    /// the payload.
    pub(crate) fn read_buffers<'a>(
        &'a mut self,
        filling: Option<&'a mut PartialPayload>,
    ) -> ReadBuffers<'a> {
        self.compact();
        self.direct = 0;
        let mut buffers = ReadBuffers::new();
        let Some(filling) = filling else {
            let free = &mut self.buffer[self.end..];
            assert!(!free.is_empty(), "the receive buffer is full");
            buffers.push(IoSliceMut::new(free));
            return buffers;
        };
        assert!(self.start == self.end, "the receive buffer must be empty while a payload is read");
        let missing = filling.missing();
        buffers.extend(filling.rest().take(PARTS_MAX).map(IoSliceMut::new));
        self.direct = buffers.iter().map(|part| part.len()).sum();
        if self.direct == missing {
            let read_ahead =
                if missing < LARGE_BYTES { RECEIVE_BYTES } else { LARGE_READ_AHEAD_BYTES };
            let free = &mut self.buffer[self.end..];
            let read_ahead = read_ahead.min(free.len());
            buffers.push(IoSliceMut::new(&mut free[..read_ahead]));
        }
        buffers
    }

    /// Records that `bytes` bytes were read into the buffers that `read_buffers` last returned.
    /// `filling` must be the same as in that call.
    pub(crate) fn received(&mut self, bytes: usize, filling: Option<&mut PartialPayload>) {
        let placed = bytes.min(self.direct);
        if let Some(filling) = filling {
            filling.filled += placed;
        }
        self.direct = 0;
        self.end += bytes - placed;
        assert!(self.end <= self.buffer.len(), "more bytes were received than fit in the buffer");
    }

    /// Moves unread bytes to the front if they are few or the buffer is used up to its end. They
    /// are at most a partial header, unless requests are waiting for admission.
    fn compact(&mut self) {
        if self.start == self.end {
            (self.start, self.end) = (0, 0);
        } else if self.end == self.buffer.len() || self.end - self.start < LARGE_READ_AHEAD_BYTES {
            self.buffer.copy_within(self.start..self.end, 0);
            self.end -= self.start;
            self.start = 0;
        }
    }
}
