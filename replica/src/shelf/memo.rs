//! Replica labels (*memos*): opaque bytes that the node stores with a replica.
//!
//! A label has no WAL entry. The next checkpoint persists it, and one is scheduled soon. A crash
//! before then restores the previous label, so it suits only data that can be written again.

use super::{ShelfError, control::Controller};
use holdfast_types::{ReplicaId, VolumeId};
use std::sync::Arc;

pub use crate::store::MEMO_BYTES_MAX;

/// How long a label waits before it forces a checkpoint, so that several labels can share one.
const SOON_MS: u64 = 1000;

/// Tracks how long a changed label has waited for a checkpoint.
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

    /// Records that the labels are staged for the next checkpoint.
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
