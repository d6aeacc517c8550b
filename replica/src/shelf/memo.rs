//! What whoever runs the disk wants kept with a replica: bytes that mean nothing here.
//!
//! A memo has no entry in the log. The next checkpoint stores it, and one is made for it soon. A crash
//! before that leaves the memo before, so it is for what can be said again.

use super::{ShelfError, control::Controller};
use holdfast_types::{ReplicaId, VolumeId};
use std::sync::Arc;

pub use crate::store::MEMO_BYTES_MAX;

/// Longest wait for a checkpoint that comes anyway: a few memos share one.
const SOON_MS: u64 = 1000;

/// Since when a memo waits for a checkpoint.
#[derive(Debug, Default)]
pub(super) struct Memos {
    since_ms: Option<u64>,
}

impl Memos {
    /// Something has changed that only a checkpoint stores.
    pub(super) fn changed(&mut self, now_ms: u64) {
        self.since_ms.get_or_insert(now_ms);
    }

    pub(super) fn are_unsaved(&self) -> bool {
        self.since_ms.is_some()
    }

    /// Whether a memo has waited for long enough.
    pub(super) fn are_due(&self, now_ms: u64) -> bool {
        self.since_ms.is_some_and(|since| now_ms.saturating_sub(since) >= SOON_MS)
    }

    /// The store has them, for its next checkpoint.
    pub(super) fn saved(&mut self) {
        self.since_ms = None;
    }
}

impl Controller<'_> {
    pub(super) fn take_memo(
        &mut self,
        volume: VolumeId,
        replica: ReplicaId,
        memo: Arc<[u8]>,
    ) -> Result<(), ShelfError> {
        if memo.len() > MEMO_BYTES_MAX {
            let cause = format!("a memo has {} bytes, at most {MEMO_BYTES_MAX} fit", memo.len());
            return Err(ShelfError::Options(cause));
        }
        let at = self.copy_of(volume, replica)?;
        let Some(held) = self.replicas.get_mut(at) else {
            return Err(ShelfError::NoVolume(volume));
        };
        if held.memo != memo {
            held.memo = memo;
            self.controls.memos.changed(self.clock.now_ms());
        }
        Ok(())
    }
}
