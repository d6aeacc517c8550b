//! Disks.

use super::{DiskFullness, DiskLimits};
use serde::{Deserialize, Serialize};

/// A disk. Fields that its node reports are absent while that node is unreachable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(remote = "Self")]
pub struct DiskStatus {
    /// The disk's id.
    pub id: String,
    /// The name of its node.
    pub node: String,
    /// The directory or device.
    pub path: String,
    /// The maximum space that it may use for data.
    pub capacity_bytes: u64,
    /// Replicas that the catalogue has placed on it, and those that it has yet to delete.
    pub replicas: u64,
    /// The disk's I/O backend, and why that was chosen.
    pub backend: Option<String>,
    /// Free bytes that the disk store can allocate without growing.
    pub free_bytes: Option<u64>,
    /// All space available for data: `free_bytes` plus the free space of the underlying file system
    /// or device.
    #[serde(default)]
    pub available_bytes: Option<u64>,
    /// The space of data and block maps, including what is reserved for logged writes.
    #[serde(default)]
    pub used_bytes: Option<u64>,
    /// The part of the capacity that is neither used nor available: other files on the file system,
    /// and the reserves for metadata.
    #[serde(default)]
    pub other_bytes: Option<u64>,
    /// Payload bytes that the write-ahead log can currently accept.
    pub wal_free_bytes: Option<u64>,
    /// The failure that took it out of service.
    pub failure: Option<String>,
    /// What recovery found at the last start.
    pub recovery: Option<RecoveryStatus>,
    /// The disk's own tags. It also inherits those of its node.
    #[serde(default)]
    pub tags: Vec<String>,
    /// `used_bytes` as a percentage of `used_bytes` plus `available_bytes`.
    #[serde(default)]
    pub used_percent: Option<u8>,
    /// Which usage threshold it has reached.
    #[serde(default)]
    pub fullness: DiskFullness,
    /// The disk's usage thresholds.
    #[serde(default)]
    pub limits: Option<DiskLimits>,
    /// The disk gets no new replicas, and its replicas move to other disks.
    #[serde(default)]
    pub draining: bool,
    /// The part of `used_bytes` that only snapshots hold. Where there are clones, it is an estimate.
    #[serde(default)]
    pub snapshot_bytes: Option<u64>,
    /// Why the disk is full or nearly full, and the remedy, if snapshots are the cause.
    #[serde(default)]
    pub space_warning: Option<String>,
    /// The number of shards that can serve the disk, if there are several.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shards: Option<u8>,
    /// The data of the volumes in the trash, if the disk has any and is full or nearly full.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trash_bytes: Option<u64>,
    /// The combined size of its replicas with reserved space, which `used_bytes` includes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reserved_bytes: Option<u64>,
    /// The size of further replicas that the limit on overcommitment allows, if there is a limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub provisionable_bytes: Option<u64>,
}

/// What recovery found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct RecoveryStatus {
    /// Records indexed from the write-ahead log.
    pub records: u64,
    /// Bytes of log read.
    pub wal_bytes: u64,
    /// Milliseconds from opening the disk to being ready.
    pub took_ms: u64,
    /// Why recovery stopped reading the log where it did.
    pub end: String,
    /// The log may have lost acknowledged writes.
    pub suspect: bool,
}
