//! Log addressing: positions in the stream, their mapping onto the ring of segments, and the
//! recovery start point.

use crate::index::ChainCursor;
use holdfast_io::FileId;
use holdfast_types::BLOCK_BYTES;
use std::fmt;

/// One block, the unit of everything in the log, in bytes.
pub(crate) const BLOCK: u64 = BLOCK_BYTES as u64;

/// A byte offset in the unbounded stream of frames. Positions are never reused. The ring holds only
/// the part of the stream that is still needed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Position(u64);

impl Position {
    /// The stream's first byte.
    pub const ZERO: Self = Self(0);

    /// Wraps a raw byte offset.
    #[must_use]
    pub const fn new(value: u64) -> Self {
        Self(value)
    }

    /// The raw byte offset.
    #[must_use]
    pub const fn get(self) -> u64 {
        self.0
    }

    /// The position `bytes` further on.
    #[must_use]
    pub const fn plus(self, bytes: u64) -> Self {
        Self(self.0 + bytes)
    }

    /// Bytes from `earlier` to here.
    ///
    /// # Panics
    /// If `earlier` is later.
    #[must_use]
    pub const fn since(self, earlier: Self) -> u64 {
        assert!(earlier.0 <= self.0, "positions in the wrong order");
        self.0 - earlier.0
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The permanent id of a log. It is part of every frame and header checksum, so a frame from
/// another log never validates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct StreamId([u8; 16]);

impl StreamId {
    /// Creates an id from its stored form, which should be random (a UUID, for example).
    #[must_use]
    pub const fn from_bytes(bytes: [u8; 16]) -> Self {
        Self(bytes)
    }

    /// The stored form.
    #[must_use]
    pub const fn to_bytes(self) -> [u8; 16] {
        self.0
    }
}

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

/// Minimum number of segments: one being freed, one in reserve, and two to write to.
pub const SEGMENTS_MIN: u32 = 4;
/// Minimum segment size, which exceeds the largest single-entry frame.
pub const SEGMENT_BYTES_MIN: u32 = 512 * 1024;
/// Maximum segment size, which keeps offsets within a segment below 2^31.
pub const SEGMENT_BYTES_MAX: u32 = 1 << 30;
/// Number of segments that [`crate::Wal::append`] leaves free. They are reserved for control
/// entries and carried-forward records, without which a checkpoint could not free any space.
pub(crate) const HEADROOM_SEGMENTS: u64 = 1;
/// The fraction of a segment, as a divisor, that even [`crate::Wal::append_reserved`] leaves free.
/// It holds mark frames and the open frame that each restart writes.
pub(crate) const HEADROOM_MARKS_DIVISOR: u64 = 4;

/// The size of a segment divided by the size of its index. That suffices while most frames carry
/// payload. A segment of small entries without payload gets no index and is read in full.
const INDEX_DIVISOR: u64 = 32;

/// The geometry of a ring. It is fixed at creation and stored in the superblock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RingConfig {
    /// Bytes of a segment; a multiple of 4096.
    pub segment_bytes: u32,
    /// Segments in the ring.
    pub segments: u32,
}

/// An invalid ring geometry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// Segment size out of bounds.
    #[error(
        "a WAL segment has {SEGMENT_BYTES_MIN} to {SEGMENT_BYTES_MAX} bytes, \
         a multiple of 4096; got {0}"
    )]
    SegmentBytes(u32),
    /// Too few segments.
    #[error("a WAL ring has at least {SEGMENTS_MIN} segments; got {0}")]
    Segments(u32),
}

impl RingConfig {
    /// Checks the geometry's bounds. Call this on any value from a user or from disk.
    pub fn validate(self) -> Result<Self, ConfigError> {
        let bytes = self.segment_bytes;
        if !(SEGMENT_BYTES_MIN..=SEGMENT_BYTES_MAX).contains(&bytes)
            || !bytes.is_multiple_of(BLOCK_BYTES as u32)
        {
            return Err(ConfigError::SegmentBytes(bytes));
        }
        if self.segments < SEGMENTS_MIN {
            return Err(ConfigError::Segments(self.segments));
        }
        Ok(self)
    }

    /// Bytes of a segment.
    #[must_use]
    pub const fn segment(self) -> u64 {
        self.segment_bytes as u64
    }

