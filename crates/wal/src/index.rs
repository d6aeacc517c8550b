//! Segment indexes. An index holds all frame headers of one segment and is stored after the ring.
//! Recovery reads it instead of the segment, which is mostly payload.
//!
//! An index is written only when its segment is closed and fully durable, so a valid index acts as
//! a durable mark at the end of the segment. Indexes are optional: if one is missing or does not
//! match, recovery reads the segment frame by frame.

use crate::{
    frame::{self, Header},
    layout::{BLOCK, Position, Ring},
};
use holdfast_io::{Buf, BufMut, BufPool, Disk, DiskError, IoQueue, Op, OpResult, Token};
use holdfast_types::mutant::{self, Mutant};
use std::collections::VecDeque;

/// First bytes of every index.
const MAGIC: [u8; 8] = *b"HFwalidx";
const VERSION: u32 = 1;
/// Bytes before the first frame's header.
const FIXED_BYTES: usize = 64;
/// Size of the prefix of each header: the frame's offset in the segment and the header's length.
const PREFIX_BYTES: usize = 8;

const VERSION_AT: usize = 8;
const CRC_AT: usize = 12;
const STREAM_AT: usize = 16;
const LIFE_AT: usize = 32;
const BYTES_AT: usize = 40;

/// Size of each buffer of an index write, which is the largest buffer that the pool holds.
const PIECE_BYTES: usize = 256 * 1024;
/// Maximum number of indexes waiting to be written. Further indexes are dropped.
const CLOSED_MAX: usize = 8;
/// Number of indexes that recovery reads concurrently.
const READS: u64 = 8;

/// Collects the headers of written frames into segment indexes.
pub(crate) struct Indexer {
    ring: Ring,
    /// The start of the segment that is being indexed.
    segment: Position,
    /// The index under construction. It is empty before the first frame and after an overflow.
    bytes: Vec<u8>,
    overflowed: bool,
    /// Indexes of closed segments that are waiting to be written, oldest first.
    closed: VecDeque<(Position, Vec<u8>)>,
    writing: bool,
    spare: Vec<u8>,
}

impl Indexer {
    pub(crate) fn new(ring: Ring) -> Self {
        Self {
            ring,
            segment: Position::ZERO,
            bytes: Vec::new(),
            overflowed: false,
            closed: VecDeque::new(),
            writing: false,
            spare: Vec::new(),
        }
    }

    /// Records the frame at `position`. `header` ends with the last entry header.
    pub(crate) fn note(&mut self, position: Position, header: &[u8]) {
        if !self.ring.indexed {
            return;
        }
        let segment = self.ring.config.segment_start(position);
        if segment != self.segment {
            self.close();
            self.segment = segment;
        }
        if self.overflowed {
            return;
        }
        if self.bytes.is_empty() {
            self.bytes.resize(FIXED_BYTES, 0);
        }
        let end = self.bytes.len() + PREFIX_BYTES + header.len();
        if end as u64 > self.ring.config.index_bytes() {
            self.bytes.clear();
            self.overflowed = true;
            return;
        }
        let offset = position.since(segment) as u32;
        self.bytes.extend_from_slice(&offset.to_le_bytes());
        self.bytes.extend_from_slice(&(header.len() as u32).to_le_bytes());
        self.bytes.extend_from_slice(header);
    }

    /// Closes the current segment and queues its index.
    fn close(&mut self) {
        self.overflowed = false;
        if self.bytes.is_empty() {
            return;
        }
        let bytes = std::mem::replace(&mut self.bytes, std::mem::take(&mut self.spare));
        match self.closed.len() < CLOSED_MAX {
            true => self.closed.push_back((self.segment, bytes)),
            false => self.keep(bytes),
        }
    }

    fn keep(&mut self, mut bytes: Vec<u8>) {
        bytes.clear();
        self.spare = bytes;
    }

    /// Queues the write of the next index whose segment lies entirely below `durable`.
    pub(crate) fn write(
        &mut self,
        durable: Position,
        token: Token,
        pool: &BufPool,
        spare: &mut Vec<Vec<Buf>>,
        queue: &mut IoQueue,
    ) {
        let is_due = |(segment, _): &mut (Position, Vec<u8>)| {
            self.ring.config.next_segment(*segment) <= durable
        };
        if self.writing {
            return;
        }
        let Some((segment, mut bytes)) = self.closed.pop_front_if(is_due) else { return };
        if mutant::active(Mutant::IndexLacksNewest) {
            drop_last(&mut bytes);
        }
        seal(&self.ring, segment, &mut bytes);
        let mut bufs = spare.pop().unwrap_or_default();
        for piece in bytes.chunks(PIECE_BYTES) {
            let mut buf = pool.alloc(piece.len().next_multiple_of(BLOCK as usize));
            buf[..piece.len()].copy_from_slice(piece);
            buf[piece.len()..].fill(0);
            bufs.push(buf.freeze());
        }
        let offset = self.ring.index_offset(segment);
        queue.push(token, Op::Write { file: self.ring.file, offset, bufs, durable: false });
        self.writing = true;
        self.keep(bytes);
    }

    /// Records that the index write has completed.
    pub(crate) fn written(&mut self) {
        self.writing = false;
    }

    pub(crate) fn is_writing(&self) -> bool {
        self.writing
    }
}

fn drop_last(bytes: &mut Vec<u8>) {
    let (mut at, mut last) = (FIXED_BYTES, FIXED_BYTES);
    while at < bytes.len() {
        last = at;
        at += PREFIX_BYTES + word(bytes, at + 4) as usize;
    }
    bytes.truncate(last);
}

