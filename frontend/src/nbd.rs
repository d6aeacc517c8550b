//! The NBD server, which serves volumes to the Linux kernel, QEMU, libnbd and fio.
//!
//! A connection goes through these steps:
//!
//! 1. The *handshake* ([`negotiate`]) runs on the control plane's runtime, over any byte stream.
//!    Its result, [`Negotiated`], names the export and the message format.
//! 2. The socket moves to the volume's shard with
//!    [`Stream::detach`](holdfast_io::net::Stream::detach) and
//!    [`DetachedStream::attach`](holdfast_io::net::DetachedStream::attach).
//! 3. The *transmission* phase ([`serve`]) runs on that shard, beside the engine, until the client
//!    disconnects.
//!
//! The protocol logic does no I/O, so tests, fuzzers and the simulator can drive it.
//! [`Negotiation`] is the server's side of the handshake, [`ClientHandshake`] is the client's side, and
//! [`Transmission`] is the transmission phase. They build on [`handshake`], [`request`] and
//! [`reply`]. [`proto`] has the protocol constants, with their sections of the specification.
//!
//! The specification is `doc/proto.md` of the NetworkBlockDevice project. Extended headers are
//! described on its branch `extension-ext-header`.

mod client_handshake;
mod constraints;
mod failure;
pub mod handshake;
mod inflight;
mod negotiate;
mod option;
mod option_replies;
pub mod proto;
pub mod reply;
pub mod request;
mod serve;
mod starttls;
mod transmission;

pub use crate::clients::{
    CONNECTION_BYTES, CloseReason, Connections, MemoryPool, NodeMemory, OWN_BYTES, ReadBuffers,
    SILENCE_MAX, STALLED_MAX,
};
pub use client_handshake::{AgreedExport, ClientHandshake, ExportRefusal, ServerViolation};
pub use constraints::Constraints;
pub use handshake::{Contexts, ExportQuery, HandshakeEnd, Mode};
pub use inflight::{IN_FLIGHT_BYTES_MAX, IN_FLIGHT_REQUESTS_MAX};
pub use negotiate::{
    HandshakeLimits, HandshakeProgress, Negotiated, Negotiation, StartTls, negotiate, negotiate_tls,
};
pub use option::named;
pub use proto::PAYLOAD_BYTES_MAX;
pub use serve::{serve, serve_until};
pub use starttls::Tls;
pub use transmission::{ConnectionEnd, Transmission};
