//! The volume engine: write ordering, quorum commit and versioned reads.
//!
//! - [`core`] is the state machine for one volume.
//! - [`shard`] is the state machine for everything that one thread owns: disks, replicas, engines
//!   and leases. Like `core`, it takes calls and emits commands, and uses no clock, socket or file.
//! - [`runtime`] executes those commands on a thread with real disks and connections.
//! - [`scrub`] is the state machine that compares replicas and selects blocks for repair.
//! - [`cipher`] encrypts the blocks of a volume that has a key.

pub mod cipher;
pub mod core;
pub mod cut;
mod error;
pub mod lease;
pub mod revert;
pub mod runtime;
pub mod scrub;
pub mod shard;

pub use cipher::{Encryption, VolumeKey};
