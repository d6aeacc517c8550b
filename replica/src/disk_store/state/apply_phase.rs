//! How far an apply pass has come, which is all that other handlers need to know of it.

use crate::disk_store::state::replicas::ReplicaTable;
use holdfast_wal::EntryId;

/// The phase of an apply pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ApplyPhase {
    Idle,
    Marking,
    Choosing,
    Applying,
    Carrying,
    /// Waits for this entry to be durable.
    Barrier(EntryId),
    Checkpoint,
}

impl ApplyPhase {
    /// Whether a pass is running or there are settled records for the next one.
    pub(crate) fn is_under_way(self, replicas: &ReplicaTable) -> bool {
        replicas.totals().settled > 0 || self != Self::Idle
    }
}
