//! The engine of a volume: ordering, quorum commit, versioned reads.
//!
//! [`core`] decides for one volume, [`shard`] for all that one thread owns: disks, replicas,
//! engines, leases. Both do nothing else: calls in, commands out, no clock, no socket, no file.
//! [`runtime`] carries out what they want, on a thread with disks and connections.
//! [`scrub`] decides, in the same way, how replicas are compared and which blocks an engine writes anew.
//! [`cipher`] encrypts the blocks of a volume that has a key.

pub mod cipher;
pub mod core;
mod error;
pub mod lease;
pub mod runtime;
pub mod scrub;
pub mod shard;

pub use cipher::{Encryption, VolumeKey};
