//! TLS 1.3 (RFC 8446) inside a [`Stream`](super::Stream).
//!
//! rustls carries out the handshake and derives every key. The records behind the handshake are
//! sealed and opened here, with ring, as a kernel with TLS would: many for one system call, and
//! without an allocation (ADR 0035).

mod handshake;
mod incoming;
mod keys;
mod messages;
mod outgoing;
mod record;
mod session;
mod spool;

pub(super) use handshake::{accept, connect};
pub(super) use session::Session;

use rustls::{
    ClientConfig, ConfigBuilder, ConfigSide, ServerConfig, WantsVerifier, WantsVersions,
    client::{Resumption, danger::ServerCertVerifier},
    crypto::{
        CryptoProvider,
        ring::{self, cipher_suite},
    },
    server::{NoServerSessionStorage, danger::ClientCertVerifier},
    sign::{CertifiedKey, SingleCertAndKey},
};
use std::{io, sync::Arc};

/// For [`Stream::connect_tls`](super::Stream::connect_tls): TLS 1.3 only. No session is resumed,
/// so `verifier` judges every connection. `own` is shown to a server that asks for a certificate.
#[must_use]
pub fn client_config(
    verifier: Arc<dyn ServerCertVerifier>,
    own: Option<Arc<CertifiedKey>>,
) -> Arc<ClientConfig> {
    let builder = only_tls13(ClientConfig::builder_with_provider(provider()))
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    let mut config = match own {
        Some(own) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own))),
        None => builder.with_no_client_auth(),
    };
    config.resumption = Resumption::disabled();
    config.enable_secret_extraction = true;
    Arc::new(config)
}

/// For [`Stream::accept_tls`](super::Stream::accept_tls), as [`client_config`].
#[must_use]
pub fn server_config(
    verifier: Arc<dyn ClientCertVerifier>,
    own: Arc<CertifiedKey>,
) -> Arc<ServerConfig> {
    let mut config = only_tls13(ServerConfig::builder_with_provider(provider()))
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(own)));
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config.ignore_client_order = true;
    config.enable_secret_extraction = true;
    Arc::new(config)
}

/// The algorithms, also for verifiers and keys. The cheapest cipher comes first: it is
/// as strong as the exchange of keys.
#[must_use]
pub fn provider() -> Arc<CryptoProvider> {
    let cipher_suites = vec![
        cipher_suite::TLS13_AES_128_GCM_SHA256,
        cipher_suite::TLS13_AES_256_GCM_SHA384,
        cipher_suite::TLS13_CHACHA20_POLY1305_SHA256,
    ];
    #[allow(deprecated, reason = "for its lack of post-quantum key exchange: ADR 0035")]
    let ring = ring::default_provider();
    Arc::new(CryptoProvider { cipher_suites, ..ring })
}

fn only_tls13<S: ConfigSide>(
    builder: ConfigBuilder<S, WantsVersions>,
) -> ConfigBuilder<S, WantsVerifier> {
    builder
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap_or_else(|error| unreachable!("the ciphers are those of TLS 1.3: {error}"))
}

fn invalid(error: rustls::Error) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
