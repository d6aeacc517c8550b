//! Relayed requests and their NBD encoding ("Request message", extended form).

use crate::nbd::proto::{EXTENDED_REQUEST_BYTES, EXTENDED_REQUEST_MAGIC, command, command_flag};
use holdfast_block::{ClientIdentity, Op, Segments};
use holdfast_io::Buf;
use std::ops::Range;

/// An operation to forward to the engine's node.
#[derive(Debug)]
pub(super) enum RelayedOp {
    Read {
        offset: u64,
        len: u32,
    },
    Write {
        offset: u64,
        len: u32,
        data: Segments,
    },
    /// The only operation that is never resent, because it is not idempotent.
    CompareAndWrite {
        offset: u64,
        len: u32,
        compare: Segments,
        data: Segments,
    },
    Discard {
        offset: u64,
        len: u64,
    },
    WriteZeroes {
        offset: u64,
        len: u64,
        keep_allocated: bool,
    },
    Status {
        offset: u64,
        len: u64,
        one: bool,
    },
    Identify(ClientIdentity),
}

impl RelayedOp {
    /// Converts a device operation. Returns `None` for a flush, which need not be forwarded because
    /// every completed write is already durable.
    pub(super) fn of(op: Op) -> Option<Self> {
        Some(match op {
            Op::Flush => return None,
            Op::Identify(identity) => Self::Identify(identity),
            Op::Read { offset, len } => Self::Read { offset, len },
            Op::Write { offset, data } => {
                Self::Write { offset, len: data.len as u32, data: data.into_segments() }
            }
            Op::CompareAndWrite { offset, compare, data } => Self::CompareAndWrite {
                offset,
                len: data.len as u32,
                compare,
                data: data.into_segments(),
            },
            Op::Discard { offset, len } => Self::Discard { offset, len },
            Op::WriteZeroes { offset, len, keep_allocated } => {
                Self::WriteZeroes { offset, len, keep_allocated }
            }
            Op::Status { offset, len, one } => Self::Status { offset, len, one },
        })
    }

    /// Returns the byte range that the operation modifies, if any.
    pub(super) fn changes(&self) -> Option<Range<u64>> {
        match *self {
            Self::Read { .. } | Self::Status { .. } | Self::Identify(_) => None,
            Self::Write { offset, len, .. } | Self::CompareAndWrite { offset, len, .. } => {
                Some(offset..offset + u64::from(len))
            }
            Self::Discard { offset, len } | Self::WriteZeroes { offset, len, .. } => {
                Some(offset..offset.saturating_add(len))
            }
        }
    }

    /// Returns the buffers that follow the request header.
    pub(super) fn payload(&self) -> impl Iterator<Item = &Buf> {
        let (compare, data): (&[Buf], &[Buf]) = match self {
            Self::Write { data, .. } => (&[], data),
            Self::CompareAndWrite { compare, data, .. } => (compare, data),
            _ => (&[], &[]),
        };
        compare.iter().chain(data)
    }

    /// Converts the volume offset `at` to an offset within a compare-and-write's data.
    pub(super) fn compare_offset_of(&self, at: u64) -> Option<u32> {
        let Self::CompareAndWrite { offset, len, .. } = self else { return None };
        let relative = u32::try_from(at.checked_sub(*offset)?).ok()?;
        (relative < *len).then_some(relative)
    }

    /// Encodes the request header.
    pub(super) fn header(&self, cookie: u64) -> [u8; EXTENDED_REQUEST_BYTES] {
        let (kind, flags, offset, len) = match *self {
            Self::Read { offset, len } => (command::READ, 0, offset, u64::from(len)),
            Self::Write { offset, len, .. } => {
                (command::WRITE, command_flag::PAYLOAD_LEN, offset, u64::from(len))
            }
            Self::CompareAndWrite { offset, len, .. } => {
                (command::COMPARE_AND_WRITE, command_flag::PAYLOAD_LEN, offset, 2 * u64::from(len))
            }
            Self::Discard { offset, len } => (command::TRIM, 0, offset, len),
            Self::WriteZeroes { offset, len, keep_allocated } => {
                let flags = if keep_allocated { command_flag::NO_HOLE } else { 0 };
                (command::WRITE_ZEROES, flags, offset, len)
            }
            Self::Status { offset, len, one } => {
                let flags = if one { command_flag::REQ_ONE } else { 0 };
                (command::BLOCK_STATUS, flags, offset, len)
            }
            Self::Identify(ClientIdentity { client, generation }) => {
                (command::IDENTIFY, 0, client, generation)
            }
        };
        let mut header = [0; EXTENDED_REQUEST_BYTES];
        header[..4].copy_from_slice(&EXTENDED_REQUEST_MAGIC.to_be_bytes());
        header[4..6].copy_from_slice(&flags.to_be_bytes());
        header[6..8].copy_from_slice(&kind.to_be_bytes());
        header[8..16].copy_from_slice(&cookie.to_be_bytes());
        header[16..24].copy_from_slice(&offset.to_be_bytes());
        header[24..].copy_from_slice(&len.to_be_bytes());
        header
    }
}
