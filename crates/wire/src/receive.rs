//! Decodes incoming frames. Each read takes as much as the socket has. A small payload is copied
//! once from the receive buffer, and a large one is read directly into its own buffers. The decoder
//! returns a frame only after it has verified all of its checksums.

use crate::{
    Record, bounds,
    frame::{Frame, FrameError, HEADER_BYTES, Header, Kind, KindSet},
    message,
    payload::PayloadReceiver,
};
use holdfast_io::BufPool;
use smallvec::SmallVec;
use std::io::IoSliceMut;

/// The size of a stream's receive buffer, which fits fifteen appends of 4 KiB. Payload that is read
/// directly into its own buffers does not count towards it.
pub const RECEIVE_BYTES: usize = 64 << 10;
/// If at least this much payload is missing, the read takes only a few bytes beyond it, so that the
/// next payload is also read directly into its buffers.
const LARGE_BYTES: usize = 16 << 10;
/// The bytes that a read may take beyond a large payload. They suffice for headers and bodies, but
/// not for data.
const READ_AHEAD_BYTES: usize = 1 << 10;
/// The payload that gets its buffers before it has arrived, and that one read can therefore take.
const ALLOCATE_AHEAD_BYTES: usize = 1 << 20;
/// The maximum number of payload buffers that one read fills.
const PIECES_MAX: usize = 16;
/// The maximum number of record lists that are kept for reuse. One read brings about this many
/// appends.
const SPARE_MAX: usize = 16;

/// The destination buffers of one vectored read.
pub type ReadSlices<'a> = SmallVec<IoSliceMut<'a>, { PIECES_MAX + 1 }>;

/// Reassembles the frames of one connection from its byte stream. After an error, the connection
/// must be closed.
pub struct Decoder {
    pool: BufPool,
    kinds: KindSet,
    buffer: Vec<u8>,
    start: usize,
    end: usize,
    /// A frame whose payload is being received.
    partial: Option<Frame>,
    payload: PayloadReceiver,
    spare: Vec<Vec<Record>>,
}

impl Decoder {
    /// A decoder of frames of `kinds`, with payload in buffers of `pool`.
    #[must_use]
    pub fn new(pool: BufPool, kinds: KindSet) -> Self {
        Self {
            pool,
            kinds,
            buffer: vec![0; RECEIVE_BYTES],
            start: 0,
            end: 0,
            partial: None,
            payload: PayloadReceiver::default(),
            spare: Vec::new(),
        }
    }

