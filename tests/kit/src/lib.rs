//! Test support that several crates share. Its functions fail the calling test by panicking.

#![allow(clippy::unwrap_used, clippy::expect_used)]

pub mod disk;
pub mod nbd;
mod wait;

pub use wait::Wait;
