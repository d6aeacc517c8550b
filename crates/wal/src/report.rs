//! The recovery report, and the errors of recovery and append.

use crate::{decide::Finding, layout::Position};
use holdfast_io::DiskError;
use std::fmt;

/// The reason an append was rejected. No part of the entry was logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AppendError {
    /// The ring has no room until [`crate::Wal::recycle`] frees some.
    #[error("the log is full until a checkpoint frees space")]
    Full,
    /// The log is damaged below its durable mark. It can be read but not appended to.
    #[error("the log is damaged and accepts no more entries")]
    Damaged,
    /// A write failed earlier; [`crate::Wal::failure`] says which.
    #[error("an earlier write to the log failed; it accepts no more entries")]
    Failed,
}

/// Why a log cannot be recovered at all.
#[derive(Clone, Debug, thiserror::Error)]
pub enum RecoverError {
    /// A device operation failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// A newer release wrote part of the log.
    #[error(
        "the log at {position} has format {found}, newer than {supported}, \
         which this version understands; upgrade holdfast"
    )]
    NewerFormat {
        /// The position of the frame with the newer format.
        position: Position,
        /// The format version found on disk.
        found: u32,
        /// The newest format version that this release reads.
        supported: u32,
    },
    /// The ring is full, including the space reserved for restarts.
    #[error("the log is completely full: too many restarts without a checkpoint")]
    NoRoom,
}

/// Whether the log ended cleanly or lost durable data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogEndKind {
    /// The log contains everything that is known to have been durable.
    Tail,
    /// Something below a durable mark is missing: the log is suspect.
    Damage,
}

/// Where the greatest durable mark was found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MarkSource {
    /// The superblock's [`crate::RecoveryStart`].
    Start,
    /// The intact frame at this position, before the end.
    Frame(Position),
    /// The intact frame at this position, after the end.
    Behind(Position),
    /// The index of the segment that ends here.
    Index(Position),
}

/// What recovery found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecoveredEnd {
    /// The first position after the end of the log.
    pub position: Position,
    /// What recovery found at that position.
    pub finding: Finding,
    /// Whether the finding is a normal tail or damage.
    pub end: LogEndKind,
    /// The greatest durable mark seen anywhere.
    pub mark: Position,
    /// Where that mark was found.
    pub mark_source: MarkSource,
    /// Entries recovered.
    pub entries: u64,
    /// Frames recovered.
    pub frames: u64,
    /// Bytes of log from the start to the end.
    pub log_bytes: u64,
    /// Number of intact frames after the end, which are not part of the log.
    pub frames_after_end: u64,
    /// The incarnation in force from now on.
    pub incarnation: u64,
}

impl RecoveredEnd {
    /// Whether the log may have lost what it acknowledged.
    #[must_use]
    pub fn is_suspect(&self) -> bool {
        self.end == LogEndKind::Damage
    }
}

impl fmt::Display for MarkSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Start => write!(f, "the superblock"),
            Self::Frame(at) => write!(f, "the frame at {at}"),
            Self::Behind(at) => write!(f, "the frame at {at}, behind the end"),
            Self::Index(end) => write!(f, "the index of the segment that ends at {end}"),
        }
    }
}

impl fmt::Display for RecoveredEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let end = match self.end {
            LogEndKind::Tail => "ends",
            LogEndKind::Damage => "is damaged",
        };
        write!(
            f,
            "log {end} at {}: {}; durable mark {} from {}; {} entries in {} frames",
            self.position, self.finding, self.mark, self.mark_source, self.entries, self.frames
        )?;
        match self.frames_after_end {
            0 => Ok(()),
            n => write!(f, "; {n} intact frames behind"),
        }
    }
}
