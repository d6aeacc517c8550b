//! The snapshot operations that the control plane asks of an engine, and their results.

use holdfast_types::{Epoch, HistoryId, Lsn, SnapshotId, StripePlace};

/// The longest that an engine holds back writes for a snapshot group.
pub const PAUSE_MS_MAX: u64 = 10_000;

/// A snapshot operation. Each one can be repeated safely within an epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnapshotAction {
    /// Creates a snapshot that contains every write acknowledged before the request. It also ends
    /// the pause with the same id.
    Create {
        /// The new snapshot. The caller must never use an id in two epochs.
        id: SnapshotId,
        /// Opaque bytes that the replicas keep.
        label: Vec<u8>,
        /// Whether the snapshot belongs to a group, and so needs an unbroken [`Self::Pause`].
        paused: bool,
    },
    /// Deletes a snapshot, if it exists, and prevents its creation by this engine.
    Delete {
        /// The snapshot to delete.
        id: SnapshotId,
    },
    /// Replaces the volume's content with a snapshot's.
    Revert {
        /// The snapshot, which must exist.
        id: SnapshotId,
        /// A number that is higher for each new revert in this epoch. It keeps a delayed duplicate
        /// from undoing later writes.
        serial: u64,
    },
    /// Stops sequencing writes, and is answered once no write is partly sequenced.
    ///
    /// To snapshot a group, pause every volume, and only then create the snapshots. No snapshot
    /// then contains a write that was sequenced after the last pause began, and each contains all
    /// writes that were acknowledged before. This does not depend on any clock.
    Pause {
        /// The snapshot that will end the pause.
        id: SnapshotId,
        /// The time after which writes continue and `id` can no longer be created. It is limited
        /// to [`PAUSE_MS_MAX`].
        for_ms: u64,
    },
    /// Ends a pause without a snapshot, after which `id` can no longer be created.
    Resume {
        /// The id of the pause.
        id: SnapshotId,
    },
}

impl SnapshotAction {
    /// The same operation for the engine of `stripe`.
    #[must_use]
    pub fn on(mut self, stripe: StripePlace) -> Self {
        let (Self::Create { id, .. }
        | Self::Delete { id }
        | Self::Revert { id, .. }
        | Self::Pause { id, .. }
        | Self::Resume { id }) = &mut self;
        *id = id.on(stripe);
        self
    }
}

/// The position of an operation's committed record. For a pause or resume, which log nothing, it is
/// the commit LSN.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotPoint {
    /// The history that `lsn` belongs to.
    pub history: HistoryId,
    /// The LSN of the record.
    pub lsn: Lsn,
    /// The volume's size at that LSN, in blocks.
    pub blocks: u64,
}

/// Why an engine did not complete a [`SnapshotAction`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotError {
    /// The shard has no engine for the volume, possibly not yet.
    #[error("the volume has no engine on this node")]
    NoEngine,
    /// The request names another epoch than the engine's.
    #[error("the volume's engine has epoch {0}, which is not the requested one")]
    OtherEpoch(Epoch),
    /// The engine stopped. The record may still be committed by the next engine.
    #[error("the volume's engine stopped before the operation was committed")]
    Stopped,
    /// The id can no longer be used.
    #[error("the snapshot was deleted, or the pause of writes for its group has ended")]
    Ended,
    /// A snapshot of a group was requested before its pause was confirmed.
    #[error("the volume's writes are not paused for this snapshot")]
    NotPaused,
    /// A revert was requested while clients have requests in flight, or during another revert or a
    /// pause.
    #[error("the volume is in use")]
    InUse,
    /// A revert does not have a higher serial number than the previous one.
    #[error("a later revert has superseded this one")]
    Superseded,
    /// The engine has reached its limit on tracked operations or snapshots.
    #[error("the volume's engine has too many snapshot operations in progress")]
    Busy,
    /// The label exceeds [`holdfast_wire::snapshot::SNAPSHOT_LABEL_BYTES_MAX`].
    #[error("the snapshot's label is too long")]
    LabelTooLong,
}
