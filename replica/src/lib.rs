//! Replicas: the copies of a volume, each stored on one disk.
//!
//! The disk store ([`DiskStore`]) owns everything on one disk: the WAL, the slot store below it, and
//! each volume's log of unapplied records. It is sans-IO: it takes calls and completions, and emits
//! disk operations ([`holdfast_io::IoQueue`]) and [`Event`]s. It reads no clock and uses no threads
//! or async code, so the simulator runs the production code.

mod catchup;
mod disk_store;
mod drive;
pub mod inspect;
pub mod inventory;
mod lease;
mod memory;
mod server;
mod store;

pub use catchup::CatchUpProgress;
pub use disk_store::{
    ClaimBalance, ClaimPurpose, DIGEST_SLOTS_MAX, DiskSpace, DiskStore, DiskStoreOptions,
    EntryBody, EntryMeta, EntryMetaError, Event, Extents, FillError, FillPass, FormatOptions,
    FreshSlots, HOLD_MS_MAX, LogSpace, META_VERSION, MapCacheUsage, MetaOp, NewVolume,
    REPLICA_LABEL_BYTES_MAX, REVERT_MARKER_VERSION, ReadError, ReadSegments, RecoveryReport,
    ReplicaLayers, Shortage, SlotDigest, SpareSpace, StoreError, Tag, VolumeReport, WantedLog,
};
pub use drive::{Drive, PART_PREFIX};
pub use lease::{FENCED_PER_GRANT_MAX, HOLDERS_MAX, LeaseGranter, SharedGranter};
pub use memory::{MemoryClaim, MemoryShare};
pub use server::{ConnId, PullId, PullReport, ReplicaServer, ServerOutput};
pub use store::{
    Deletion, FsckOptions, FsckReport, Inconsistency, PhysSlot, REPLICAS_PER_DISK_MAX,
    VolumeSummary, disk_ids_at, drive_of_further_parts, fsck,
};
