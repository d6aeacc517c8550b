//! Coalesces syncs. Each file has at most one sync in flight, which serves all writes that
//! completed before it started.
//!
//! This is needed for correctness as well as speed. The kernel reports a writeback error to only
//! *one* sync of an open file, so a concurrent one would succeed although data was lost. For the
//! same reason, a sync failure is latched: all waiting and future syncs of the file get its error.

use super::FileId;
use rustix::io::Errno;
use std::mem;

#[derive(Default)]
pub(super) struct SyncCoalescer {
    /// The sync state, indexed by `FileId`.
    files: Vec<FileSyncs>,
}

#[derive(Default)]
struct FileSyncs {
    /// The operations that the sync in flight covers. The first one makes the system call.
    served: Vec<u32>,
    /// The operations that arrived after the current sync started, and need the next sync.
    waiting: Vec<u32>,
    failed: Option<Errno>,
}

/// The next action for an operation that needs a sync.
pub(super) enum SyncAction {
    /// The operation issues the sync itself.
    Call,
    Waits,
    Fails(Errno),
}

impl SyncCoalescer {
    fn of(&mut self, file: FileId) -> &mut FileSyncs {
        let at = file.0 as usize;
        if self.files.len() <= at {
            self.files.resize_with(at + 1, FileSyncs::default);
        }
        &mut self.files[at]
    }

    /// Registers that operation `number` needs a sync that starts now or later.
    pub(super) fn want(&mut self, file: FileId, number: u32) -> SyncAction {
        let syncs = self.of(file);
        if let Some(errno) = syncs.failed {
            return SyncAction::Fails(errno);
        }
        if !syncs.served.is_empty() {
            syncs.waiting.push(number);
            return SyncAction::Waits;
        }
        syncs.served.push(number);
        SyncAction::Call
    }

    /// Handles the completion of a sync. It moves the finished operations to `ended`, and returns
    /// the operation that must issue the next sync, if any.
    pub(super) fn ended(
        &mut self,
        file: FileId,
        failed: Option<Errno>,
        ended: &mut Vec<u32>,
    ) -> Option<u32> {
        let syncs = self.of(file);
        ended.append(&mut syncs.served);
        if failed.is_some() {
            syncs.failed = failed;
            ended.append(&mut syncs.waiting);
        }
        mem::swap(&mut syncs.served, &mut syncs.waiting);
        syncs.served.first().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: FileId = FileId(2);

    #[test]
    fn a_sync_request_during_a_sync_waits_for_the_next_sync() {
        let (mut syncs, mut ended) = (SyncCoalescer::default(), Vec::new());
        assert!(matches!(syncs.want(FILE, 7), SyncAction::Call));
        assert!(matches!(syncs.want(FILE, 8), SyncAction::Waits));
        assert!(matches!(syncs.want(FILE, 9), SyncAction::Waits));
        assert!(
            matches!(syncs.want(FileId(0), 1), SyncAction::Call),
            "another file syncs independently"
        );
        assert_eq!(syncs.ended(FILE, None, &mut ended), Some(8));
        assert_eq!(mem::take(&mut ended), [7]);
        assert_eq!(syncs.ended(FILE, None, &mut ended), None);
        assert_eq!(ended, [8, 9]);
        assert!(matches!(syncs.want(FILE, 7), SyncAction::Call));
    }

    #[test]
    fn a_sync_failure_is_latched() {
        let (mut syncs, mut ended) = (SyncCoalescer::default(), Vec::new());
        assert!(matches!(syncs.want(FILE, 1), SyncAction::Call));
        assert!(matches!(syncs.want(FILE, 2), SyncAction::Waits));
        assert_eq!(syncs.ended(FILE, Some(Errno::IO), &mut ended), None);
        assert_eq!(ended, [1, 2]);
        assert!(matches!(syncs.want(FILE, 3), SyncAction::Fails(Errno::IO)));
        assert!(
            matches!(syncs.want(FileId(0), 1), SyncAction::Call),
            "the failure does not affect another file"
        );
    }
}
