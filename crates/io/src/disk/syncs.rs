//! Syncs of the files whose writes are durable only by one: a file has one under
//! way at most, and whatever was written before it began shares it.
//!
//! Sharing is not only cheaper. The kernel reports what it failed to write back
//! to *one* sync of an open file; another beside it would succeed, and vouch for
//! data that is gone. For the same reason a failed sync is the file's last: all
//! that wait for one, and all that come later, get its error.

use super::FileId;
use rustix::io::Errno;
use std::mem;

#[derive(Default)]
pub(super) struct SyncCoalescer {
    /// By file.
    files: Vec<FileSyncs>,
}

#[derive(Default)]
struct FileSyncs {
    /// Operations that the sync under way serves; the first of them makes the call.
    served: Vec<u32>,
    /// Those that were written after it began.
    waiting: Vec<u32>,
    failed: Option<Errno>,
}

/// What an operation that needs a sync does.
pub(super) enum SyncAction {
    /// Makes the call.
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

    /// Operation `number` needs a sync that begins now or later.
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

    /// The sync under way has ended. Moves those that this ends to `ended`, and names the one
    /// that makes the next call.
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
    fn what_was_written_during_a_sync_waits_for_the_next() {
        let (mut syncs, mut ended) = (SyncCoalescer::default(), Vec::new());
        assert!(matches!(syncs.want(FILE, 7), SyncAction::Call));
        assert!(matches!(syncs.want(FILE, 8), SyncAction::Waits));
        assert!(matches!(syncs.want(FILE, 9), SyncAction::Waits));
        assert!(matches!(syncs.want(FileId(0), 1), SyncAction::Call), "another file");
        assert_eq!(syncs.ended(FILE, None, &mut ended), Some(8));
        assert_eq!(mem::take(&mut ended), [7]);
        assert_eq!(syncs.ended(FILE, None, &mut ended), None);
        assert_eq!(ended, [8, 9]);
        assert!(matches!(syncs.want(FILE, 7), SyncAction::Call));
    }

    #[test]
    fn a_failed_sync_is_the_last() {
        let (mut syncs, mut ended) = (SyncCoalescer::default(), Vec::new());
        assert!(matches!(syncs.want(FILE, 1), SyncAction::Call));
        assert!(matches!(syncs.want(FILE, 2), SyncAction::Waits));
        assert_eq!(syncs.ended(FILE, Some(Errno::IO), &mut ended), None);
        assert_eq!(ended, [1, 2]);
        assert!(matches!(syncs.want(FILE, 3), SyncAction::Fails(Errno::IO)));
        assert!(matches!(syncs.want(FileId(0), 1), SyncAction::Call), "another file");
    }
}
