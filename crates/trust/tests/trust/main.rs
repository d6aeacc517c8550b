//! Tests with real keys and certificates, but without sockets.
#![allow(clippy::unwrap_used)]

mod grants;
mod possession;
mod renewal;
mod restricted;

const NOW: u64 = 1_800_000_000;
