//! A replica: one copy of a volume on one disk.
//!
//! [`Shelf`] owns everything on one disk of one shard: the WAL stream, the slot
//! store below it, and for each volume the log of records that are not yet
//! applied. It is sans-IO: calls and completions in, disk operations
//! ([`holdfast_io::IoQueue`]) and [`Event`]s out. It has no clock, no thread and
//! no async in it, so the simulator drives the very same code.

mod catchup;
pub mod inspect;
mod lease;
pub mod left;
mod server;
mod shelf;
mod store;

pub use catchup::Progress;
pub use lease::{FENCED_PER_GRANT_MAX, HOLDERS_MAX, LeaseGranter};
pub use server::{ConnId, Output, PullId, PullReport, Server};
pub use shelf::{
    Body, DIGEST_SLOTS_MAX, DiskSpace, Event, Extents, FillError, FormatOptions, FreshSlots,
    HOLD_MS_MAX, LogSpace, MEMO_BYTES_MAX, META_VERSION, Meta, MetaError, MetaOp, NewVolume,
    ReadError, ReadSegments, RecoveryReport, SLOTS_BYTES_BESIDE_CLIENTS, Shelf, ShelfError,
    ShelfOptions, SlotDigest, SpareSpace, Tag, VolumeReport, WantedLog,
};
pub use store::{
    Fault, FsckOptions, FsckReport, PhysSlot, StoreError, VolumeSummary, disk_ids_at, fsck,
};
