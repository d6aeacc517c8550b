//! The queries about backups, which need feature level 5. Their encoding is positional, so a released
//! variant never changes.

use holdfast_meta::BackupTarget;
use holdfast_types::VolumeId;
use serde::{Deserialize, Serialize};

/// A query to a node about its transfers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupQuery {
    /// Reports the node's transfers, of all volumes or of the one volume or snapshot view.
    Transfers(Option<VolumeId>),
    /// Makes the volume's shipper upload its buffered writes, or its standby catch up and record its
    /// position. Reports like [`Self::Transfers`].
    Flush(VolumeId),
    /// Checks that the node can read a target.
    Probe(Box<BackupTarget>),
}

/// A read of a snapshot's view, in bytes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ViewRead {
    /// Lists the parts of a range that hold data.
    Allocated(std::ops::Range<u64>),
    /// Reads a range.
    Data { offset: u64, len: u32 },
}

/// Which of an engine's transfers a report describes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum TransferRole {
    /// The backup job with this id.
    Job(u64),
    /// The restore or the standby.
    Inflow,
    /// Continuous protection.
    Shipper,
}

/// The state of a transfer on its node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransferReport {
    /// The volume or snapshot view whose engine the transfer uses.
    pub volume: VolumeId,
    pub role: TransferRole,
    pub done_bytes: u64,
    pub total_bytes: Option<u64>,
    /// For a shipper, the age of the oldest write that cannot be restored yet. For a standby, the age
    /// of its state.
    pub lag_ms: Option<u64>,
    /// The Unix time that a shipper's log or a standby has reached, or 0.
    pub until_ms: u64,
    pub needs_base: bool,
    pub superseded: bool,
    pub error: Option<String>,
}
