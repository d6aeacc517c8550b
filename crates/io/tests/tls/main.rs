//! Streams with TLS: against each other, against a plain rustls peer, and with damaged records.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "tests")]

mod ends;
mod flow;
mod peers;
mod records;
