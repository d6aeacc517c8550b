//! NBD: serves volumes to the clients of Linux, QEMU, libnbd and fio.
//!
//! A connection has two lives. The *handshake* ([`negotiate`]) runs on the
//! control plane's runtime over any byte stream and ends with [`Negotiated`]:
//! which export, which message format. The *transmission* ([`serve`]) runs on the
//! shard of that volume, beside its engine, until the client leaves. Between the
//! two the socket changes threads: [`Stream::detach`](holdfast_io::net::Stream::detach),
//! then [`Detached::attach`](holdfast_io::net::Detached::attach).
//!
//! ```text
//! listener ─ Stream ─ negotiate(&mut stream, &exports, &limits) ─ Negotiated
//!                                   │ detach, send to the volume's shard, attach
//!                                   ▼
//!            serve(stream, negotiated, device, &connections, pool) ─ End
//! ```
//!
//! What the bytes mean is decided without I/O, so that tests, fuzzers and the
//! simulator can drive it: the handshake in [`Negotiation`] (a client's half of it in [`Greeting`]), all that follows in
//! [`Transmission`]; their parts are [`handshake`], [`request`], [`reply`]. Numbers and their sections
//! of the specification are in [`proto`]. The specification is `doc/proto.md` of
//! the NetworkBlockDevice project; extended headers are described on its branch
//! `extension-ext-header`.

mod answers;
mod constraints;
mod failure;
mod greeting;
pub mod handshake;
mod inflight;
mod negotiate;
mod option;
pub mod proto;
pub mod reply;
pub mod request;
mod serve;
mod starttls;
mod transmission;

pub use crate::clients::{
    CONNECTION_BYTES, Closed, Connections, Memory, OWN_BYTES, Room, SILENCE_MAX, STALLED_MAX,
};
pub use constraints::Constraints;
pub use greeting::{Agreed, Greeting, Refusal};
pub use handshake::{Contexts, HandshakeEnd, Mode, Question};
pub use inflight::{IN_FLIGHT_BYTES_MAX, IN_FLIGHT_REQUESTS_MAX};
pub use negotiate::{
    Limits, Negotiated, Negotiation, Progress, StartTls, negotiate, negotiate_tls,
};
pub use proto::PAYLOAD_BYTES_MAX;
pub use serve::serve;
pub use starttls::Tls;
pub use transmission::{End, Transmission};