    /// Returns the buffers for the next read, which are never empty. First call [`Self::frame`]
    /// until it returns `None`.
    pub fn read_slices(&mut self) -> ReadSlices<'_> {
        self.reserve_space();
        let mut slices = ReadSlices::new();
        let free = &mut self.buffer[self.end..];
        if self.partial.is_none() {
            slices.push(IoSliceMut::new(free));
            return slices;
        }
        assert_eq!(
            self.start, self.end,
            "the receive buffer must be empty while a payload is read"
        );
        let missing = self.payload.missing();
        let mut direct = 0;
        for piece in self.payload.rest().take(PIECES_MAX) {
            direct += piece.len();
            slices.push(IoSliceMut::new(piece));
        }
        if direct == missing {
            let read_ahead = if missing < LARGE_BYTES { free.len() } else { READ_AHEAD_BYTES };
            let read_ahead = read_ahead.min(free.len());
            slices.push(IoSliceMut::new(&mut free[..read_ahead]));
        }
        slices
    }

    /// Records that a read has put `bytes` bytes into the buffers that `read_slices` returned last.
    pub fn received(&mut self, bytes: usize) {
        let mut placed = 0;
        if self.partial.is_some() {
            placed = bytes.min(self.payload.missing());
            self.payload.received(placed);
        }
        self.end += bytes - placed;
        assert!(self.end <= self.buffer.len(), "more bytes were received than fit in the buffer");
    }

    /// Returns the next frame, or `None` if more bytes are needed.
    ///
    /// # Errors
    /// The received bytes are not a valid frame of a kind that this connection accepts.
    #[inline]
    pub fn frame(&mut self) -> Result<Option<Frame>, FrameError> {
        match self.partial {
            Some(_) => self.receive_payload(),
            None if self.start == self.end => Ok(None),
            None => self.begin(),
        }
    }

    /// Continues the partial frame, and returns it once its payload is complete and verified.
    fn receive_payload(&mut self) -> Result<Option<Frame>, FrameError> {
        self.payload.allocate(&self.pool, self.end - self.start + ALLOCATE_AHEAD_BYTES);
        self.fill();
        if self.payload.missing() > 0 {
            return Ok(None);
        }
        let Some(mut frame) = self.partial.take() else {
            unreachable!("a partial frame exists while its payload is read")
        };
        self.payload.verify(frame.kind())?;
        message::attach_payload(&mut frame, &mut self.payload);
        self.payload.clear();
        Ok(Some(frame))
    }

    /// Takes an emptied list of records back for the next append.
    pub fn recycle(&mut self, mut records: Vec<Record>) {
        records.clear();
        if self.spare.len() < SPARE_MAX {
            self.spare.push(records);
        }
    }

    /// Decodes the next header and body if both have arrived. Returns the frame if it is complete.
    fn begin(&mut self) -> Result<Option<Frame>, FrameError> {
        let unread = &self.buffer[self.start..self.end];
        let Some((head, rest)) = unread.split_first_chunk::<HEADER_BYTES>() else {
            return Ok(None);
        };
        let header = Header::parse(head, self.kinds)?;
        let Some(body) = rest.get(..header.body_bytes) else {
            return Ok(None);
        };
        header.verify(head, body)?;
        let kind = header.kind;
        let records = match kind {
            Kind::Append | Kind::Records => self.spare.pop().unwrap_or_default(),
            _ => Vec::new(),
        };
        self.start += HEADER_BYTES + header.body_bytes;
        let malformed = |why| FrameError::Malformed { kind, why };
        let frame = message::take(kind, body, &mut self.payload, records).map_err(malformed)?;
        bounds::check(&frame).map_err(malformed)?;
        let bytes = self.payload.bytes();
        if bytes != header.payload_bytes {
            return Err(malformed(format!("{bytes} bytes of payload in {}", header.payload_bytes)));
        }
        if bytes == 0 {
            return Ok(Some(frame));
        }
        self.partial = Some(frame);
        self.receive_payload()
    }

    /// Copies the payload bytes that are in the receive buffer to the payload's own buffers.
    fn fill(&mut self) {
        let mut at = self.start;
        for slice in self.payload.rest() {
            let take = slice.len().min(self.end - at);
            slice[..take].copy_from_slice(&self.buffer[at..at + take]);
            at += take;
            if at == self.end {
                break;
            }
        }
        self.payload.received(at - self.start);
        self.start = at;
    }

    /// Compacts the receive buffer when its free space runs low, and grows it if the current frame
    /// does not fit.
    fn reserve_space(&mut self) {
        if self.start == self.end {
            (self.start, self.end) = (0, 0);
            // Long bodies are rare, so release the extra memory.
            if self.buffer.len() > RECEIVE_BYTES {
                self.buffer.truncate(RECEIVE_BYTES);
                self.buffer.shrink_to_fit();
            }
            return;
        }
        let unread = &self.buffer[self.start..self.end];
        // The unread bytes have been parsed before, so they are an incomplete frame and not an
        // invalid one.
        let needed = unread
            .first_chunk::<HEADER_BYTES>()
            .and_then(|head| Header::parse(head, self.kinds).ok())
            .map_or(HEADER_BYTES, |header| HEADER_BYTES + header.body_bytes);
        if self.start + needed > self.buffer.len()
            || self.buffer.len() - self.end < READ_AHEAD_BYTES
        {
            self.buffer.copy_within(self.start..self.end, 0);
            self.end -= self.start;
            self.start = 0;
        }
        if needed > self.buffer.len() {
            // Grow the buffer only when it is full, and at most double it, so that a header alone
            // cannot cause a large allocation.
            let grown = (2 * self.buffer.len()).min(needed.next_multiple_of(RECEIVE_BYTES));
            if self.end == self.buffer.len() {
                self.buffer.resize(grown, 0);
            }
        }
    }
}
