//! TCP and Unix domain stream sockets, on tokio.
//!
//! A [`Stream`] belongs to the runtime that made it; [`Stream::detach`] and
//! [`DetachedStream::attach`] carry it to another: a connection is accepted and
//! negotiated on the control plane and then served on its volume's shard.

mod address;
mod listener;
mod outbox;
mod segments;
mod shutdown;
mod silence;
mod stream;
pub mod tls;
mod writable;

pub use address::{Address, BadAddress};
pub use holdfast_dial::names;
pub use listener::Listener;
pub use outbox::{Outbox, WriteSlices};
pub use segments::Segments;
pub use shutdown::ShutdownHandle;
pub use stream::{DetachedStream, Hangup, Stream};
