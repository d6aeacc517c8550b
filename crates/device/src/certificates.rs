//! STARTTLS to a node of a secure cluster, with the files that `holdfast client create` wrote.

use holdfast_frontend::nbd::ClientHandshake;
use holdfast_io::{
    net::{Stream, tls},
    text,
};
use rustls::{
    ClientConfig, RootCertStore,
    client::WebPkiServerVerifier,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject},
    sign::CertifiedKey,
};
use std::{
    error::Error,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// The server name that every node's certificate contains.
const NODE_NAME: &str = "holdfast";
const AUTHORITY_FILE: &str = "ca-cert.pem";
const CERTIFICATE_FILE: &str = "client-cert.pem";
const KEY_FILE: &str = "client-key.pem";

/// The reason why a connection could not be upgraded to TLS.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TlsError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the server does not offer TLS; omit the certificates if the cluster is not secure")]
    NotOffered,
    #[error("cannot establish TLS with the certificates in {dir}: {source}")]
    Handshake { dir: PathBuf, source: io::Error },
    #[error("cannot use {path}: {source}; `holdfast client create` writes it")]
    File { path: PathBuf, source: Box<dyn Error + Send + Sync> },
}

/// Negotiates TLS on a new connection, up to [`ClientHandshake::within_tls`]. The files are read on
/// each call, so they can be replaced while the device is in use.
pub(crate) async fn start_tls(stream: &mut Stream, dir: &Path) -> Result<(), TlsError> {
    let config = config(dir)?;
    let mut reply = [0; ClientHandshake::BEFORE_TLS_BYTES];
    stream.write_all(&ClientHandshake::ask_for_tls()).await?;
    stream.read_exact(&mut reply).await?;
    if !ClientHandshake::grants_tls(&reply) {
        return Err(TlsError::NotOffered);
    }
    let name = ServerName::try_from(NODE_NAME).map_err(io::Error::other)?;
    let connected = stream.connect_tls(config, name).await;
    connected.map_err(|source| TlsError::Handshake { dir: dir.to_owned(), source })
}

fn config(dir: &Path) -> Result<Arc<ClientConfig>, TlsError> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(read::<CertificateDer<'_>>(dir, AUTHORITY_FILE)?);
    let verifier = WebPkiServerVerifier::builder_with_provider(roots.into(), tls::provider())
        .build()
        .map_err(|error| unusable(dir, AUTHORITY_FILE, error))?;
    let key = read::<PrivateKeyDer<'_>>(dir, KEY_FILE)?.swap_remove(0);
    let own = CertifiedKey::from_der(read(dir, CERTIFICATE_FILE)?, key, &tls::provider())
        .map_err(|error| unusable(dir, KEY_FILE, error))?;
    Ok(tls::client_config(verifier, Some(own.into())))
}

/// Reads all PEM objects of type `T` from a file, and fails if there are none.
fn read<T: PemObject>(dir: &Path, file: &str) -> Result<Vec<T>, TlsError> {
    let text = text::read(&dir.join(file), text::SMALL_BYTES_MAX);
    let text = text.map_err(|error| unusable(dir, file, error))?;
    match T::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<T>, _>>() {
        Ok(all) if !all.is_empty() => Ok(all),
        // The parser's error is omitted because it quotes the file, which may hold a key.
        _ => Err(unusable(
            dir,
            file,
            "the file does not contain the expected PEM certificate or key",
        )),
    }
}

fn unusable(dir: &Path, file: &str, why: impl Into<Box<dyn Error + Send + Sync>>) -> TlsError {
    TlsError::File { path: dir.join(file), source: why.into() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::source::{ConnectFailure, Source};
    use holdfast_frontend::{
        Export, Exports,
        nbd::{HandshakeLimits, Mode, StartTls, negotiate_tls},
    };
    use holdfast_io::net::Listener;
    use rustls::server::WebPkiClientVerifier;
    use std::fs;
    use tempfile::{TempDir, tempdir};

    /// Answers "inside" to a client that has completed TLS and requests a volume.
    struct Inside;

    impl Exports for Inside {
        fn list(&self) -> Vec<Export> {
            Vec::new()
        }

        fn not_found_reason(&self, name: &str) -> String {
            format!("inside, for {name}")
        }
    }

    /// Creates one self-signed certificate that serves the authority, the node and the client.
    fn cluster() -> TempDir {
        let made = rcgen::generate_simple_self_signed([NODE_NAME.to_owned()]).unwrap();
        let dir = tempdir().unwrap();
        fs::write(dir.path().join(AUTHORITY_FILE), made.cert.pem()).unwrap();
        fs::write(dir.path().join(CERTIFICATE_FILE), made.cert.pem()).unwrap();
        fs::write(dir.path().join(KEY_FILE), made.signing_key.serialize_pem()).unwrap();
        dir
    }

    fn offer(dir: &TempDir) -> StartTls<'static> {
        let chain: Vec<CertificateDer<'_>> = read(dir.path(), CERTIFICATE_FILE).unwrap();
        let key = read(dir.path(), KEY_FILE).unwrap().remove(0);
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(chain.clone());
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), tls::provider());
        let own = CertifiedKey::from_der(chain, key, &tls::provider()).unwrap();
        let config = tls::nbd_server_config(verifier.build().unwrap(), own.into());
        StartTls { config, required: true, upgraded: &|_| {} }
    }

    #[tokio::test]
    async fn tls_connects_only_to_the_own_cluster_and_explains_failures() {
        let (ours, other, empty) = (cluster(), cluster(), tempdir().unwrap());
        for (device, node, told) in [
            (Some(&ours), Some(&ours), "inside, for db@7"),
            (Some(&ours), Some(&other), "invalid peer certificate"),
            (Some(&ours), None, "the server does not offer TLS"),
            (None, Some(&ours), "TLS is required"),
            (Some(&empty), Some(&ours), "ca-cert.pem: No such file"),
        ] {
            let listener = Listener::bind(&"127.0.0.1:0".parse().unwrap()).await.unwrap();
            let address = listener.local_addr().to_string();
            let certificates = device.map(|dir| dir.path().to_owned());
            let source = Source { address, volume: "db".to_owned(), attachment: 7, certificates };
            let serve = async {
                let mut stream = listener.accept().await.unwrap().0;
                negotiate_tls(&mut stream, &Inside, &HandshakeLimits::default(), node.map(offer))
                    .await
            };
            let why = tokio::join!(source.connect(Mode::Extended), serve).0.unwrap_err();
            assert!(
                matches!(&why, ConnectFailure::Unavailable(why) if why.contains(told)),
                "{why:?}"
            );
        }
    }
}
