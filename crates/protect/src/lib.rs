//! Snapshots, schedules, backups and standbys. Each feature has its controllers, and its operations in a
//! module named `api`.

#![allow(
    missing_docs,
    reason = "only the daemon uses this crate, and a comment must add to the name"
)]

pub mod backups;
mod refusals;
pub mod schedules;
pub mod snapshots;
#[cfg(test)]
mod tests;
