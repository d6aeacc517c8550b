//! What travels between nodes, and between clients and nodes.

use crate::{
    history::Location,
    model::{SECTOR_BYTES, WriteId},
};
use holdfast_io::Buf;
use holdfast_types::{BLOCK_BYTES, BlockNo, BlockRange};
use holdfast_wire::{
    FromReplica, Record, RecordOp, ToReplica,
    catchup::{CatchUpRequest, CatchUpResponse},
    peer::{Hello, LeaseGrant, LeaseRenewal, Welcome},
};

/// One message on a connection.
#[derive(Debug)]
pub(super) enum Packet {
    Hello(Hello),
    Welcome(Welcome),
    ToReplica(ToReplica),
    FromReplica(FromReplica),
    Renew(LeaseRenewal),
    Grant(LeaseGrant),
    Question(CatchUpRequest),
    Answer(CatchUpResponse),
    /// A client connects.
    Knock,
    /// A fragment of an NBD byte stream, in either direction.
    Bytes(Vec<u8>),
}

/// A part of a volume, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ByteRange {
    pub(super) offset: u64,
    pub(super) len: u64,
}

impl From<BlockRange> for ByteRange {
    fn from(range: BlockRange) -> Self {
        Self { offset: range.start.offset(), len: range.bytes() }
    }
}

impl ByteRange {
    /// Returns the whole blocks in the range, or the sectors if `unit` is the sector size.
    pub(super) fn locations(self, unit: u64) -> impl Iterator<Item = Location> {
        let first = self.offset.div_ceil(unit);
        let locate = move |nth: u64| {
            let (block, rest) = (BlockNo::containing(nth * unit), nth * unit % BLOCK_BYTES as u64);
            let sector = (unit == SECTOR_BYTES as u64).then_some((rest / unit) as u8);
            Location { block, sector }
        };
        (first..((self.offset + self.len) / unit).max(first)).map(locate)
    }

    /// The blocks that the range covers completely.
    pub(super) fn inner(self) -> Self {
        const BLOCK: u64 = BLOCK_BYTES as u64;
        let offset = self.offset.next_multiple_of(BLOCK);
        let end = (self.offset + self.len) / BLOCK * BLOCK;
        Self { offset, len: end.saturating_sub(offset) }
    }
}

/// What a client asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClientOp {
    Read(ByteRange),
    /// Stores the content of this write.
    Write(ByteRange, WriteId),
    /// Discards a range. The id distinguishes it from other discards.
    Discard(ByteRange, WriteId),
    /// Writes zeroes. The flag says whether they stay allocated.
    Zeroes(ByteRange, WriteId, bool),
    Flush,
    Status(ByteRange),
}

impl ClientOp {
    /// Returns the id and range of a modifying request, and whether it stores zeroes. A discard
    /// affects only whole blocks.
    pub(super) fn change(self) -> Option<(WriteId, ByteRange, bool)> {
        match self {
            Self::Write(span, id) => Some((id, span, false)),
            Self::Zeroes(span, id, _) => Some((id, span, true)),
            Self::Discard(span, id) => Some((id, span.inner(), true)),
            Self::Read(_) | Self::Flush | Self::Status(_) => None,
        }
        .filter(|(_, span, _)| span.len > 0)
    }
}

