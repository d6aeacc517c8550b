//! The methods of [`DiskStore`](super::DiskStore) that have files of their own.

pub(super) mod earmarks;
mod memory;
mod open;
mod queries;
mod rebuild;
mod scheduler;
mod snapshots;
pub(super) mod usage;
