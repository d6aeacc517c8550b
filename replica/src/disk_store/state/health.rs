//! The health of a disk, which may have failed, have a damaged WAL, or be temporarily out of space.
//!
//! Handlers only read this state. A handler that detects a failure returns it, and the disk store
//! latches it.

use crate::disk_store::state::out_of_space::OutOfSpace;
use holdfast_io::{DiskError, DiskErrorKind};
use holdfast_types::BLOCK_BYTES;

/// The failure, damage and out-of-space state of a disk.
#[derive(Debug)]
pub(crate) struct DiskStoreHealth {
    pub(crate) full: OutOfSpace,
    failed: Option<DiskError>,
    /// The log is damaged and takes no entries.
    damaged: bool,
}

/// A failure detected while applying or carrying records.
#[derive(Debug)]
pub(crate) enum ApplyFailure {
    Disk(DiskError),
    /// The durable block at this offset of the WAL's file fails its checksum.
    Payload(u64),
}

impl From<DiskError> for ApplyFailure {
    fn from(error: DiskError) -> Self {
        Self::Disk(error)
    }
}

impl DiskStoreHealth {
    pub(crate) fn new(damaged: bool) -> Self {
        Self { full: OutOfSpace::default(), failed: None, damaged }
    }

    pub(crate) fn failure(&self) -> Option<&DiskError> {
        self.failed.as_ref()
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.failed.is_some()
    }

    /// Whether the log is damaged.
    pub(crate) fn is_damaged(&self) -> bool {
        self.damaged
    }

    /// Whether nothing can be logged, because the disk has failed or the WAL is damaged.
    pub(crate) fn is_dead(&self) -> bool {
        self.has_failed() || self.damaged
    }

    /// Latches a failure, and returns whether it is the first.
    #[must_use]
    pub(crate) fn latch(&mut self, error: &DiskError) -> bool {
        let is_first = self.failed.is_none();
        self.failed.get_or_insert_with(|| error.clone());
        is_first
    }

    /// Clears the damaged state after the WAL has restarted above the damage.
    pub(crate) fn leave_damage(&mut self) {
        self.damaged = false;
    }
}

pub(crate) fn bad_payload(offset: u64) -> DiskError {
    DiskError {
        op: "read",
        file: "wal".to_owned(),
        offset,
        len: BLOCK_BYTES as u64,
        kind: DiskErrorKind::Io,
        message: "a logged block does not match its checksum".to_owned(),
    }
}
