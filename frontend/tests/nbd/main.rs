//! Integration tests of the NBD frontend over Unix and TCP sockets, with an in-memory device. They
//! use raw requests as well as real clients.
#![allow(clippy::unwrap_used, clippy::expect_used, unreachable_pub, missing_docs)]

mod another;
mod clients;
mod commands;
mod device;
mod ends;
mod flow;
mod late;
mod server;
mod starttls;
mod suspend;
mod tls;

use holdfast_testkit::nbd as client;
