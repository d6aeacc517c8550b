//! Snapshots, schedules, backups and standbys. Each feature has its controllers, and its operations in a
//! module named `api`.

#![allow(missing_docs)]

pub mod backups;
pub mod schedules;
pub mod snapshots;
