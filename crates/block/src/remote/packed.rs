//! Requests and replies without their buffers, which cannot leave their thread. The data is copied
//! to a batch, and from there to the buffers of the other thread.

use crate::{ClientIdentity, Extent, Op, Payload, Reply, Segments};
use holdfast_io::BufPool;

pub(super) enum PackedOp {
    Read { offset: u64, len: u32 },
    Write { offset: u64, len: usize },
    CompareAndWrite { offset: u64, compared: usize, len: usize },
    Flush,
    Identify(ClientIdentity),
    Discard { offset: u64, len: u64 },
    WriteZeroes { offset: u64, len: u64, keep_allocated: bool },
    Status { offset: u64, len: u64, one: bool },
}

pub(super) enum PackedReply {
    Done,
    Data(usize),
    Status(Vec<Extent>),
}

/// Appends `segments`, and returns their length.
fn put(segments: &Segments, out: &mut Vec<u8>) -> usize {
    let len = segments.iter().map(|segment| segment.len()).sum();
    out.reserve(len);
    segments.iter().for_each(|segment| out.extend_from_slice(segment));
    len
}

fn take(pool: &BufPool, offset: u64, len: usize, from: &mut &[u8]) -> Payload {
    let (bytes, rest) = from.split_at(len);
    *from = rest;
    Payload::copy_of(pool, offset, bytes)
}

impl PackedOp {
    pub(super) fn pack(op: Op, out: &mut Vec<u8>) -> Self {
        match op {
            Op::Read { offset, len } => Self::Read { offset, len },
            Op::Write { offset, data } => {
                Self::Write { offset, len: put(&data.into_segments(), out) }
            }
            Op::CompareAndWrite { offset, compare, data } => Self::CompareAndWrite {
                offset,
                compared: put(&compare, out),
                len: put(&data.into_segments(), out),
            },
            Op::Flush => Self::Flush,
            Op::Identify(identity) => Self::Identify(identity),
            Op::Discard { offset, len } => Self::Discard { offset, len },
            Op::WriteZeroes { offset, len, keep_allocated } => {
                Self::WriteZeroes { offset, len, keep_allocated }
            }
            Op::Status { offset, len, one } => Self::Status { offset, len, one },
        }
    }

    pub(super) fn unpack(self, pool: &BufPool, from: &mut &[u8]) -> Op {
        match self {
            Self::Read { offset, len } => Op::Read { offset, len },
            Self::Write { offset, len } => {
                Op::Write { offset, data: take(pool, offset, len, from) }
            }
            Self::CompareAndWrite { offset, compared, len } => Op::CompareAndWrite {
                offset,
                compare: take(pool, offset, compared, from).into_segments(),
                data: take(pool, offset, len, from),
            },
            Self::Flush => Op::Flush,
            Self::Identify(identity) => Op::Identify(identity),
            Self::Discard { offset, len } => Op::Discard { offset, len },
            Self::WriteZeroes { offset, len, keep_allocated } => {
                Op::WriteZeroes { offset, len, keep_allocated }
            }
            Self::Status { offset, len, one } => Op::Status { offset, len, one },
        }
    }
}

impl PackedReply {
    pub(super) fn pack(reply: Reply, out: &mut Vec<u8>) -> Self {
        match reply {
            Reply::Done => Self::Done,
            Reply::Data(segments) => Self::Data(put(&segments, out)),
            Reply::Status(extents) => Self::Status(extents),
        }
    }

    pub(super) fn unpack(self, pool: &BufPool, from: &mut &[u8]) -> Reply {
        match self {
            Self::Done => Reply::Done,
            Self::Data(len) => Reply::Data(take(pool, 0, len, from).into_segments()),
            Self::Status(extents) => Reply::Status(extents),
        }
    }
}
