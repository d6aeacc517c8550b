//! Tests of disks and streams against the real kernel.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "tests")]

#[macro_use]
mod common;

mod allocations;
mod backends;
mod device;
mod extents;
mod fallback;
mod faults;
mod killed;
mod parts;
mod signatures;
mod space;
mod tls;
