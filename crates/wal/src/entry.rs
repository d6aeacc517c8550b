//! Log entries (opaque metadata, block checksums and payload) and the encoding of their headers
//! within a frame header.

use crate::layout::{BLOCK, Position};
use holdfast_io::Buf;
use holdfast_types::{BLOCK_BYTES, RECORD_BLOCKS_MAX, RECORD_BYTES_MAX};
use std::fmt;

/// Maximum size of an entry's metadata. A record header with its slot numbers takes about 100
/// bytes, plus 36 for each encrypted block.
pub const META_BYTES_MAX: usize = 2560;
/// Maximum number of block checksums in an entry, enough for the largest record.
pub const CRCS_MAX: usize = RECORD_BLOCKS_MAX;

/// Bytes before an entry's checksums.
const FIXED_BYTES: usize = 8;
/// Entry headers start on multiples of this.
const ENTRY_ALIGN: usize = 8;
/// Maximum size of an encoded entry header.
pub(crate) const ENTRY_HEADER_MAX: usize =
    (FIXED_BYTES + 4 * CRCS_MAX + META_BYTES_MAX).next_multiple_of(ENTRY_ALIGN);

const FLAG_EXTERNAL: u8 = 1;

/// The sequence number of an entry in an open log. Numbering starts at 1 with the recovered entries
/// and continues in append order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EntryId(pub u64);

impl EntryId {
    /// The id that precedes the first entry.
    pub const ZERO: Self = Self(0);

    /// Returns the next id.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl fmt::Display for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// An entry to append to the log.
#[derive(Debug)]
pub struct Entry<'a> {
    /// Opaque metadata of at most [`META_BYTES_MAX`] bytes. The log copies it.
    pub meta: &'a [u8],
    /// `block_crc` of each block of the payload, or of the external data.
    pub crcs: &'a [u32],
    /// Data to store in the log: whole blocks, up to the maximum record size. It is not copied.
    pub payload: Option<Buf>,
    /// Whether the data is stored outside the log and its write is still in flight. Such an entry
    /// has no payload, and is not durable until [`crate::Wal::release`] is called for it.
    pub external: bool,
}

impl Entry<'_> {
    /// Returns the ring space reserved for a waiting entry with `payload_bytes` of payload. This
    /// assumes the worst case, in which the entry gets a frame of its own.
    #[must_use]
    pub const fn ring_bytes(payload_bytes: u64) -> u64 {
        BLOCK + payload_bytes
    }

    pub(crate) fn payload_bytes(&self) -> usize {
        self.payload.as_ref().map_or(0, |payload| payload.len())
    }

    /// Asserts the entry's size limits.
    ///
    /// # Panics
    /// If the caller built an entry that exceeds them.
    pub(crate) fn check(&self) {
        let bytes = self.payload_bytes();
        assert!(self.meta.len() <= META_BYTES_MAX, "meta of {} bytes", self.meta.len());
        assert!(self.crcs.len() <= CRCS_MAX, "{} block checksums", self.crcs.len());
        assert!(bytes <= RECORD_BYTES_MAX, "payload of {bytes} bytes");
        if self.payload.is_some() {
            assert!(bytes > 0 && bytes.is_multiple_of(BLOCK_BYTES), "payload of {bytes} bytes");
            assert_eq!(self.crcs.len(), bytes / BLOCK_BYTES, "each block needs one checksum");
            assert!(!self.external, "an entry's data is in the log or elsewhere, not both");
        }
    }

    /// Appends the entry's header to `out`; see docs/format/wal.md.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let start = out.len();
        let flags = if self.external { FLAG_EXTERNAL.into() } else { 0 };
        let fields = [self.meta.len(), self.crcs.len(), self.payload_bytes() / BLOCK_BYTES, flags];
        out.extend_from_slice(fields.map(|field| (field as u16).to_le_bytes()).as_flattened());
        for crc in self.crcs {
            out.extend_from_slice(&crc.to_le_bytes());
        }
        out.extend_from_slice(self.meta);
        out.resize(start + (out.len() - start).next_multiple_of(ENTRY_ALIGN), 0);
    }
}

/// An entry header as found in a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EntryHeader<'a> {
    pub(crate) meta: &'a [u8],
    /// Four bytes each, little-endian.
    crcs: &'a [u8],
    pub(crate) payload_blocks: u16,
    pub(crate) external: bool,
}

impl<'a> EntryHeader<'a> {
    /// Splits the first entry header off `bytes`; `None` if it is malformed.
    #[inline]
    pub(crate) fn decode(bytes: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let fixed = bytes.get(..FIXED_BYTES)?;
        let field = |at: usize| u16::from_le_bytes([fixed[at], fixed[at + 1]]);
        let (meta_len, crc_count, payload_blocks) = (field(0), field(2), field(4));
        let (flags, reserved) = (fixed[6], fixed[7]);
        let crcs_end = FIXED_BYTES + 4 * usize::from(crc_count);
        let meta_end = crcs_end + usize::from(meta_len);
        let end = meta_end.next_multiple_of(ENTRY_ALIGN);
        let external = flags & FLAG_EXTERNAL != 0;
        let sound = flags & !FLAG_EXTERNAL == 0
            && reserved == 0
            && usize::from(meta_len) <= META_BYTES_MAX
            && usize::from(crc_count) <= CRCS_MAX
            && (payload_blocks == 0 || (payload_blocks == crc_count && !external));
        if !sound || end > bytes.len() {
            return None;
        }
        let header = Self {
            meta: &bytes[crcs_end..meta_end],
            crcs: &bytes[FIXED_BYTES..crcs_end],
            payload_blocks,
            external,
        };
        Some((header, &bytes[end..]))
    }

    /// The block checksums, in address order.
    pub(crate) fn crcs(&self) -> impl Iterator<Item = u32> + use<'a> {
        self.crcs
            .as_chunks::<4>()
            .0
            .iter()
            .map(|raw| u32::from_le_bytes([raw[0], raw[1], raw[2], raw[3]]))
    }
}

/// The location of an entry in the log, reported when its frame is built.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryLocation {
    /// The entry that was placed.
    pub entry: EntryId,
    /// The position of the entry's frame.
    pub frame: Position,
    /// The position of the entry's payload. Meaningless if the entry has none.
    pub payload_at: Position,
}

/// An entry read back by recovery.
#[derive(Clone, Copy, Debug)]
pub struct RecoveredEntry<'a> {
    /// The id of the entry in the reopened log.
    pub id: EntryId,
    /// The position of the entry's frame.
    pub frame: Position,
    /// The point from which a recovery would read that frame first.
    pub start: crate::RecoveryStart,
    /// The position of the entry's payload. [`crate::Ring::offset`] converts it to a file offset.
    pub payload_at: Position,
    /// Payload length in bytes, or 0 if there is no payload.
    pub payload_bytes: u32,
    /// The opaque metadata, as appended.
    pub meta: &'a [u8],
    /// The block checksums, as appended.
    pub crcs: &'a [u32],
    /// Whether the entry's data is stored outside the log.
    pub external: bool,
}
