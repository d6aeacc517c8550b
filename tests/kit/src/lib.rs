//! Test support that several crates share. Its functions fail the calling test by panicking.
//!
//! The kit depends only on the lowest crates. Otherwise, a change to a higher crate would rebuild
//! the tests of every crate below it.

#![allow(clippy::unwrap_used, clippy::expect_used)]

pub mod device;
pub mod disk;
pub mod layers;
pub mod nbd;
mod patterns;
pub mod records;
mod wait;

pub use wait::Wait;
