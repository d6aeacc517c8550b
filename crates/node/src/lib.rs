//! The daemon that runs one node of a cluster. It opens a data directory and disks, takes part in
//! the metadata group, and serves its replicas to other nodes' engines. It follows the catalogue by
//! creating and deleting replicas, and by serving its attached volumes over NBD, iSCSI and
//! NVMe/TCP. The management API reads and changes the catalogue.
//!
//! The entry point is [`run`]. At startup, the node locks the directory and binds every listener,
//! which detects a port conflict before anything is written. It then opens the disks and the
//! metadata group, accepts peers, forms or joins a cluster, registers, reconciles and serves.
//! Shutdown runs in reverse order.
//!
//! ```text
//!  peer listener ─ Hello ─┬─ Meta ──────────────▶ metadata group, reports  (control plane)
//!                         └─ Stream, Pair, CatchUp ─────────────▶ shard
//!  catalogue ──▶ reconciler ─┬─▶ peers, replicas, registration
//!                            └─▶ attachments: one task a volume ─▶ epoch ─▶ shard.attach ─▶ exports
//!  engine ─ SetProposal ─▶ proposals ─▶ metadata group ─▶ answer, once it is known
//! ```
//!
//! The modules are layers, and each imports only from those before it (`tests/nodes/layers.rs`):
//! `clock`, `config`, `error`, `uri`, `storage`, `peer`, `cluster`, `security`, `frontends`,
//! `controllers`, `diagnostics`, `context`, `metrics`, `api`, `peer_service`, `recover`, `startup`,
//! `agent`, `successor`.

/// Whether this build has the `dev` profile, whose control plane is not optimised.
pub const IS_DEVELOPMENT_BUILD: bool = cfg!(debug_assertions);

// Mutants are for tests, so only a development build may include them.
const _: () = assert!(
    IS_DEVELOPMENT_BUILD || !holdfast_types::mutant::COMPILED_IN,
    "mutants must not be compiled into a release build"
);

mod agent;
mod api;
mod clock;
mod cluster;
mod config;
mod context;
mod controllers;
mod diagnostics;
mod error;
mod frontends;
mod metrics;
mod peer;
mod peer_service;
pub mod recover;
mod security;
mod startup;
mod storage;
mod successor;
pub mod uri;

pub use agent::run_restricted;
pub use api::stored_volume;
pub use config::{
    Config, DiskConfig, FORMAT_VERSION, IscsiConfig, LogDisk, NvmeConfig, PlacementConfig,
    SHARDS_MAX, ScrubConfig, SecurityConfig, StoreConfig, TimingConfig, UnreadableToken,
    VolumeConfig, WalLayout,
};

pub use error::{NodeError, NotMounted};
pub use frontends::client_limits::client_bytes_default;
pub use startup::lifecycle::run;
pub use startup::preflight::check_settings;
pub use startup::ready::{Ready, ReadyVolume};
pub use startup::shards::shard_count;
pub use storage::added_disks::added_disks;
pub use storage::catalogue_backups;
pub use storage::data_dir::{
    DataDir, DataDirSummary, MARKER, check_mounted, has_joined_as_restricted,
};
pub use storage::disk_parts::divided_disks;
pub use storage::disks::{check_new_disk, check_path, drive_without_first_part};
pub use storage::known_disks::known_parts;
pub use storage::memory::arena_bytes;
pub use storage::mounts::file_system_of;
pub use successor::{Successor, TakeoverError};
