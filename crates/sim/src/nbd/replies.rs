//! Parsing and reassembly of NBD replies.

use super::{u16_at, u32_at, u64_at};
use crate::invariants::Anomaly;
use holdfast_frontend::nbd::{
    Mode,
    handshake::ALLOCATION_ID,
    proto::{EXTENDED_REPLY_MAGIC, SIMPLE_REPLY_MAGIC, STRUCTURED_REPLY_MAGIC, chunk, state},
};
use std::collections::BTreeMap;

/// Bytes of the shortest header of each kind.
const SIMPLE_BYTES: usize = 16;
const STRUCTURED_BYTES: usize = 20;
const EXTENDED_BYTES: usize = 32;
/// The limit on a chunk's payload other than read data, such as extents or an error message.
const OTHER_BYTES_MAX: u64 = 1 << 20;

/// The form of reply that a request expects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpectedReply {
    /// A reply without payload.
    Done,
    /// The data of a read.
    Data {
        /// The byte offset at which the read starts.
        offset: u64,
        /// The length in bytes.
        len: u32,
        /// At most one chunk of content.
        unfragmented: bool,
    },
    /// The extents of a block status request.
    Extents {
        /// The length of the queried range in bytes.
        len: u64,
        /// The client requested only one extent.
        one: bool,
    },
}

impl ExpectedReply {
    fn data_bytes(self) -> usize {
        match self {
            Self::Data { len, .. } => len as usize,
            Self::Done | Self::Extents { .. } => 0,
        }
    }
}

/// A whole reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NbdReply {
    /// Success without data.
    Done,
    /// What was read.
    Data(Vec<u8>),
    /// The length and flags of each block status extent.
    Extents(Vec<(u64, u64)>),
    /// The request failed with this NBD error number.
    Error(u32),
}

/// A reply whose chunks are being reassembled.
#[derive(Debug)]
struct PartialReply {
    offset: u64,
    expected: ExpectedReply,
    /// The read buffer, which is allocated when the first data arrives.
    data: Vec<u8>,
    /// The ranges of `data` that have arrived, as start and end offsets.
    filled: BTreeMap<usize, usize>,
    extents: Option<Vec<(u64, u64)>>,
}

/// A parser for the bytes that a server sends in the transmission phase.
#[derive(Debug)]
pub struct Replies {
    mode: Mode,
    input: Vec<u8>,
    pending: BTreeMap<u64, PartialReply>,
}

impl Replies {
    /// Creates a parser for the negotiated mode. `leftover` holds bytes received after the
    /// handshake.
    #[must_use]
    pub fn new(mode: Mode, leftover: Vec<u8>) -> Self {
        Self { mode, input: leftover, pending: BTreeMap::new() }
    }

    /// Registers a request. Its replies must repeat `cookie`, and extended replies also `offset`.
    ///
    /// # Panics
    /// If a request with this cookie is in flight.
    pub fn expect(&mut self, cookie: u64, offset: u64, expected: ExpectedReply) {
        let (data, filled) = (Vec::new(), BTreeMap::new());
        let partial = PartialReply { offset, expected, data, filled, extents: None };
        let before = self.pending.insert(cookie, partial);
        assert!(before.is_none(), "cookie {cookie} twice");
    }

    /// Returns the number of requests without a complete reply.
    #[must_use]
    pub fn missing(&self) -> usize {
        self.pending.len()
    }

    /// Returns whether all received bytes have been parsed.
    #[must_use]
    pub fn is_drained(&self) -> bool {
        self.input.is_empty()
    }

    /// Buffers bytes that were received from the server.
    pub fn received(&mut self, bytes: &[u8]) {
        self.input.extend_from_slice(bytes);
    }

    /// Returns the next complete reply and its cookie.
    ///
    /// # Errors
    /// The server has violated the protocol.
    pub fn take(&mut self) -> Result<Option<(u64, NbdReply)>, Anomaly> {
        let mut used = 0;
        let mut whole = None;
        while whole.is_none() {
            let (bytes, reply) = match self.mode {
                Mode::Simple => take_simple(&mut self.pending, &self.input[used..])?,
                Mode::Structured | Mode::Extended => {
                    take_chunk(self.mode, &mut self.pending, &self.input[used..])?
                }
            };
            if bytes == 0 {
                break;
            }
            used += bytes;
            whole = reply;
        }
        self.input.drain(..used);
        Ok(whole)
    }
}

type PendingReply = BTreeMap<u64, PartialReply>;
type Taken = (usize, Option<(u64, NbdReply)>);

