//! The errors of a disk's store.

use holdfast_io::{DiskError, signature::Fingerprint};
use holdfast_types::{Epoch, SnapshotId, StripeId};

/// Why a disk cannot be formatted, opened, checked or changed.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The disk has no superblock, or its format was interrupted.
    #[error("no Holdfast superblock here; check the path, and that the disk is mounted")]
    NotFormatted,
    /// The disk is already formatted.
    #[error("the disk already holds a Holdfast store; give an empty one")]
    AlreadyFormatted,
    /// The directory contains unrelated files, which a format must not destroy.
    #[error("{0}; choose another, empty directory")]
    Foreign(String),
    /// The device contains data, which a format must not destroy.
    #[error(
        "it holds {held}; choose another disk. That may be the only copy of its data, so it is destroyed only with --overwrite {fingerprint}"
    )]
    Occupied {
        /// A description of the existing contents.
        held: String,
        /// The fingerprint of the contents, which the operator passes to permit overwriting them.
        fingerprint: Fingerprint,
    },
    /// The requested layout is invalid.
    #[error("{0}")]
    Options(String),
    /// A newer release wrote the disk.
    #[error(
        "on-disk format {found} is newer than {supported}, which this version understands; upgrade holdfast"
    )]
    NewerFormat {
        /// The format version found on disk.
        found: u32,
        /// The newest format version that this release reads.
        supported: u32,
    },
    /// Both superblocks are damaged, or so are the pages that they point to.
    #[error("the store is damaged: {0}; restore it from another replica")]
    Damaged(String),
    /// The WAL is on a separate disk, which is missing.
    #[error(
        "its log {0} is on another disk and holds the latest acknowledged writes; mount that disk and name it with \
         --wal-disk"
    )]
    WalDiskMissing(String),
    /// The disk is too small for the requested layout.
    #[error(
        "the disk has {available} bytes, and at least {needed} are needed; give a larger one, or a smaller log \
         (--wal-segments, --wal-segment-mib)"
    )]
    TooSmall {
        /// The size of the disk in bytes.
        available: u64,
        /// The minimum size for the layout in bytes.
        needed: u64,
    },
    /// The disk already has a replica of the volume.
    #[error("a replica of volume {0} is on this disk already")]
    VolumeExists(StripeId),
    /// The disk has reached its limit on replicas.
    #[error("the disk holds as many replicas as it can; delete some or use another disk")]
    TooManyVolumes,
    /// The disk has no replica of the volume.
    #[error("no replica of volume {0} is on this disk")]
    NoVolume(StripeId),
    /// The disk does not have the snapshot to clone, or not yet.
    #[error("snapshot {0} is not on this disk")]
    NoSnapshot(SnapshotId),
    /// The disk cannot reserve the space that updates to a clone's map may need.
    #[error("the disk is too full for a clone; delete snapshots or volumes, or add a disk")]
    NoRoom,
    /// The replica cannot be reset until the current engine has fenced it.
    #[error(
        "no engine of epoch {epoch} has fenced the replica of volume {stripe} since its disk was opened"
    )]
    NotYetFenced {
        /// The volume whose replica was to be reset.
        stripe: StripeId,
        /// The epoch whose engine has not fenced the replica.
        epoch: Epoch,
    },
    /// The replica has promised a higher epoch than the one in the request.
    #[error(
        "the replica of volume {stripe} has promised epoch {promised}; ask the metadata group again"
    )]
    Fenced {
        /// The volume whose replica rejected the request.
        stripe: StripeId,
        /// The epoch that the replica has promised.
        promised: Epoch,
    },
    /// A device operation failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// Opening a file failed.
    #[error("{context}: {source}")]
    Io {
        /// The operation that failed.
        context: String,
        /// The error from the operating system.
        source: std::io::Error,
    },
}

impl StoreError {
    pub(super) fn io(context: impl Into<String>) -> impl FnOnce(std::io::Error) -> Self {
        let context = context.into();
        move |source| Self::Io { context, source }
    }
}
