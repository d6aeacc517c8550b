//! iSCSI: serves volumes to the initiators of Linux, other systems and QEMU (RFC 7143).
//!
//! A connection has two lives. The *login* ([`negotiate`]) runs on the control plane's runtime over any byte
//! stream, and so does all of a discovery session. It ends with [`NegotiatedSession`]. The *session* ([`serve`]) runs on
//! the shard of the volume, which also sends the login's last response: an initiator may begin when its older
//! session has ended. A session has one connection, and ends with it (ErrorRecoveryLevel 0).
//!
//! ```text
//! listener ─ Stream ─ negotiate(&mut stream, &targets) ─ Negotiated
//!                                   │ detach, send to the volume's shard, attach
//!                                   ▼
//!            serve(stream, negotiated, &door, pool) ─ End
//! ```
//!
//! What the bytes mean is decided without I/O, so that tests and fuzzers can drive it: the login in
//! [`LoginNegotiation`], all that follows in [`IscsiSession`]. What commands mean is [`scsi`](crate::scsi)'s business.
//! Sections named in this module are those of RFC 7143.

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