fn take_simple(pending: &mut PendingReply, input: &[u8]) -> Result<Taken, Anomaly> {
    if input.len() < SIMPLE_BYTES {
        return Ok((0, None));
    }
    let (magic, error, cookie) = (u32_at(input, 0), u32_at(input, 4), u64_at(input, 8));
    if magic != SIMPLE_REPLY_MAGIC {
        return Err(Anomaly(format!("invalid simple reply magic {magic:x}")));
    }
    let Some(partial) = pending.get(&cookie) else {
        return Err(Anomaly(format!("a reply to {cookie:x}, which is not in flight")));
    };
    let outcome = match (error, partial.expected) {
        (0, ExpectedReply::Done) => NbdReply::Done,
        (0, ExpectedReply::Data { len, .. }) => {
            let Some(data) = input[SIMPLE_BYTES..].get(..len as usize) else {
                return Ok((0, None));
            };
            pending.remove(&cookie);
            let data = data.to_vec();
            return Ok((SIMPLE_BYTES + data.len(), Some((cookie, NbdReply::Data(data)))));
        }
        (0, ExpectedReply::Extents { .. }) => {
            return Err(Anomaly("block status needs structured replies".to_owned()));
        }
        (error, _) => NbdReply::Error(error),
    };
    pending.remove(&cookie);
    Ok((SIMPLE_BYTES, Some((cookie, outcome))))
}

/// A chunk's header.
#[derive(Clone, Copy, Debug)]
struct Chunk {
    flags: u16,
    kind: u16,
    cookie: u64,
    /// The request's offset, which only extended replies carry.
    offset: Option<u64>,
}

fn take_chunk(mode: Mode, pending: &mut PendingReply, input: &[u8]) -> Result<Taken, Anomaly> {
    let (magic, header_bytes) = match mode {
        Mode::Extended => (EXTENDED_REPLY_MAGIC, EXTENDED_BYTES),
        Mode::Simple | Mode::Structured => (STRUCTURED_REPLY_MAGIC, STRUCTURED_BYTES),
    };
    if input.len() < header_bytes {
        return Ok((0, None));
    }
    if u32_at(input, 0) != magic {
        return Err(Anomaly(format!("invalid chunk magic {:x}", u32_at(input, 0))));
    }
    let extended = mode == Mode::Extended;
    let head = Chunk {
        flags: u16_at(input, 4),
        kind: u16_at(input, 6),
        cookie: u64_at(input, 8),
        offset: extended.then(|| u64_at(input, 16)),
    };
    let len = if extended { u64_at(input, 24) } else { u64::from(u32_at(input, 16)) };
    let Some(partial) = pending.get_mut(&head.cookie) else {
        return Err(Anomaly(format!("a chunk for {:x}, which is not in flight", head.cookie)));
    };
    if len > partial.expected.data_bytes() as u64 + OTHER_BYTES_MAX {
        return Err(Anomaly(format!("invalid chunk length {len}")));
    }
    let Some(body) = input[header_bytes..].get(..len as usize) else {
        return Ok((0, None));
    };
    let used = header_bytes + body.len();
    if head.flags & !chunk::FLAG_DONE != 0 || head.offset.is_some_and(|at| at != partial.offset) {
        return Err(Anomaly(format!("{head:?} for {:?} at {}", partial.expected, partial.offset)));
    }
    let error = partial.take(mode, head.kind, body)?;
    let done = head.flags & chunk::FLAG_DONE != 0;
    if error.is_some() && !done {
        return Err(Anomaly("a chunk follows an error chunk".to_owned()));
    }
    if !done {
        return Ok((used, None));
    }
    let Some(partial) = pending.remove(&head.cookie) else {
        unreachable!("the cookie was looked up above")
    };
    let outcome = match error {
        Some(error) => NbdReply::Error(error),
        None => partial.end()?,
    };
    Ok((used, Some((head.cookie, outcome))))
}

