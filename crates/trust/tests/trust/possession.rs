//! Certificates are public, so all authentication rests on the proof of key possession.

use crate::NOW;
use holdfast_io::net::tls;
use holdfast_trust::{KeyPossessionVerifier, KeyStore, SERVER_NAME};
use rustls::{
    CertificateError, ClientConnection, Connection, Error, ServerConnection, sign::CertifiedKey,
};
use std::sync::Arc;

fn negotiate(client: CertifiedKey, server: CertifiedKey) -> Result<(), Error> {
    let client = tls::client_config(Arc::new(KeyPossessionVerifier), Some(client.into()));
    let server = tls::server_config(Arc::new(KeyPossessionVerifier), server.into());
    let mut says =
        Connection::from(ClientConnection::new(client, SERVER_NAME.try_into().unwrap())?);
    let mut hears = Connection::from(ServerConnection::new(server)?);
    while says.is_handshaking() || hears.is_handshaking() {
        let mut bytes = Vec::new();
        says.write_tls(&mut bytes).unwrap();
        assert_eq!(hears.read_tls(&mut &bytes[..]).unwrap(), bytes.len());
        hears.process_new_packets()?;
        std::mem::swap(&mut says, &mut hears);
    }
    Ok(())
}

#[test]
fn a_certificate_without_its_key_passes_on_neither_side() {
    let own = || KeyStore::generate().unwrap().certify(&[], NOW).unwrap();
    let borrowed = || CertifiedKey::new(own().cert, own().key);
    assert_eq!(negotiate(own(), own()), Ok(()));
    assert_eq!(negotiate(borrowed(), own()), Err(CertificateError::BadSignature.into()));
    assert_eq!(negotiate(own(), borrowed()), Err(CertificateError::BadSignature.into()));
}
