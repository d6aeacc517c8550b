//! Serves a node's attached volumes. [`attachments`] runs their engines, and the other modules admit
//! clients over NBD, iSCSI and NVMe/TCP, with their exports, relays and persistent reservations.

#![allow(
    missing_docs,
    reason = "only the daemon uses this crate, and a comment must add to the name"
)]

pub mod acceptor;
pub mod access_files;
pub mod admission;
pub mod attach_failures;
pub mod attachments;
pub mod client_limits;
pub mod clients;
pub mod connection_limiter;
mod context;
pub mod export_name;
pub mod exports;
pub mod handover;
mod io_timeout;
mod iscsi_sessions;
mod nvme_controllers;
pub mod nvme_paths;
pub mod partition_check;
pub mod portals;
pub mod relay;
pub mod reservations;
pub mod shard_exports;
pub mod unavailability;

pub use context::ServingContext;
