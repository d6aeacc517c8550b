//! Encoding, checksumming and validation of frame headers. docs/format/wal.md shows the layout.

use crate::{
    decide::Finding,
    entry::EntryHeader,
    layout::{BLOCK, Position, Ring, StreamId},
};
use holdfast_types::BLOCK_BYTES;

/// First bytes of every frame.
pub const MAGIC: [u8; 8] = *b"HFwalfrm";
/// The newest frame format that this release reads. Each frame is written in the oldest format that
/// can hold its entries.
pub const VERSION: u32 = 2;
/// Maximum size of an entry's metadata in format 1. A release that knows only format 1 would
/// mistake a frame with larger metadata for a torn write.
const FIRST_META_BYTES_MAX: usize = 1024;
/// Bytes before the first entry header.
pub(crate) const FIXED_BYTES: usize = 128;
/// Maximum size of a frame header. It bounds how much must be intact as a unit, and fits in one
/// pooled buffer.
pub(crate) const HEADER_BYTES_MAX: usize = 64 * 1024;
/// Maximum payload of a frame: large enough to keep a device busy, and small enough that the first
/// entry of a batch does not wait long for the last.
pub(crate) const PAYLOAD_BYTES_MAX: u64 = 2 * 1024 * 1024;
/// Maximum number of buffers in one vectored write (Linux `UIO_MAXIOV`), including the header.
pub(crate) const BUFS_MAX: usize = 1024;

static ZERO_BLOCK: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];

const VERSION_AT: usize = 8;
const CRC_AT: usize = 12;
const STREAM_AT: usize = 16;
const POSITION_AT: usize = 32;
const LIFE_AT: usize = 40;
const MARK_AT: usize = 48;
const INCARNATION_AT: usize = 56;
const PREVIOUS_AT: usize = 64;
const HEADER_BYTES_AT: usize = 68;
const PAYLOAD_BLOCKS_AT: usize = 72;
const ENTRIES_AT: usize = 76;
const KIND_AT: usize = 80;
const KIND_END: usize = 84;

/// The type of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameKind {
    /// Holds entries.
    Entries,
    /// Closes a segment: the next frame starts the next segment.
    Seal,
    /// Empty; records a durable mark.
    Mark,
    /// An empty frame that starts an incarnation. No other frame type may raise the incarnation.
    Open,
}

impl FrameKind {
    const fn code(self) -> u32 {
        match self {
            Self::Entries => 1,
            Self::Seal => 2,
            Self::Mark => 3,
            Self::Open => 4,
        }
    }

    const fn from_code(code: u32) -> Option<Self> {
        match code {
            1 => Some(Self::Entries),
            2 => Some(Self::Seal),
            3 => Some(Self::Mark),
            4 => Some(Self::Open),
            _ => None,
        }
    }
}

/// The fixed fields of a frame header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) kind: FrameKind,
    pub(crate) position: Position,
    pub(crate) mark: Position,
    pub(crate) incarnation: u64,
    pub(crate) previous: u32,
    pub(crate) header_bytes: u32,
    pub(crate) payload_blocks: u32,
    pub(crate) entries: u32,
}

impl Header {
    /// An empty frame.
    pub(crate) fn empty(kind: FrameKind, position: Position) -> Self {
        Self {
            kind,
            position,
            mark: Position::ZERO,
            incarnation: 0,
            previous: 0,
            header_bytes: BLOCK as u32,
            payload_blocks: 0,
            entries: 0,
        }
    }

    /// Bytes from the frame's start to the end of its payload.
    pub(crate) fn frame_bytes(&self) -> u64 {
        u64::from(self.header_bytes) + u64::from(self.payload_blocks) * BLOCK
    }

    /// Returns the position of the following frame, given that this one is at `position`.
    pub(crate) fn next(&self, ring: &Ring, position: Position) -> Position {
        match self.kind {
            FrameKind::Seal => ring.config.next_segment(position),
            FrameKind::Entries | FrameKind::Mark | FrameKind::Open => {
                position.plus(self.frame_bytes())
            }
        }
    }

    /// Whether this frame may follow a frame of incarnation `before`. An open frame must raise the
    /// incarnation, and every other frame must keep it.
    pub(crate) fn continues(&self, before: u64) -> bool {
        match self.kind {
            FrameKind::Open => self.incarnation > before,
            FrameKind::Entries | FrameKind::Seal | FrameKind::Mark => self.incarnation == before,
        }
    }

    /// The oldest format that holds the entries in these header blocks.
    fn version(&self, bytes: &[u8]) -> u32 {
        let first = EntryHeader::decode(&bytes[FIXED_BYTES..]);
        let entries = std::iter::successors(first, |(_, rest)| EntryHeader::decode(rest));
        let mut metas = entries.take(self.entries as usize).map(|(entry, _)| entry.meta.len());
        if metas.any(|bytes| bytes > FIRST_META_BYTES_MAX) { VERSION } else { 1 }
    }

