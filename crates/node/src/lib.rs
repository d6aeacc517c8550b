//! The daemon: a node of a cluster. It opens a data directory and disks, takes part in
//! the metadata group, serves other nodes' engines with its replicas, and does
//! what the catalogue wants of it: creates and deletes replicas, and serves the volumes
//! that are attached to it over NBD and iSCSI. The management API reads and changes the catalogue.
//!
//! Entry point: [`run`]. Order of a start: lock the directory, bind every
//! listener (so that a taken port is noticed before anything is written), open the
//! disks, open the metadata group, answer other nodes, form or join a cluster,
//! register, reconcile, serve. A stop goes the other way.
//!
//! ```text
//!  peer listener ─ Hello ─┬─ Meta ──────────────▶ metadata group, reports  (control plane)
//!                         └─ Stream, Pair, CatchUp ─────────────▶ shard
//!  catalogue ──▶ reconciler ─┬─▶ peers, replicas, registration
//!                            └─▶ attachments: one task a volume ─▶ epoch ─▶ shard.attach ─▶ exports
//!  engine ─ SetProposal ─▶ proposals ─▶ metadata group ─▶ answer, once it is known
//! ```

// Mutants are for tests: a daemon that has them compiles only where assertions are on.
const _: () = assert!(
    cfg!(debug_assertions) || !holdfast_types::mutant::COMPILED_IN,
    "a daemon for users has no mutants"
);

mod abilities;
mod added;
mod admission;
mod asked;
mod attachments;
mod capacity;
mod caretaker;
mod claims;
mod clients;
mod config;
pub mod copies;
mod data_dir;
mod disks;
mod error;
mod events;
mod exports;
mod formatting;
mod hand_over;
mod initiators;
mod listeners;
mod log_size;
mod member;
mod metrics;
mod mounts;
mod node;
mod obstacle;
mod opened;
mod partitions;
mod patience;
mod peer;
mod portals;
mod proposals;
mod quick_start;
mod readers;
mod ready;
mod reconcile;
pub mod recover;
mod register;
mod relay;
mod report;
mod scrub;
mod security;
mod serve;
mod served;
mod service;
mod space;
pub mod uri;
mod voters;
mod wanted;

pub use capacity::client_bytes_default;
pub use config::{
    Config, DiskConfig, IscsiConfig, LogDisk, LogShape, PlaceConfig, SecurityConfig, StoreConfig,
    TimingConfig, VolumeConfig,
};
pub use data_dir::{DataDir, FORMAT_VERSION, MARKER, check_mounted};
pub use disks::check_path;
pub use error::NodeError;
pub use mounts::NotMounted;
pub use node::run;
pub use ready::{Ready, ReadyVolume};
pub use scrub::ScrubConfig;
