//! Whole nodes in this process, over real sockets and disks.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "tests")]

mod common;
mod layers;
mod messages;
mod scale;
mod single;
mod three;
