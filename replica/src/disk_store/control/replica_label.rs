//! Replica labels: opaque bytes that the node stores with a replica.
//!
//! A label has no WAL entry. The next checkpoint persists it, and one is scheduled soon. A crash
//! before then restores the previous label, so it suits only data that can be written again.

use crate::disk_store::{StoreError, control::ControlHandler};
use holdfast_types::{ReplicaId, StripeId};
use std::sync::Arc;

pub use crate::store::REPLICA_LABEL_BYTES_MAX;

/// How long a label waits before it forces a checkpoint, so that several labels can share one.
const SOON_MS: u64 = 1000;

/// Tracks how long a changed label has waited for a checkpoint.
#[derive(Debug, Default)]
pub(crate) struct ReplicaLabels {
    since_ms: Option<u64>,
}

impl ReplicaLabels {
    /// Schedules a checkpoint for a change that has no WAL entry.
    pub(crate) fn changed(&mut self, now_ms: u64) {
        self.since_ms.get_or_insert(now_ms);
    }

    pub(crate) fn are_unsaved(&self) -> bool {
        self.since_ms.is_some()
    }

    /// Whether a replica label has waited for long enough.
    pub(crate) fn are_due(&self, now_ms: u64) -> bool {
        self.since_ms.is_some_and(|since| now_ms.saturating_sub(since) >= SOON_MS)
    }

    /// Records that the labels are staged for the next checkpoint.
    pub(crate) fn saved(&mut self) {
        self.since_ms = None;
    }
}

impl ControlHandler<'_> {
    pub(crate) fn take_replica_label(
        &mut self,
        stripe: StripeId,
        replica_id: ReplicaId,
        replica_label: Arc<[u8]>,
    ) -> Result<(), StoreError> {
        if replica_label.len() > REPLICA_LABEL_BYTES_MAX {
            let cause = format!(
                "a replica label has {} bytes, but at most {REPLICA_LABEL_BYTES_MAX} fit",
                replica_label.len()
            );
            return Err(StoreError::Options(cause));
        }
        let replica_no = self.copy_of(stripe, replica_id)?;
        let Some(replica) = self.replicas.get_mut(replica_no) else {
            return Err(StoreError::NoVolume(stripe));
        };
        if replica.replica_label != replica_label {
            replica.replica_label = replica_label;
            self.controls.replica_labels.changed(self.clock.now_ms());
        }
        Ok(())
    }
}
