//! What the simulator runs: the log by itself ([`log`]), a whole replica behind the
//! smallest engine that can drive one ([`replica`]), replicas under engines that are
//! wrong about their logs ([`matching`]), engines one after the other ([`epochs`]), replicas that
//! are tampered with ([`forgery`]), whole clusters ([`cluster`]), and backups to an object store
//! ([`backup`]).

pub mod backup;
pub mod cluster;
pub mod epochs;
pub mod forgery;
pub mod log;
pub mod matching;
mod observe;
mod pump;
pub mod replica;
mod spare;
