//! Who belongs to a cluster, and how that is shown (ADR 0033).
//!
//! The catalogue holds what may be known: the [`Roll`] of nodes' keys, and the [`Grants`] of [`Token`]s and clients'
//! certificates. Each node holds what may not, in its [`Wallet`]. Nothing here has a socket or a file, and the time is
//! an argument, in seconds since 1970.

mod certificate;
mod clocks;
mod grants;
mod key;
mod roll;
mod token;
mod tries;
mod verify;
mod wallet;

pub use certificate::{Authority, ClientFiles, SERVER_NAME, SKEW_MAX_S};
pub use clocks::Clocks;
pub use grants::{Grant, Grants, Right};
pub use key::{Fingerprint, PrivateKey};
pub use roll::{Roll, RollChange, Step};
pub use token::{Token, redact};
pub use tries::{FAILURES_MAX, FAILURES_SPAN_S, Tries};
pub use verify::{Possession, check_issuer, key_of};
pub use wallet::Wallet;

/// Why somebody is not let in, or something is not done: cause and remedy, and no secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Refusal(pub String);

impl Refusal {
    fn new(cause: impl Into<String>) -> Self {
        Self(cause.into())
    }
}

impl From<Refusal> for String {
    fn from(refusal: Refusal) -> Self {
        refusal.0
    }
}

impl From<rcgen::Error> for Refusal {
    fn from(error: rcgen::Error) -> Self {
        Self(format!("cannot make a key or certificate: {error}"))
    }
}

/// What certificates and tokens go by.
#[must_use]
pub fn now_s() -> u64 {
    std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}
