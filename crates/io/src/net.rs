//! The net seam: stream sockets over TCP and Unix domain, on tokio.
//!
//! A [`Stream`] belongs to the runtime that made it; [`Stream::detach`] and
//! [`Detached::attach`] carry it to another: a connection is accepted and
//! negotiated on the control plane and then served on its volume's shard.

mod address;
mod cutter;
mod listener;
mod outbox;
mod silence;
mod stream;
pub mod tls;

pub use address::Address;
pub use cutter::Cutter;
pub use listener::Listener;
pub use outbox::{Outbox, Pieces};
pub use stream::{Detached, Hangup, Stream};