fn seal(ring: &Ring, segment: Position, bytes: &mut [u8]) {
    let len = bytes.len() as u32;
    bytes[..VERSION_AT].copy_from_slice(&MAGIC);
    bytes[VERSION_AT..CRC_AT].copy_from_slice(&VERSION.to_le_bytes());
    bytes[STREAM_AT..LIFE_AT].copy_from_slice(&ring.stream.to_bytes());
    bytes[LIFE_AT..BYTES_AT].copy_from_slice(&ring.config.life(segment).to_le_bytes());
    bytes[BYTES_AT..BYTES_AT + 4].copy_from_slice(&len.to_le_bytes());
    let crc = checksum(bytes);
    bytes[CRC_AT..STREAM_AT].copy_from_slice(&crc.to_le_bytes());
}

/// CRC-32 of the index with the checksum's own field left out.
fn checksum(bytes: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&bytes[..CRC_AT]);
    hasher.update(&bytes[STREAM_AT..]);
    hasher.finalize()
}

fn word(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
}

/// The current point in a traversal of the frame chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ChainCursor {
    /// Where the next frame is.
    pub(crate) position: Position,
    /// Checksum of the frame before.
    pub(crate) chain: u32,
    /// The incarnation in effect at this position.
    pub(crate) incarnation: u64,
}

/// The frames of a segment: each decoded header with its bytes up to the last entry header.
type Frames<'a> = Vec<(Header, &'a [u8])>;

/// The index of a segment as read back.
pub(crate) struct Index {
    segment: Position,
    bytes: BufMut,
    len: usize,
}

impl Index {
    /// Reads a batch of indexes, starting with the segment that contains `from`. Returns those
    /// before the first invalid one.
    pub(crate) fn load(
        disk: &mut dyn Disk,
        pool: &BufPool,
        ring: &Ring,
        from: Position,
        limit: Position,
    ) -> Result<Vec<Self>, DiskError> {
        if !ring.indexed {
            return Ok(Vec::new());
        }
        assert_eq!(disk.in_flight(), 0, "the log is read with other operations in flight");
        let first = ring.config.segment_start(from);
        let mut queue = IoQueue::new();
        let mut found: Vec<Option<Self>> = Vec::new();
        let mut segment = first;
        while segment < limit && (found.len() as u64) < READS {
            let buf = pool.alloc(ring.config.index_bytes() as usize);
            let offset = ring.index_offset(segment);
            queue.push(Token(found.len() as u64), Op::Read { file: ring.file, offset, buf });
            found.push(None);
            segment = segment.plus(ring.config.segment());
        }
        disk.submit(&mut queue);
        let (mut done, mut failed) = (Vec::new(), None);
        while disk.in_flight() > 0 {
            disk.wait(&mut done);
            for completion in done.drain(..) {
                let nth = completion.token.0;
                match completion.result {
                    Ok(OpResult::Read(bytes)) => {
                        let segment = first.plus(nth * ring.config.segment());
                        found[nth as usize] = Self::decode(ring, segment, bytes);
                    }
                    Ok(other) => unreachable!("a read ended as {other:?}"),
                    Err(error) => failed = Some(error),
                }
            }
        }
        match failed {
            Some(error) => Err(error),
            None => Ok(found.into_iter().map_while(|index| index).collect()),
        }
    }

    fn decode(ring: &Ring, segment: Position, bytes: BufMut) -> Option<Self> {
        let len = word(&bytes, BYTES_AT) as usize;
        let life = ring.config.life(segment).to_le_bytes();
        let fits = bytes[..VERSION_AT] == MAGIC
            && word(&bytes, VERSION_AT) == VERSION
            && bytes[STREAM_AT..LIFE_AT] == ring.stream.to_bytes()
            && bytes[LIFE_AT..BYTES_AT] == life
            && (FIXED_BYTES..=bytes.len()).contains(&len)
            && checksum(&bytes[..len]) == word(&bytes, CRC_AT);
        fits.then_some(Self { segment, bytes, len })
    }

    /// Returns the start of the next segment.
    pub(crate) fn end(&self, ring: &Ring) -> Position {
        ring.config.next_segment(self.segment)
    }

    /// Returns the frames from `cursor` onward and the cursor after them, or `None` if they do not
    /// continue the chain.
    pub(crate) fn frames(
        &self,
        ring: &Ring,
        cursor: ChainCursor,
    ) -> Option<(Frames<'_>, ChainCursor)> {
        let mut frames = Frames::new();
        let mut rest = &self.bytes[FIXED_BYTES..self.len];
        let mut next = cursor;
        while rest.len() >= PREFIX_BYTES {
            let position = self.segment.plus(u64::from(word(rest, 0)));
            let end = PREFIX_BYTES.checked_add(word(rest, 4) as usize)?;
            let bytes = rest.get(PREFIX_BYTES..end)?;
            rest = &rest[end..];
            if position < cursor.position {
                continue;
            }
            let header = frame::indexed(ring, position, bytes)?;
            let follows = position == next.position
                && header.previous == next.chain
                && header.continues(next.incarnation);
            if !follows {
                return None;
            }
            next = ChainCursor {
                position: header.next(ring, position),
                chain: frame::stored_checksum(bytes),
                incarnation: header.incarnation,
            };
            frames.push((header, bytes));
        }
        let reaches = next.position == self.end(ring) || mutant::active(Mutant::IndexLacksNewest);
        next.position = self.end(ring);
        (rest.is_empty() && reaches && !frames.is_empty()).then_some((frames, next))
    }
}

#[cfg(test)]
mod tests;