    /// Bytes of the whole ring.
    #[must_use]
    pub const fn ring_bytes(self) -> u64 {
        self.segment_bytes as u64 * self.segments as u64
    }

    /// Bytes reserved for each segment's index, after the ring.
    #[must_use]
    pub const fn index_bytes(self) -> u64 {
        (self.segment() / INDEX_DIVISOR).next_multiple_of(BLOCK)
    }

    /// Returns the sequence number, in the stream, of the segment that contains `position`.
    #[must_use]
    pub const fn life(self, position: Position) -> u64 {
        position.get() / self.segment()
    }

    /// Start of the segment that `position` lies in.
    #[must_use]
    pub const fn segment_start(self, position: Position) -> Position {
        Position::new(position.get() - position.get() % self.segment())
    }

    /// Start of the segment after the one that `position` lies in.
    #[must_use]
    pub const fn next_segment(self, position: Position) -> Position {
        self.segment_start(position).plus(self.segment())
    }
}

/// The location, geometry and id of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ring {
    /// The file that contains the ring.
    pub file: FileId,
    /// Byte offset of the ring within the file; a multiple of 4096.
    pub base: u64,
    /// The ring's geometry.
    pub config: RingConfig,
    /// The id of the log.
    pub stream: StreamId,
    /// Whether space for segment indexes follows the ring.
    pub indexed: bool,
}

impl Ring {
    /// Total size in bytes of the ring and its indexes.
    #[must_use]
    pub const fn bytes(&self) -> u64 {
        let indexes = if self.indexed { self.config.index_bytes() } else { 0 };
        self.config.ring_bytes() + indexes * self.config.segments as u64
    }

    /// Byte offset in [`Self::file`] of the index of the segment that `position` lies in.
    pub(crate) const fn index_offset(&self, position: Position) -> u64 {
        let slot = position.get() % self.config.ring_bytes() / self.config.segment();
        self.base + self.config.ring_bytes() + slot * self.config.index_bytes()
    }

    /// Returns the byte offset of `position` in [`Self::file`]. The stream is contiguous in the
    /// file from there to the end of the segment.
    #[must_use]
    pub const fn offset(&self, position: Position) -> u64 {
        self.base + position.get() % self.config.ring_bytes()
    }

    /// Returns the exclusive upper bound on the positions of a log that starts at `start`.
    pub(crate) const fn limit(&self, start: Position) -> Position {
        self.config.segment_start(start).plus(self.config.ring_bytes())
    }
}

/// The point at which recovery starts, with the state needed to validate the first frame. It is
/// stored in the superblock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecoveryStart {
    /// The first frame that is still needed.
    pub position: Position,
    /// All earlier positions were durable when this value was taken. A superblock may raise it to
    /// the current [`crate::Wal::durable_mark`] when it is written.
    pub mark: Position,
    /// Incarnation in force at `position`.
    pub incarnation: u64,
    /// Checksum of the frame before.
    pub chain: u32,
}

impl RecoveryStart {
    /// Where the chain of frames begins.
    pub(crate) const fn cursor(&self) -> ChainCursor {
        let Self { position, incarnation, chain, .. } = *self;
        ChainCursor { position, chain, incarnation }
    }

    /// Bytes of the stored form.
    pub const BYTES: usize = 32;

    /// The stored form: position, mark, incarnation (u64 each), chain (u32), four zero bytes.
    #[must_use]
    pub fn to_bytes(&self) -> [u8; Self::BYTES] {
        let mut out = [0; Self::BYTES];
        out[..8].copy_from_slice(&self.position.get().to_le_bytes());
        out[8..16].copy_from_slice(&self.mark.get().to_le_bytes());
        out[16..24].copy_from_slice(&self.incarnation.to_le_bytes());
        out[24..28].copy_from_slice(&self.chain.to_le_bytes());
        out
    }

    /// Decodes the stored form. It has no checksum of its own, so the caller must protect it.
    #[must_use]
    pub fn from_bytes(bytes: &[u8; Self::BYTES]) -> Self {
        let word = |at: usize| {
            let mut raw = [0; 8];
            raw.copy_from_slice(&bytes[at..at + 8]);
            u64::from_le_bytes(raw)
        };
        Self {
            position: Position::new(word(0)),
            mark: Position::new(word(8)),
            incarnation: word(16),
            chain: (word(24) & u64::from(u32::MAX)) as u32,
        }
    }
}