impl PartialReply {
    /// Adds a chunk to the reply. For an error chunk, returns the error number.
    fn take(&mut self, mode: Mode, kind: u16, body: &[u8]) -> Result<Option<u32>, Anomaly> {
        let invalid = Anomaly(format!(
            "a chunk of type {kind} with {} bytes for {:?}",
            body.len(),
            self.expected
        ));
        match (kind, self.expected) {
            (chunk::NONE, _) if body.is_empty() => {}
            (chunk::ERROR, _) if body.len() >= 6 => {
                let (error, len) = (u32_at(body, 0), u16_at(body, 4));
                if error == 0 || usize::from(len) != body.len() - 6 {
                    return Err(invalid);
                }
                return Ok(Some(error));
            }
            (chunk::OFFSET_DATA, ExpectedReply::Data { .. }) if body.len() > 8 => {
                let range = self.fill(u64_at(body, 0), body.len() - 8)?;
                self.data[range].copy_from_slice(&body[8..]);
            }
            (chunk::OFFSET_HOLE, ExpectedReply::Data { .. }) if body.len() == 12 => {
                // The buffer is already zeroed.
                self.fill(u64_at(body, 0), u32_at(body, 8) as usize)?;
            }
            (chunk::BLOCK_STATUS, ExpectedReply::Extents { len, one })
                if mode == Mode::Structured && body.len() >= 4 && self.extents.is_none() =>
            {
                let pairs = body[4..].chunks(8).map(|pair| match pair.len() {
                    8 => Ok((u64::from(u32_at(pair, 0)), u64::from(u32_at(pair, 4)))),
                    _ => Err(invalid.clone()),
                });
                let extents = pairs.collect::<Result<Vec<_>, _>>()?;
                self.extents = Some(checked(u32_at(body, 0), extents, len, one)?);
            }
            (chunk::BLOCK_STATUS_EXT, ExpectedReply::Extents { len, one })
                if mode == Mode::Extended && body.len() >= 8 && self.extents.is_none() =>
            {
                let pairs = body[8..].chunks(16).map(|pair| match pair.len() {
                    16 => Ok((u64_at(pair, 0), u64_at(pair, 8))),
                    _ => Err(invalid.clone()),
                });
                let extents = pairs.collect::<Result<Vec<_>, _>>()?;
                if extents.len() != u32_at(body, 4) as usize {
                    return Err(invalid);
                }
                self.extents = Some(checked(u32_at(body, 0), extents, len, one)?);
            }
            _ => return Err(invalid),
        }
        Ok(None)
    }

    /// Marks `len` bytes at export offset `at` as received, and returns their range in the buffer.
    fn fill(&mut self, at: u64, len: usize) -> Result<std::ops::Range<usize>, Anomaly> {
        let ExpectedReply::Data { offset, unfragmented, .. } = self.expected else {
            unreachable!("only read replies have offsets")
        };
        let invalid = || Anomaly(format!("{len} bytes at {at} for {:?}", self.expected));
        let start = at.checked_sub(offset).map(|start| start as usize).ok_or_else(invalid)?;
        let all = self.expected.data_bytes();
        let end = start.checked_add(len).filter(|end| *end <= all).ok_or_else(invalid)?;
        let before = self.filled.range(..end).next_back();
        let overlaps = before.is_some_and(|(_, before_end)| *before_end > start);
        if len == 0 || overlaps || (unfragmented && !self.filled.is_empty()) {
            return Err(invalid());
        }
        self.data.resize(all, 0);
        self.filled.insert(start, end);
        Ok(start..end)
    }

    /// Finishes the reply, and checks that it is complete.
    fn end(self) -> Result<NbdReply, Anomaly> {
        match self.expected {
            ExpectedReply::Done => Ok(NbdReply::Done),
            ExpectedReply::Data { .. } => {
                let filled: usize = self.filled.iter().map(|(start, end)| end - start).sum();
                if filled != self.expected.data_bytes() {
                    return Err(Anomaly(format!("{filled} bytes for {:?}", self.expected)));
                }
                Ok(NbdReply::Data(self.data))
            }
            ExpectedReply::Extents { .. } => match self.extents {
                Some(extents) => Ok(NbdReply::Extents(extents)),
                None => Err(Anomaly("block status without extents".to_owned())),
            },
        }
    }
}

fn checked(
    context: u32,
    extents: Vec<(u64, u64)>,
    len: u64,
    one: bool,
) -> Result<Vec<(u64, u64)>, Anomaly> {
    let known = u64::from(state::HOLE | state::ZERO);
    let total = extents.iter().try_fold(0_u64, |sum, (len, _)| sum.checked_add(*len));
    let good = context == ALLOCATION_ID
        && !extents.is_empty()
        && (!one || extents.len() == 1)
        && extents.iter().all(|(len, flags)| *len > 0 && flags & !known == 0)
        && total.is_some_and(|total| total <= len);
    if good {
        Ok(extents)
    } else {
        Err(Anomaly(format!(
            "context {context} with {} extents of {total:?} in {len}",
            extents.len()
        )))
    }
}
