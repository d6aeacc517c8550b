//! Connections between nodes.
//!
//! Each one passes the [`gate`] and opens with a [`greeting`]. What follows is either question and answer, frame by frame
//! ([`greeting::send`], [`greeting::receive`]), or a [`Link`]: a stream of frames both ways, driven
//! by a shard's thread.

pub mod gate;
pub mod greeting;
pub mod handshakes;
mod link;

pub use link::{Link, Outgoing, SEND_STALL_MS};