    /// Writes the fixed fields and the checksum into the header blocks `bytes`, and returns the
    /// checksum. The entry headers must already be in place after [`FIXED_BYTES`].
    pub(crate) fn seal(&self, ring: &Ring, bytes: &mut [u8]) -> u32 {
        assert_eq!(
            bytes.len(),
            self.header_bytes as usize,
            "the buffer does not match the header's size"
        );
        let life = ring.config.life(self.position);
        bytes[..FIXED_BYTES].fill(0);
        bytes[..VERSION_AT].copy_from_slice(&MAGIC);
        put32(bytes, VERSION_AT, self.version(bytes));
        bytes[STREAM_AT..POSITION_AT].copy_from_slice(&ring.stream.to_bytes());
        put64(bytes, POSITION_AT, self.position.get());
        put64(bytes, LIFE_AT, life);
        put64(bytes, MARK_AT, self.mark.get());
        put64(bytes, INCARNATION_AT, self.incarnation);
        put32(bytes, PREVIOUS_AT, self.previous);
        put32(bytes, HEADER_BYTES_AT, self.header_bytes);
        put32(bytes, PAYLOAD_BLOCKS_AT, self.payload_blocks);
        put32(bytes, ENTRIES_AT, self.entries);
        put32(bytes, KIND_AT, self.kind.code());
        let crc = checksum(bytes, ring.stream, life);
        put32(bytes, CRC_AT, crc);
        crc
    }
}

/// Returns the unverified header length of the frame that starts with `block`, or the reason why no
/// frame starts there.
pub(crate) fn claimed_header_bytes(block: &[u8]) -> Result<usize, Finding> {
    if block[..MAGIC.len()] != MAGIC {
        let zero = block == ZERO_BLOCK;
        return Err(if zero { Finding::NeverWritten } else { Finding::NotAFrame });
    }
    let bytes = get32(block, HEADER_BYTES_AT) as usize;
    if bytes == 0 || bytes > HEADER_BYTES_MAX || !bytes.is_multiple_of(BLOCK_BYTES) {
        return Err(Finding::BadChecksum);
    }
    Ok(bytes)
}

/// Result of [`validate_header`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HeaderValidity {
    /// The header is valid for this position. Its link to the previous frame is not checked.
    Sound(Header),
    /// The header is valid, but comes from an earlier use of the segment.
    Stale(Header),
    /// The header is invalid for any other reason.
    Bad(Finding),
    /// The header is valid, but has a format version that this release does not know.
    Newer(u32),
}

/// Validates the header blocks that were read at `position`.
pub(crate) fn validate_header(ring: &Ring, position: Position, bytes: &[u8]) -> HeaderValidity {
    let stored = get32(bytes, CRC_AT);
    let stream = stream_of(bytes);
    let life = get64(bytes, LIFE_AT);
    let here = ring.config.life(position);
    let at = Position::new(get64(bytes, POSITION_AT));
    if checksum(bytes, ring.stream, here) != stored {
        // The frame is rejected either way. The remaining checks only classify the finding.
        return match checksum(bytes, stream, life) == stored {
            false => HeaderValidity::Bad(Finding::BadChecksum),
            true if stream != ring.stream => HeaderValidity::Bad(Finding::OtherStream),
            true => match fields(ring, position, bytes) {
                Some(header) => HeaderValidity::Stale(header),
                None => HeaderValidity::Bad(Finding::StaleSegment),
            },
        };
    }
    if stream != ring.stream || life != here || at != position {
        return HeaderValidity::Bad(Finding::StaleSegment);
    }
    match get32(bytes, VERSION_AT) {
        1..=VERSION => match fields(ring, position, bytes) {
            Some(header) if header.mark <= position => HeaderValidity::Sound(header),
            _ => HeaderValidity::Bad(Finding::NotAFrame),
        },
        newer if newer > VERSION => HeaderValidity::Newer(newer),
        _ => HeaderValidity::Bad(Finding::NotAFrame),
    }
}

/// Decodes checksummed header blocks, if their fields are consistent at `position`.
fn fields(ring: &Ring, position: Position, bytes: &[u8]) -> Option<Header> {
    fields_of(ring, position, bytes, bytes.len())
}

/// Decodes a header from a segment index, which omits the padding after the last entry header.
pub(crate) fn indexed(ring: &Ring, position: Position, bytes: &[u8]) -> Option<Header> {
    if bytes.len() < FIXED_BYTES {
        return None;
    }
    let header = fields_of(ring, position, bytes, bytes.len().next_multiple_of(BLOCK_BYTES))?;
    (header.position == position && header.mark <= position).then_some(header)
}

