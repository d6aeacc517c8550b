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
//! This crate wires the other crates of the control plane together. Its modules are layers, and
//! each imports only from those before it (`tests/nodes/layers.rs`):
//!
//! 1. `controllers` watch the node's disks and data directory, and copy the catalogue.
//! 2. `context` holds the handles that requests use.
//! 3. `api` implements the management API.
//! 4. `peer_service` answers other nodes.
//! 5. [`recover`] forms a new metadata group on a stopped node.
//! 6. `startup` opens, runs and shuts down the node.
//! 7. `successor` checks that a new process could take over from a running node.

mod api;
mod context;
mod controllers;
mod peer_service;
pub mod recover;
mod startup;
mod successor;

/// Whether this build has the `dev` profile, whose control plane is not optimised.
pub const IS_DEVELOPMENT_BUILD: bool = cfg!(debug_assertions);

// Mutants are for tests, so only a development build may include them.
const _: () = assert!(
    IS_DEVELOPMENT_BUILD || !holdfast_types::mutant::COMPILED_IN,
    "mutants must not be compiled into a release build"
);

pub use holdfast_agent::run_restricted;
pub use holdfast_cluster::{Ready, ReadyVolume, uri};
pub use holdfast_protect::backups::api::stored_volume;
pub use holdfast_serving::client_limits::client_bytes_default;
pub use startup::{lifecycle::run, preflight::check_settings, shards::shard_count};
pub use successor::{Successor, TakeoverError};
