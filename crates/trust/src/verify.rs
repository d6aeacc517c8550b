//! Certificate validation. The TLS handshake proves only that the peer holds its certificate's key.
//! The peer's identity is checked right afterwards, before any data is sent or trusted. A refusal
//! can therefore explain its cause, which a TLS alert cannot.

use crate::{Fingerprint, SKEW_MAX_S, TrustError};
use rustls::{
    DigitallySignedStruct, DistinguishedName, Error, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::danger::{ClientCertVerified, ClientCertVerifier},
};
use std::{sync::LazyLock, time::Duration};
use webpki::{EndEntityCert, KeyUsage};

static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> =
    LazyLock::new(|| holdfast_io::net::tls::provider().signature_verification_algorithms);

/// The longest chain: a node's certificate, the retained authorities, and that of a rotation.
const CHAIN_MAX: usize = crate::trust_store::AUTHORITIES_MAX + 2;

/// The key of the first certificate.
///
/// # Errors
/// The chain is empty, or its first certificate cannot be parsed.
pub fn key_of(chain: &[CertificateDer<'_>]) -> Result<Fingerprint, TrustError> {
    Ok(Fingerprint::of(&first(chain)?.subject_public_key_info()))
}

fn first<'a>(chain: &'a [CertificateDer<'a>]) -> Result<EndEntityCert<'a>, TrustError> {
    let first =
        chain.first().ok_or_else(|| TrustError::new("the peer presented no certificate"))?;
    first.try_into().map_err(|error| TrustError(format!("the certificate cannot be read: {error}")))
}

/// Checks that `chain` is a currently valid node certificate from one of these authorities.
///
/// # Errors
/// The error names the check that failed.
pub fn check_issuer(
    chain: &[CertificateDer<'_>],
    authorities: &[Fingerprint],
    now_s: u64,
) -> Result<(), TrustError> {
    let own = first(chain)?;
    let others = &chain[1..chain.len().min(CHAIN_MAX)];
    // Taking anchors from the peer's chain is safe: anyone can put an authority's public key into a
    // certificate, but cannot sign with it.
    let is_trusted = |der: &&CertificateDer<'_>| {
        key_of(std::slice::from_ref(der)).is_ok_and(|key| authorities.contains(&key))
    };
    let anchors = others.iter().filter(is_trusted).flat_map(webpki::anchor_from_trusted_cert);
    let anchors: Vec<_> = anchors.collect();
    let (now, usage) =
        (UnixTime::since_unix_epoch(Duration::from_secs(now_s)), KeyUsage::server_auth());
    let clocks = |what: &str, bound: UnixTime| {
        let hours = (bound.as_secs().abs_diff(now_s).saturating_add(SKEW_MAX_S + 1800)) / 3600;
        format!(
            "the certificate {what}: the two clocks differ by about {hours} h; synchronise them"
        )
    };
    let verified = own.verify_for_usage(ALGORITHMS.all, &anchors, others, now, usage, None, None);
    verified.map(drop).map_err(|error| {
        TrustError(match error {
            _ if others.is_empty() => {
                "the certificate belongs to a node that is not in a secure cluster".to_owned()
            }
            _ if anchors.is_empty() => {
                "the certificate belongs to another cluster, or was issued by an unknown authority"
                    .to_owned()
            }
            webpki::Error::CertExpired { not_after, .. } => clocks("has expired", not_after),
            webpki::Error::CertNotValidYet { not_before, .. } => {
                clocks("is not valid yet", not_before)
            }
            error => {
                format!("the certificate is not a valid node certificate of this cluster: {error}")
            }
        })
    })
}

/// A TLS verifier that checks only that the peer holds its certificate's private key. **The caller
/// must validate the certificate after the handshake.** Client certificates are optional.
#[derive(Clone, Copy, Debug)]
pub struct KeyPossessionVerifier;

/// Implements the signature checks that rustls's client and server verifier traits share.
macro_rules! signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls12_signature(message, certificate, signature, &ALGORITHMS)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls13_signature(message, certificate, signature, &ALGORITHMS)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            ALGORITHMS.supported_schemes()
        }
    };
}

impl ServerCertVerifier for KeyPossessionVerifier {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    signatures!();
}

impl ClientCertVerifier for KeyPossessionVerifier {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    signatures!();
}
