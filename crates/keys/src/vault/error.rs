//! Why a request to Vault failed.

use super::http::RESPONSE_TIMEOUT;
use std::{error::Error, io, iter, time::Duration};

/// Every message gives the cause and the remedy, and contains no secret.
#[derive(Debug, thiserror::Error)]
pub(crate) enum VaultError {
    #[error("there is no token; give the node one by VAULT_TOKEN_FILE or VAULT_TOKEN")]
    NoToken,
    #[error("VAULT_TOKEN_FILE: {0}; name a file that the node's user may read")]
    TokenFile(io::Error),
    #[error("the token and VAULT_NAMESPACE must be one line of text each")]
    Header,
    #[error("{0}; check that Vault is running and reachable from this node")]
    Connect(String),
    #[error("no answer within {0:?}; check that Vault is running and reachable from this node")]
    TimedOut(Duration),
    #[error("TLS: {0}; VAULT_CACERT must name the PEM file of the server's authority")]
    Tls(String),
    #[error("{0}; check that the URL points to Vault")]
    Http(String),
    #[error("Vault answers {status}{words}; {remedy}")]
    Refused { status: u16, words: String, remedy: String },
    #[error("the ciphertext is too long or not Vault's; use a key of type aes256-gcm96")]
    Ciphertext,
}

pub(super) fn root_cause(error: &reqwest::Error) -> &(dyn Error + 'static) {
    let error: &(dyn Error + 'static) = error;
    iter::successors(Some(error), |&error| error.source()).last().unwrap_or(error)
}

impl From<reqwest::Error> for VaultError {
    fn from(error: reqwest::Error) -> Self {
        let cause = root_cause(&error);
        // hyper-rustls wraps the I/O error of a failed handshake in a second one.
        let inner = cause.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
        let is_tls = inner.is_some_and(|inner| inner.is::<io::Error>());
        if error.is_builder() {
            Self::Header
        } else if error.is_timeout() {
            Self::TimedOut(RESPONSE_TIMEOUT)
        } else if !error.is_connect() {
            Self::Http(cause.to_string())
        } else if is_tls {
            Self::Tls(cause.to_string())
        } else {
            Self::Connect(cause.to_string())
        }
    }
}
