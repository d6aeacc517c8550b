//! Streams with TLS: against each other, against rustls's own records, and against bad ones.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "tests")]

mod ends;
mod flow;
mod peers;
mod records;
