//! What a node has on its own machine: its configuration, its data directory and its disks.

#![allow(
    missing_docs,
    reason = "only the daemon uses this crate, and a comment must add to the name"
)]

pub mod added_disks;
pub mod catalogue_backups;
pub mod clock;
mod config;
pub mod data_dir;
pub mod disk_format;
pub mod disk_parts;
pub mod disks;
mod error;
pub mod known_disks;
pub mod listen;
pub mod memory;
pub mod mounts;
pub mod own_record;
pub mod space;
mod wal_size;

pub use config::*;
pub use data_dir::DataDir;
pub use error::*;
