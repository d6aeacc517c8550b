//! The vocabulary that every other crate shares: identifiers, the two counters that order a
//! volume's history ([`Epoch`], [`Lsn`]), block and slot arithmetic, and the checksum that binds a
//! block to its address.
//!
//! Nothing here does I/O.

pub mod advice;
mod backoff;
mod checksum;
pub mod codec;
mod counters;
mod idmap;
mod ids;
pub mod mutant;
mod progress;
mod qos;
mod range;
pub mod reservations;
mod rng;
pub mod shell;
pub mod size;
mod stripes;
pub mod text;
pub mod waits;

pub use backoff::Backoff;
pub use checksum::{block_crc, bound_crc, unbind_crc};
pub use counters::{AttachmentNo, Epoch, EpochSpan, Generation, Lsn};
pub use idmap::{IdHasher, IdMap};
pub use ids::{
    ClusterId, DiskId, DriveId, HistoryId, NodeId, ReplicaId, SnapshotId, StripeId, VolumeId,
};
pub use progress::{ProgressBounds, ProgressReport};
pub use qos::{Qos, QosError};
pub use range::{BlockMask, BlockNo, BlockRange, SlotNo};
pub use rng::Rng;
pub use stripes::{STRIPE_UNIT_BYTES, STRIPES_MAX, StripePlace};

/// Bytes in a block: the unit of checksums and of the presence mask.
pub const BLOCK_BYTES: usize = 4096;
/// Bytes in a slot: the unit of allocation and mapping in a replica's store.
pub const SLOT_BYTES: usize = 65536;
/// Blocks in a slot; a [`BlockMask`] has one bit for each.
pub const SLOT_BLOCKS: usize = SLOT_BYTES / BLOCK_BYTES;
/// The *atomic unit* (I21). What one request changes within an aligned range of this size takes
/// effect entirely or not at all, because it is one log record and is read by one lookup.
pub const ATOMIC_UNIT_BYTES: usize = SLOT_BYTES;
const _: () = assert!(
    RECORD_BYTES_MAX.is_multiple_of(ATOMIC_UNIT_BYTES)
        && STRIPE_UNIT_BYTES.is_multiple_of(ATOMIC_UNIT_BYTES as u64)
);
/// The maximum payload of one log record. A larger request is split into several records.
pub const RECORD_BYTES_MAX: usize = 256 * 1024;
/// The maximum number of payload blocks in one log record.
pub const RECORD_BLOCKS_MAX: usize = RECORD_BYTES_MAX / BLOCK_BYTES;
/// The maximum number of slots in one discard or write-zeroes record (1 GiB). It bounds the index
/// entries that a single record can create.
pub const DISCARD_SLOTS_MAX: u64 = 16384;
/// The smallest addressable unit that any volume offers, in bytes.
pub const SECTOR_BYTES: usize = 512;
