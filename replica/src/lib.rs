//! Replicas: the copies of a volume, each stored on one disk.
//!
//! The disk store ([`Shelf`]) owns everything on one disk: the WAL, the slot store below it, and
//! each volume's log of unapplied records. It is sans-IO: it takes calls and completions, and emits
//! disk operations ([`holdfast_io::IoQueue`]) and [`Event`]s. It reads no clock and uses no threads
//! or async code, so the simulator runs the production code.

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
