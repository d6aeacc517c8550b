//! Requests and replies.

use crate::ClientIdentity;
use holdfast_io::{Buf, BufPool};
use holdfast_types::{BLOCK_BYTES, RECORD_BYTES_MAX};
use smallvec::SmallVec;
use std::time::{Duration, Instant};

/// Buffers in address order that together hold exactly the requested bytes.
pub type Segments = SmallVec<Buf, 2>;

/// A block operation. Offsets and lengths are in bytes and must be multiples of the volume's
/// logical block size, which the device checks.
#[derive(Debug)]
pub enum Op {
    /// Reads a byte range.
    Read {
        /// First byte.
        offset: u64,
        /// The length in bytes.
        len: u32,
    },
    /// Writes a byte range. On success, the data is always durable on a commit quorum.
    Write {
        /// First byte.
        offset: u64,
        /// The data to write, laid out for `offset`.
        data: Payload,
    },
    /// Writes `data` only if the current contents equal `compare`. No other change to the range can
    /// come between the comparison and the write.
    CompareAndWrite {
        /// First byte.
        offset: u64,
        /// The expected contents, of the same length as `data`.
        compare: Segments,
        /// The data to write if the comparison succeeds.
        data: Payload,
    },
    /// Completes when all previously completed writes are durable. Acknowledged writes already are,
    /// so a flush causes no disk I/O.
    Flush,
    /// Fences the client's earlier connections ([`SessionGenerations`](crate::SessionGenerations)). When it
    /// succeeds, each of their writes has taken effect or never will.
    Identify(ClientIdentity),
    /// Deallocates a range. Whole blocks read as zeroes afterwards, and partially covered blocks
    /// keep their contents.
    Discard {
        /// First byte.
        offset: u64,
        /// The length in bytes.
        len: u64,
    },
    /// Makes every byte read as zero.
    WriteZeroes {
        /// First byte.
        offset: u64,
        /// The length in bytes.
        len: u64,
        /// Whether to keep the space allocated instead of freeing it.
        keep_allocated: bool,
    },
    /// Reports which parts of a range are allocated.
    Status {
        /// First byte.
        offset: u64,
        /// The length in bytes.
        len: u64,
        /// Whether to return only the first extent.
        one: bool,
    },
}

/// The scheduling metadata of a request.
#[derive(Clone, Copy, Debug)]
pub struct Context {
    /// The time at which the frontend had received the complete request.
    pub arrived: Instant,
    /// The I/O timeout. The request fails with [`BlockError::TimedOut`] once the replicas that it
    /// needs have been unavailable for this long. With `None` it waits indefinitely.
    pub io_timeout: Option<Duration>,
    /// Whether this is a further part of a request that spans stripes. Limits and statistics count
    /// its bytes, but not another request.
    pub is_continuation: bool,
}

impl Context {
    /// Returns the context of a whole request.
    #[must_use]
    #[inline]
    pub fn new(arrived: Instant, io_timeout: Option<Duration>) -> Self {
        Self { arrived, io_timeout, is_continuation: false }
    }
}

/// A request of a session.
#[derive(Debug)]
pub struct Request {
    /// An identifier that the frontend chooses. The completion carries the same tag.
    pub tag: u64,
    /// The arrival time and timeout.
    pub context: Context,
    /// The operation to perform.
    pub op: Op,
}

/// The data of a write, split into buffers at multiples of 256 KiB of the volume offset, which is
/// where log records are split.
///
/// Each buffer is 4096-aligned and starts at the block boundary at or below its first byte, so
/// whole blocks can go to disk without being realigned. The `lead` bytes before the data and the
/// rest of the last block are filled by the read-modify-write of partial blocks.
#[derive(Debug)]
pub struct Payload {
    /// The buffers. The request owns them exclusively until it is sequenced.
    pub pieces: SmallVec<holdfast_io::BufMut, 1>,
    /// Bytes before the first data byte in the first piece: `offset % 4096`.
    pub lead: usize,
    /// The total length of the data in bytes, without padding.
    pub len: usize,
}

impl Payload {
    /// Allocates buffers for `len` bytes that will be written at volume offset `offset`.
    #[must_use]
    pub fn alloc(pool: &BufPool, offset: u64, len: usize) -> Self {
        let lead = (offset % BLOCK_BYTES as u64) as usize;
        let first = offset - lead as u64;
        let end = (offset + len as u64).next_multiple_of(BLOCK_BYTES as u64);
        let records = end.div_ceil(RECORD_BYTES_MAX as u64) - first / RECORD_BYTES_MAX as u64;
        let mut pieces = SmallVec::with_capacity(records as usize);
        let mut at = first;
        while at < end {
            let cut = ((at / RECORD_BYTES_MAX as u64 + 1) * RECORD_BYTES_MAX as u64).min(end);
            pieces.push(pool.alloc((cut - at) as usize));
            at = cut;
        }
        Self { pieces, lead, len }
    }

