//! Backups and continuous protection in object storage (ADR 0054). `docs/format/backup.md` describes
//! the objects.
//!
//! A [`Target`] holds one [`Repository`] for each volume. A backup is a tree of encrypted 64 KiB
//! chunks that shares unchanged subtrees with earlier backups ([`back_up`]). Continuous protection
//! adds a log of committed writes ([`ship`]). A [`Timeline`] turns a backup or a time into a
//! [`Point`], and an [`Image`] reads the volume at that point, for a restore ([`Hydrator`]), a standby
//! ([`Follower`]) or an export.
//!
//! This crate performs I/O only through [`Store`], [`Host`] and [`Blocks`], so tests can replace them.

mod blocks;
mod check;
mod clock;
mod collector;
mod crypto;
mod damage;
mod dates;
mod delta;
mod drill;
mod error;
mod follower;
pub mod fuzzing;
mod held;
mod host;
mod hydrator;
mod image;
mod lines;
mod locks;
mod log;
mod memory;
mod order;
mod overlay;
mod pack;
mod purge;
mod repository;
mod reserve;
mod retention;
mod root;
mod shipper;
mod spares;
mod store;
mod target;
#[cfg(test)]
mod tests;
mod timeline;
mod tree;
mod volume_image;
mod witness;
mod writer;

pub use blocks::Blocks;
pub use check::{Check, Checked, READ_PERIOD_CHECKS, Reading, check};
pub use clock::is_future;
pub use collector::{Collected, Collection, collect};
pub use crypto::Key;
pub use drill::drill;
pub use error::{Error, Result};
pub use follower::{Follower, Standby};
pub use held::{Held, Position};
pub use host::{Host, Progress, SystemHost, Throttle};
pub use hydrator::{Hydrator, RestoreCursor};
pub use image::{Image, Verified};
pub use lines::{Process, Rivals};
pub use log::Change;
pub use memory::TransferMemory;
pub use repository::Repository;
pub use root::{Backup, Contents, Owner, Promotion, Purpose, Root};
pub use shipper::{Batch, Protected, Reached, ShipStatus, Shipment, ShippingBudget, ship};
pub use store::{Credentials, Location, ObjectLock, PutMode, Store, StoreError, StoreFuture};
pub use target::Target;
pub use timeline::{Point, Timeline};
pub use tree::LEAF_SLOTS;
pub use volume_image::VolumeImage;
pub use witness::{LogEnd, Seen, Witness};
pub use writer::{ChangedSlots, NewBackup, Source, back_up};

/// The size of a chunk, which is the unit in which snapshots track changes.
const SLOT: u64 = holdfast_types::SLOT_BYTES as u64;
/// The unit of a logged change.
const BLOCK: u64 = holdfast_types::BLOCK_BYTES as u64;
