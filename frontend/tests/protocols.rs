//! Integration tests of every frontend, in front of an in-memory device.
#![allow(clippy::unwrap_used, clippy::expect_used, unreachable_pub, missing_docs)]
// Cargo would build a file beside this one as a test program of its own.
#![allow(clippy::mod_module_files)]

mod iscsi;
mod nbd;
mod nvme;
mod scsi;
mod server;
