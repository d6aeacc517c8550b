//! Why a request to Vault failed.

use holdfast_http::DialError;
use std::{io, time::Duration};

/// Every message gives the cause and the remedy, and contains no secret.
#[derive(Debug, thiserror::Error)]
pub(crate) enum VaultError {
    #[error("there is no token; give the node one by VAULT_TOKEN_FILE or VAULT_TOKEN")]
    NoToken,
    #[error("VAULT_TOKEN_FILE: {0}; name a file that the node's user may read")]
    TokenFile(io::Error),
    #[error("the token and VAULT_NAMESPACE must be one line of text each")]
    Header,
    #[error("{0}; {remedy}", remedy = .0.remedy("Vault", "the file VAULT_CACERT"))]
    Connect(DialError),
    #[error("no answer within {0:?}; check that Vault is running and reachable from this node")]
    TimedOut(Duration),
    #[error("TLS: {0}; VAULT_CACERT must name the PEM file of the server's authority")]
    Authorities(String),
    #[error("{0}; check that the URL points to Vault")]
    Http(String),
    #[error("Vault answers {status}{words}; {remedy}")]
    Refused { status: u16, words: String, remedy: String },
    #[error("the ciphertext is too long or not Vault's; use a key of type aes256-gcm96")]
    Ciphertext,
}

impl From<holdfast_http::Error> for VaultError {
    fn from(error: holdfast_http::Error) -> Self {
        match error {
            holdfast_http::Error::Dial(error) => Self::Connect(error),
            other => Self::Http(other.to_string()),
        }
    }
}