impl Packet {
    /// Returns the data blocks that the packet carries to or from a replica.
    pub(super) fn payload(&self) -> Vec<&Buf> {
        fn data(record: &Record) -> Option<&Buf> {
            if let RecordOp::Write { data, .. } = &record.op { Some(data) } else { None }
        }
        match self {
            Self::ToReplica(ToReplica::Append(append)) => {
                append.records.iter().filter_map(data).collect()
            }
            Self::FromReplica(FromReplica::ReadDone { result: Ok(read), .. }) => {
                read.iter().collect()
            }
            Self::Answer(CatchUpResponse::Records { records, .. }) => {
                records.iter().filter_map(data).collect()
            }
            Self::Answer(CatchUpResponse::Slots { slots, .. }) => {
                slots.iter().flat_map(|slot| &slot.data).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Returns a summary of the packet for the trace's hash.
    pub(super) fn word(&self) -> u64 {
        match self {
            Self::Hello(_) => 1,
            Self::Welcome(_) => 2,
            Self::ToReplica(message) => match message {
                ToReplica::Fence(fence, session) => 3 | fence.epoch.get() << 8 | session.0 << 32,
                ToReplica::Truncate(truncate) => 4 | truncate.last.get() << 8,
                ToReplica::Append(append) => {
                    5 | append.prev_lsn.get() << 8 | (append.records.len() as u64) << 40
                }
                ToReplica::Commit(lsn) => 6 | lsn.get() << 8,
                ToReplica::Read { tag, at, .. } => 7 | at.get() << 8 | tag.0 << 32,
                ToReplica::ReadAuth { at, .. } => 13 | at.get() << 8,
                ToReplica::Status { at, .. } => 8 | at.get() << 8,
                ToReplica::Reserve { tag, .. } => 9 | tag.0 << 32,
                ToReplica::Unreserve { tag, .. } => 10 | tag.0 << 32,
                ToReplica::CatchUp(catch_up) => 11 | catch_up.settle.get() << 8,
                ToReplica::Release(epoch) => 12 | epoch.get() << 8,
                ToReplica::Load(load) => 15 | u64::from(load.depth) << 8,
            },
            Self::FromReplica(message) => match message {
                FromReplica::Promised(Ok(promise)) => 20 | promise.last_lsn.get() << 8,
                FromReplica::Promised(Err(_)) => 21,
                FromReplica::Truncated(result) => 22 | u64::from(result.is_ok()) << 8,
                FromReplica::Ack(ack) => 23 | ack.durable_lsn.get() << 8,
                FromReplica::Refused(session, _) => 24 | session.0 << 8,
                FromReplica::ReadDone { tag, result } => {
                    25 | u64::from(result.is_ok()) << 8 | tag.0 << 32
                }
                FromReplica::StatusDone { tag, .. } => 26 | tag.0 << 32,
                FromReplica::Reserved { tag, granted } => {
                    27 | u64::from(*granted) << 8 | tag.0 << 32
                }
                FromReplica::Credits { as_of, slots, .. } => 28 | as_of.get() << 8 | slots << 40,
                FromReplica::CaughtUp(_, Ok(lsn)) => 29 | lsn.get() << 8,
                FromReplica::CaughtUp(_, Err(_)) => 30,
                FromReplica::Share(share) => 31 | u64::from(share.depth.unwrap_or(0)) << 8,
            },
            Self::Renew(renew) => 40 | (renew.confirmed.len() as u64) << 8,
            Self::Grant(grant) => 41 | (grant.fenced.len() as u64) << 8,
            Self::Question(question) => match question {
                CatchUpRequest::Open { above, .. } => 50 | above.get() << 8,
                CatchUpRequest::Slots { from, .. } => 51 | from.get() << 8,
                CatchUpRequest::MapSlots { from, .. } | CatchUpRequest::WholeSlots { from, .. } => {
                    53 | from.get() << 8
                }
                CatchUpRequest::Records { from } => 52 | from.get() << 8,
            },
            Self::Answer(answer) => match answer {
                CatchUpResponse::Opened(opened) => 60 | opened.applied.get() << 8,
                CatchUpResponse::Slots { slots, .. } => 61 | (slots.len() as u64) << 8,
                CatchUpResponse::Records { records, .. } => 62 | (records.len() as u64) << 8,
                CatchUpResponse::Failed(_) => 63,
            },
            Self::Knock => 70,
            Self::Bytes(bytes) => 71 | (bytes.len() as u64) << 8 | digest(bytes) << 32,
        }
    }

    /// Describes the packet for the trace, without its payload.
    pub(super) fn text(&self) -> String {
        match self {
            Self::ToReplica(ToReplica::Append(append)) => format!(
                "append epoch {} gen {} session {} behind {}@{}: {} records, commit {}",
                append.epoch,
                append.generation,
                append.session.0,
                append.prev_lsn,
                append.prev_epoch,
                append.records.len(),
                append.commit_lsn
            ),
            Self::FromReplica(FromReplica::ReadDone { tag, result: Ok(_) }) => {
                format!("read {} done", tag.0)
            }
            Self::Answer(CatchUpResponse::Slots { slots, next, applied }) => {
                format!("{} slots, next {next:?}, applied {applied}", slots.len())
            }
            Self::Answer(CatchUpResponse::Records { records, prev_epoch, commit }) => {
                format!("{} records behind epoch {prev_epoch}, commit {commit}", records.len())
            }
            Self::Bytes(bytes) => format!("{} bytes of NBD", bytes.len()),
            other => format!("{other:?}"),
        }
    }
}

/// Hashes the first 64 bytes, which hold the cookie and offset and so distinguish most messages.
fn digest(bytes: &[u8]) -> u64 {
    bytes.iter().take(64).fold(0xcbf2_9ce4_8422_2325, |hash: u64, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    })
}
