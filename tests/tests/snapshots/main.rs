//! Snapshots, clones and images on clusters of real processes. The tests that need block devices
//! are in `tests/tests/device/snapshots.rs`.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod commands;
mod contents;
mod healing;
mod images;
mod rig;
mod space;
