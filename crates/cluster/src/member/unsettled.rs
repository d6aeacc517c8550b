//! Passes the snapshots of failed requests to the controller that abandons them.

use holdfast_types::SnapshotId;
use parking_lot::Mutex;
use std::sync::Arc;
use tokio::sync::Notify;

/// Snapshots that may still be provisional although their request has ended.
#[derive(Default)]
pub struct UnsettledSnapshots {
    groups: Mutex<Vec<Vec<SnapshotId>>>,
    pub added: Arc<Notify>,
}

impl UnsettledSnapshots {
    /// Adds one snapshot, or all those of a group.
    pub fn add(&self, ids: Vec<SnapshotId>) {
        self.groups.lock().push(ids);
        self.added.notify_one();
    }

    pub fn take(&self) -> Vec<Vec<SnapshotId>> {
        std::mem::take(&mut *self.groups.lock())
    }
}