/// Like [`fields`], for header blocks of `len` bytes. Bytes missing from `bytes` count as zero.
fn fields_of(ring: &Ring, position: Position, bytes: &[u8], len: usize) -> Option<Header> {
    let header = Header {
        kind: FrameKind::from_code(get32(bytes, KIND_AT))?,
        position: Position::new(get64(bytes, POSITION_AT)),
        mark: Position::new(get64(bytes, MARK_AT)),
        incarnation: get64(bytes, INCARNATION_AT),
        previous: get32(bytes, PREVIOUS_AT),
        header_bytes: get32(bytes, HEADER_BYTES_AT),
        payload_blocks: get32(bytes, PAYLOAD_BLOCKS_AT),
        entries: get32(bytes, ENTRIES_AT),
    };
    let segment_rest = ring.config.next_segment(position).since(position);
    let empty = header.entries == 0
        && header.payload_blocks == 0
        && header.header_bytes as usize == BLOCK_BYTES;
    let shaped = match header.kind {
        FrameKind::Entries => header.entries > 0,
        FrameKind::Seal | FrameKind::Mark | FrameKind::Open => empty,
    };
    let sound = shaped
        && header.header_bytes as usize == len
        && header.frame_bytes() <= segment_rest
        && bytes[KIND_END..FIXED_BYTES].iter().all(|byte| *byte == 0)
        && entries_add_up(&header, bytes);
    sound.then_some(header)
}

fn entries_add_up(header: &Header, bytes: &[u8]) -> bool {
    let mut rest = &bytes[FIXED_BYTES..];
    let mut payload_blocks = 0;
    for _ in 0..header.entries {
        let Some((entry, after)) = EntryHeader::decode(rest) else { return false };
        payload_blocks += u32::from(entry.payload_blocks);
        rest = after;
    }
    payload_blocks == header.payload_blocks && rest.iter().all(|byte| *byte == 0)
}

/// Iterates over the entry headers of a validated frame at `position`, each with the position of
/// its payload.
pub(crate) fn entries<'a>(
    header: &Header,
    position: Position,
    bytes: &'a [u8],
) -> impl Iterator<Item = (Position, EntryHeader<'a>)> + use<'a> {
    let mut rest = &bytes[FIXED_BYTES..];
    let mut payload_at = position.plus(u64::from(header.header_bytes));
    (0..header.entries).map(move |_| {
        let Some((entry, after)) = EntryHeader::decode(rest) else {
            unreachable!("the header was validated")
        };
        rest = after;
        let at = payload_at;
        payload_at = payload_at.plus(u64::from(entry.payload_blocks) * BLOCK);
        (at, entry)
    })
}

/// Bytes of header blocks up to the end of the last entry header.
pub(crate) fn used_bytes(header: &Header, bytes: &[u8]) -> usize {
    let mut rest = &bytes[FIXED_BYTES..];
    for _ in 0..header.entries {
        if let Some((_, after)) = EntryHeader::decode(rest) {
            rest = after;
        }
    }
    bytes.len() - rest.len()
}

/// The checksum that sealed header blocks carry.
pub(crate) fn stored_checksum(bytes: &[u8]) -> u32 {
    get32(bytes, CRC_AT)
}

/// The value that the first frame of a stream uses as its predecessor's checksum.
pub(crate) fn first_chain(stream: StreamId) -> u32 {
    crc32fast::hash(&stream.to_bytes())
}

/// Returns the CRC-32 of the log's id, the segment's sequence number (`life`), and the header
/// blocks with the checksum field set to zero.
fn checksum(bytes: &[u8], stream: StreamId, life: u64) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&stream.to_bytes());
    hasher.update(&life.to_le_bytes());
    hasher.update(&bytes[..CRC_AT]);
    hasher.update(&[0; STREAM_AT - CRC_AT]);
    hasher.update(&bytes[STREAM_AT..]);
    hasher.finalize()
}

fn stream_of(bytes: &[u8]) -> StreamId {
    let mut raw = [0; 16];
    raw.copy_from_slice(&bytes[STREAM_AT..POSITION_AT]);
    StreamId::from_bytes(raw)
}

fn put32(bytes: &mut [u8], at: usize, value: u32) {
    bytes[at..at + 4].copy_from_slice(&value.to_le_bytes());
}

fn put64(bytes: &mut [u8], at: usize, value: u64) {
    bytes[at..at + 8].copy_from_slice(&value.to_le_bytes());
}

fn get32(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
}

fn get64(bytes: &[u8], at: usize) -> u64 {
    u64::from(get32(bytes, at)) | u64::from(get32(bytes, at + 4)) << 32
}

#[cfg(test)]
mod tests;
