//! Cluster membership and authentication (ADR 0033).
//!
//! The catalogue holds the public data: the [`TrustStore`] of node keys, and the [`Grants`] of
//! [`Token`]s and client certificates. Each node keeps its secrets in its [`KeyStore`]. This crate
//! uses no sockets or files, and takes the time as an argument, in seconds since 1970.

mod certificate;
mod clocks;
mod grants;
mod key;
mod key_store;
mod rate_limit;
mod restricted;
mod token;
mod trust_store;
mod verify;

pub use certificate::{Authority, ClientFiles, SERVER_NAME, SKEW_MAX_S};
pub use clocks::Clocks;
pub use grants::{Grant, Grants, Right};
pub use key::{Fingerprint, PrivateKey};
pub use key_store::KeyStore;
pub use rate_limit::{FAILURES_MAX, FAILURES_SPAN_S, TokenRateLimiter};
pub use restricted::{RestrictedCertificate, RestrictedKey, RestrictedKeys, SigningRequest};
pub use token::{Token, redact};
pub use trust_store::{RotationStep, TrustStore, TrustStoreChange};
pub use verify::{KeyPossessionVerifier, check_issuer, key_of};

/// A refusal or failure. The message gives the cause and the remedy, and never contains a secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct TrustError(pub String);

impl TrustError {
    fn new(cause: impl Into<String>) -> Self {
        Self(cause.into())
    }
}

impl From<TrustError> for String {
    fn from(refusal: TrustError) -> Self {
        refusal.0
    }
}

impl From<rcgen::Error> for TrustError {
    fn from(error: rcgen::Error) -> Self {
        Self(format!("cannot make a key or certificate: {error}"))
    }
}

/// Returns the wall-clock time in seconds since 1970, for validating certificates and tokens.
#[must_use]
pub fn now_s() -> u64 {
    std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}
