//! Integration tests of the iSCSI frontend, with an in-memory device and a scripted initiator.
#![allow(clippy::unwrap_used, clippy::expect_used, unreachable_pub, missing_docs)]

mod commands;
#[path = "../nbd/device.rs"]
#[allow(dead_code)]
mod device;
mod initiator;
mod logins;
mod server;
