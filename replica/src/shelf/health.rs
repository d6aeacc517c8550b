//! What is wrong with the disk: it has failed, its log is damaged, or it lacks room for now.
//!
//! Handlers only read this. One that finds a failure returns it, and the shelf takes it up.

use super::full::Full;
use holdfast_io::{DiskError, DiskErrorKind};
use holdfast_types::BLOCK_BYTES;

/// See the module's documentation.
#[derive(Debug)]
pub(super) struct Health {
    pub(super) full: Full,
    failed: Option<DiskError>,
    /// The log is damaged and takes no entries.
    damaged: bool,
}

/// How the disk was found to have failed, by someone who reads its log back.
#[derive(Debug)]
pub(super) enum Failure {
    Disk(DiskError),
    /// The block at this offset of the log's file is durable, and does not match its checksum.
    Payload(u64),
}

impl From<DiskError> for Failure {
    fn from(error: DiskError) -> Self {
        Self::Disk(error)
    }
}

impl Health {
    pub(super) fn new(damaged: bool) -> Self {
        Self { full: Full::default(), failed: None, damaged }
    }

    pub(super) fn failure(&self) -> Option<&DiskError> {
        self.failed.as_ref()
    }

    pub(super) fn has_failed(&self) -> bool {
        self.failed.is_some()
    }

    /// Whether the log is damaged.
    pub(super) fn is_damaged(&self) -> bool {
        self.damaged
    }

    /// Whether nothing can be logged, for either reason.
    pub(super) fn is_dead(&self) -> bool {
        self.has_failed() || self.damaged
    }

    /// Keeps the first failure; whether this is it.
    #[must_use]
    pub(super) fn latch(&mut self, error: &DiskError) -> bool {
        let is_first = self.failed.is_none();
        self.failed.get_or_insert_with(|| error.clone());
        is_first
    }

    /// The log begins above the damage.
    pub(super) fn leave_damage(&mut self) {
        self.damaged = false;
    }
}

pub(super) fn bad_payload(offset: u64) -> DiskError {
    DiskError {
        op: "read",
        file: "wal".to_owned(),
        offset,
        len: BLOCK_BYTES as u64,
        kind: DiskErrorKind::Io,
        message: "a logged block does not match its checksum".to_owned(),
    }
}
