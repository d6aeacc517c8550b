//! Connections between nodes.
//!
//! Each connection is admitted by the [`gate`] and opens with a [`greeting`]. It then carries
//! either requests and replies, one frame at a time ([`greeting::send`], [`greeting::receive`]), or
//! a [`Link`], a bidirectional stream of frames that a shard drives.

pub mod gate;
pub mod greeting;
pub mod handshakes;
mod link;

pub use link::{Link, PendingLinks, SEND_STALL_MS};
