//! Requests and replies in a form that can leave their thread, with a [`Parcel`] for each buffer.

use crate::{ClientIdentity, Extent, Op, Payload, Reply, Segments};
use holdfast_io::{BufPool, Parcel};
use smallvec::SmallVec;

type Parcels = SmallVec<Parcel, 1>;

pub(super) enum PackedOp {
    Read { offset: u64, len: u32 },
    Write { offset: u64, data: PackedPayload },
    CompareAndWrite { offset: u64, compare: Parcels, data: PackedPayload },
    Flush,
    Identify(ClientIdentity),
    Discard { offset: u64, len: u64 },
    WriteZeroes { offset: u64, len: u64, keep_allocated: bool },
    Status { offset: u64, len: u64, one: bool },
}

pub(super) enum PackedReply {
    Done,
    Data(Parcels),
    Status(Vec<Extent>),
}

pub(super) struct PackedPayload {
    pieces: Parcels,
    lead: usize,
    len: usize,
}

impl PackedPayload {
    fn pack(Payload { pieces, lead, len }: Payload) -> Self {
        Self { pieces: pieces.into_iter().map(|it| Parcel::from(it.freeze())).collect(), lead, len }
    }

    fn unpack(self, pool: &BufPool) -> Payload {
        let Self { pieces, lead, len } = self;
        Payload { pieces: pieces.into_iter().map(|it| it.into_mut(pool)).collect(), lead, len }
    }
}

fn pack_segments(segments: Segments) -> Parcels {
    segments.into_iter().map(Parcel::from).collect()
}

fn unpack_segments(parcels: Parcels, pool: &BufPool) -> Segments {
    parcels.into_iter().map(|it| it.into_buf(pool)).collect()
}

impl PackedOp {
    pub(super) fn pack(op: Op) -> Self {
        match op {
            Op::Read { offset, len } => Self::Read { offset, len },
            Op::Write { offset, data } => Self::Write { offset, data: PackedPayload::pack(data) },
            Op::CompareAndWrite { offset, compare, data } => Self::CompareAndWrite {
                offset,
                compare: pack_segments(compare),
                data: PackedPayload::pack(data),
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

    pub(super) fn unpack(self, pool: &BufPool) -> Op {
        match self {
            Self::Read { offset, len } => Op::Read { offset, len },
            Self::Write { offset, data } => Op::Write { offset, data: data.unpack(pool) },
            Self::CompareAndWrite { offset, compare, data } => Op::CompareAndWrite {
                offset,
                compare: unpack_segments(compare, pool),
                data: data.unpack(pool),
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
    pub(super) fn pack(reply: Reply) -> Self {
        match reply {
            Reply::Done => Self::Done,
            Reply::Data(segments) => Self::Data(pack_segments(segments)),
            Reply::Status(extents) => Self::Status(extents),
        }
    }

    pub(super) fn unpack(self, pool: &BufPool) -> Reply {
        match self {
            Self::Done => Reply::Done,
            Self::Data(parcels) => Reply::Data(unpack_segments(parcels, pool)),
            Self::Status(extents) => Reply::Status(extents),
        }
    }
}
