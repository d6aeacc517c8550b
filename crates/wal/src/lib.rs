//! The write-ahead log (WAL) of one disk: an unbounded stream of frames stored in a ring of
//! preallocated segments. The WAL does not interpret its entries.
//!
//! [`Wal`] is sans-IO: it takes entries and completions, and emits disk operations. Waiting entries
//! are written together as one *frame* (group commit), and several frames may be in flight. An
//! entry is durable once its frame, every earlier frame, and all external data that those frames
//! refer to are on stable storage. Creating, recovering and dumping a log use the disk directly and
//! require that no other I/O is in flight.
//!
//! Three terms recur in this crate:
//! - A *durable mark* is a position below which every frame is known to have been durable. Frames
//!   and superblocks carry one, so recovery can tell a torn tail from lost data.
//! - A segment's *life* is its sequence number in the stream. It is part of each frame's checksum,
//!   so frames left over in a recycled segment are rejected.
//! - The *incarnation* increases with each recovery, so frames of a discarded tail are rejected.
//!
//! docs/format/wal.md gives the byte layout, the recovery table and the write ordering.

#[cfg(test)]
mod crash_tests;
mod create;
mod decide;
mod dump;
mod entry;
mod frame;
mod index;
mod layout;
mod reader;
mod recovery;
mod recycle;
mod report;
#[cfg(test)]
mod test_log;
mod walk;
mod writer;

pub use decide::{Finding, RecoveryVerdict, decide};
pub use dump::{Dump, DumpEntry, DumpFrame, dump};
pub use entry::{CRCS_MAX, Entry, EntryId, EntryLocation, META_BYTES_MAX, RecoveredEntry};
pub use frame::{FrameKind, MAGIC as FRAME_MAGIC, VERSION};
pub use layout::{
    ConfigError, Position, RecoveryStart, Ring, RingConfig, SEGMENT_BYTES_MAX, SEGMENT_BYTES_MIN,
    SEGMENTS_MIN, StreamId,
};
pub use recovery::Visitor;
pub use report::{AppendError, LogEndKind, MarkSource, RecoverError, RecoveredEnd};
pub use writer::{TOKEN_OWNER, WINDOW_DEFAULT, Wal};