    /// Like [`Self::alloc`], filled with `bytes`.
    #[must_use]
    pub fn copy_of(pool: &BufPool, offset: u64, mut bytes: &[u8]) -> Self {
        let mut payload = Self::alloc(pool, offset, bytes.len());
        for part in payload.parts_mut() {
            let (head, rest) = bytes.split_at(part.len());
            part.copy_from_slice(head);
            bytes = rest;
        }
        payload
    }

    /// Removes and returns the first `len` bytes, which must end with a buffer or with the payload.
    pub(crate) fn split_to(&mut self, len: usize) -> Self {
        let (lead, mut reached) = (std::mem::take(&mut self.lead), 0);
        let is_needed = |piece: &&holdfast_io::BufMut| {
            let start = reached;
            reached += piece.len();
            start < lead + len
        };
        let count = self.pieces.iter().take_while(is_needed).count();
        self.len -= len;
        Self { pieces: self.pieces.drain(..count).collect(), lead, len }
    }

    /// Converts the payload into read-only segments, without the padding.
    #[must_use]
    pub fn into_segments(self) -> Segments {
        let (mut skip, mut left) = (self.lead, self.len);
        let pieces = self.pieces.into_iter().map(|piece| {
            let start = std::mem::take(&mut skip);
            let take = left.min(piece.len() - start);
            left -= take;
            piece.freeze().slice(start..start + take)
        });
        pieces.collect()
    }

    /// The parts of the buffers that the data goes into, in address order.
    pub fn parts_mut(&mut self) -> impl Iterator<Item = &mut [u8]> {
        let mut skip = self.lead;
        let mut left = self.len;
        self.pieces.iter_mut().map(move |piece| {
            let start = std::mem::take(&mut skip);
            let take = left.min(piece.len() - start);
            left -= take;
            &mut piece[start..start + take]
        })
    }
}

/// One run of equal allocation state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Extent {
    /// The length in bytes.
    pub len: u64,
    /// Whether the run holds data. Otherwise it is a hole, and reads as zeroes.
    pub allocated: bool,
}

/// The result of a successful request.
#[derive(Debug)]
pub enum Reply {
    /// Success of a write, compare-and-write, flush, identify, discard or write-zeroes request.
    Done,
    /// The data that a read returned.
    Data(Segments),
    /// The extents that a status request found, starting at its offset. There is at least one, and
    /// together they cover at most the requested length.
    Status(Vec<Extent>),
}

/// The reason why a request failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BlockError {
    /// The range is misaligned or extends beyond the end of the volume.
    #[error("the request is misaligned or out of range")]
    Invalid,
    /// The volume or attachment is read-only.
    #[error("the volume is read-only")]
    ReadOnly,
    /// No commit quorum of replicas has enough free space.
    #[error("the disks that hold this volume are full")]
    NoSpace,
    /// A disk failed, or the data failed its checksum on every replica.
    #[error("the data could not be read or written")]
    Io,
    /// The replicas that the request needs were unavailable for longer than its timeout.
    #[error("the request timed out")]
    TimedOut,
    /// The engine is stopping or was fenced off.
    #[error("the volume is no longer served here")]
    Stopped,
    /// The device does not support this combination of operation and options.
    #[error("not supported")]
    Unsupported,
    /// The current contents differ from what a compare-and-write expected. Nothing was written.
    #[error("miscompare at byte {at} of the request")]
    Miscompare {
        /// The offset of the first differing byte, relative to the start of the request.
        at: u32,
    },
    /// The reply to a compare-and-write was lost, so its outcome is unknown. It cannot be retried
    /// automatically, because it is not idempotent.
    #[error("the reply was lost; the request may have been executed")]
    Uncertain,
    /// The client has a newer connection than the one that sent [`Op::Identify`].
    #[error("a newer connection of the same client has replaced this one")]
    Superseded,
}

impl Request {
    /// Returns the number of bytes that the request counts against its connection's limit.
    #[must_use]
    pub fn charge_bytes(&self) -> usize {
        match &self.op {
            Op::Read { len, .. } => *len as usize,
            Op::Write { data, .. } => data.len,
            Op::CompareAndWrite { data, .. } => 2 * data.len,
            Op::Flush
            | Op::Identify(_)
            | Op::Discard { .. }
            | Op::WriteZeroes { .. }
            | Op::Status { .. } => 0,
        }
    }
}
