//! Decides whether a server's certificate is trusted.

use holdfast_dial::CertificateFault;
use rustls::{
    CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    crypto::{self, CryptoProvider},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::ParsedCertificate,
};
use std::{
    io,
    sync::{Arc, LazyLock},
};

pub(crate) static PROVIDER: LazyLock<Arc<CryptoProvider>> =
    LazyLock::new(|| Arc::new(crypto::aws_lc_rs::default_provider()));

#[derive(Debug)]
pub(crate) enum Verifier {
    Any,
    Trusting { roots: RootCertStore, listed: Vec<CertificateDer<'static>> },
}

impl Verifier {
    pub(crate) fn trusting(listed: Vec<CertificateDer<'static>>) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(listed.iter().cloned());
        Self::Trusting { roots, listed }
    }
}

/// Describes the fault of the server's certificate, if that is why a handshake failed.
pub(crate) fn fault_in(error: &io::Error) -> Option<(CertificateFault, String)> {
    fault_of(error.get_ref()?.downcast_ref()?)
}

fn fault_of(error: &Error) -> Option<(CertificateFault, String)> {
    use CertificateError as Cause;
    let Error::InvalidCertificate(cause) = error else { return None };
    let is_of_authority = |other: &rustls::OtherError| {
        matches!(other.0.downcast_ref(), Some(webpki::Error::CaUsedAsEndEntity))
    };
    Some(match cause {
        Cause::UnknownIssuer | Cause::BadSignature => {
            (CertificateFault::Untrusted, "no trusted authority has signed it".to_owned())
        }
        Cause::UnsupportedSignatureAlgorithmContext { .. }
        | Cause::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            let text = "its signature has an unsupported algorithm, such as SHA-1";
            (CertificateFault::Untrusted, text.to_owned())
        }
        Cause::Other(other) if is_of_authority(other) => {
            (CertificateFault::OfAuthority, "it is the certificate of an authority".to_owned())
        }
        Cause::NotValidForName | Cause::NotValidForNameContext { .. } => {
            (CertificateFault::WrongName, cause.to_string())
        }
        Cause::Expired | Cause::ExpiredContext { .. } => {
            (CertificateFault::WrongTime, "it has expired".to_owned())
        }
        Cause::NotValidYet | Cause::NotValidYetContext { .. } => {
            (CertificateFault::WrongTime, "it is not valid yet".to_owned())
        }
        _ => (CertificateFault::Unsupported, cause.to_string()),
    })
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Self::Trusting { roots, listed } = self else {
            return Ok(ServerCertVerified::assertion());
        };
        let parsed = ParsedCertificate::try_from(end_entity)?;
        let algorithms = PROVIDER.signature_verification_algorithms.all;
        let chained = verify_server_cert_signed_by_trust_anchor(
            &parsed,
            roots,
            intermediates,
            now,
            algorithms,
        );
        // A listed certificate needs no issuer. webpki checks the dates before it finds either fault.
        let needs_no_issuer = |error: &Error| {
            use CertificateFault::{OfAuthority, Untrusted};
            matches!(fault_of(error), Some((Untrusted | OfAuthority, _)))
                && listed.iter().any(|it| it == end_entity)
        };
        chained.or_else(|error| if needs_no_issuer(&error) { Ok(()) } else { Err(error) })?;
        verify_server_name(&parsed, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &PROVIDER.signature_verification_algorithms;
        match self {
            Self::Any => Ok(HandshakeSignatureValid::assertion()),
            _ => crypto::verify_tls12_signature(message, certificate, signature, algorithms),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &PROVIDER.signature_verification_algorithms;
        match self {
            Self::Any => Ok(HandshakeSignatureValid::assertion()),
            _ => crypto::verify_tls13_signature(message, certificate, signature, algorithms),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        PROVIDER.signature_verification_algorithms.supported_schemes()
    }
}
