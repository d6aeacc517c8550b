//! iSCSI: serves volumes to the initiators of Linux, other systems and QEMU (RFC 7143).
//!
//! A connection has two phases. The *login* ([`negotiate`]) runs on the control plane's runtime
//! over any byte stream, as does an entire discovery session. It yields a [`NegotiatedSession`].
//! The *session* ([`serve`]) runs on the volume's shard. The shard also sends the final login
//! response, because an initiator may start only after its previous session has ended. A session
//! has one connection and ends with it (`ErrorRecoveryLevel` 0).
//!
//! ```text
//! listener ─ Stream ─ negotiate(&mut stream, &targets) ─ NegotiatedSession
//!                                   │ detach, send to the volume's shard, attach
//!                                   ▼
//!            serve(stream, negotiated, &context, pool) ─ SessionEnd
//! ```
//!
//! The protocol logic performs no I/O, so tests and fuzzers can drive it. [`LoginNegotiation`]
//! handles the login, [`IscsiSession`] the full feature phase, and [`scsi`](crate::scsi) the
//! commands. Section numbers in this module refer to RFC 7143.

mod chap;
mod commands;
mod control;
mod credentials;
mod data_out;
mod encoder;
mod login;
mod negotiate;
mod parameters;
mod parser;
pub mod pdu;
mod serve;
mod session;
mod sessions;
mod target_context;
mod targets;
mod tasks;
pub mod text;
mod text_exchange;
mod window;

pub use crate::clients::CloseReason;
pub use chap::CHALLENGE_BYTES;
pub use control::LOGOUT_WAIT;
pub use credentials::{BadCredentials, ChapSecret, Credentials};
pub use login::{LoginFailure, LoginIdentity, LoginRefusal};
pub use negotiate::{LoginEnd, LoginNegotiation, LoginProgress, NegotiatedSession, negotiate};
pub use parameters::{
    BURST_BYTES_MAX, BadValue, FIRST_BURST_BYTES_MAX, KeyResponse, Parameters, RECEIVE_BYTES_MAX,
};
pub use serve::serve;
pub use session::{IscsiSession, PING_EVERY, SessionEnd};
pub use sessions::Sessions;
pub use target_context::TargetContext;
pub use targets::{Portal, Target, Targets};
pub use window::COMMANDS_MAX;
