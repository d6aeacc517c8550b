//! The dialling side of a restricted node, which has a key and no trust store (ADR 0115).

use holdfast_io::net::{Stream, tls};
use holdfast_trust::{
    Fingerprint, KeyPossessionVerifier, RestrictedKey, SERVER_NAME, check_issuer, now_s,
};
use rustls::pki_types::ServerName;
use std::{io, sync::Arc};

/// Connects to a node that `authority` has certified. The caller sets the deadline, and sends an
/// [`AdmissionRequest`](super::admission::AdmissionRequest) next.
///
/// # Errors
/// No such node answers at `address`.
pub async fn dial(
    address: &str,
    key: &RestrictedKey,
    authority: Fingerprint,
) -> io::Result<Stream> {
    authenticate(Stream::dial(address).await?, key, authority).await
}

/// Like [`dial`], on a connection that exists.
///
/// # Errors
/// No such node answers on `stream`.
pub async fn authenticate(
    mut stream: Stream,
    key: &RestrictedKey,
    authority: Fingerprint,
) -> io::Result<Stream> {
    let own = Arc::new(key.present(now_s()).map_err(io::Error::other)?);
    let name = ServerName::try_from(SERVER_NAME).map_err(io::Error::other)?;
    let config = tls::client_config(Arc::new(KeyPossessionVerifier), Some(own));
    stream.connect_tls(config, name).await?;
    check_issuer(stream.peer_certificates(), &[authority], now_s()).map_err(io::Error::other)?;
    Ok(stream)
}
