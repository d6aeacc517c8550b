//! The certificate with which a client authenticates.

use crate::{certificates, verifier::PROVIDER};
use rustls::{
    AlertDescription as Alert, Error, InconsistentKeys,
    client::ResolvesClientCert,
    pki_types::{PrivateKeyDer, pem::PemObject as _},
    sign::{CertifiedKey, SingleCertAndKey},
};
use std::{io, sync::Arc};

/// A client's certificate and private key.
#[derive(Clone, Debug)]
pub struct Identity(pub Arc<dyn ResolvesClientCert>);

impl Identity {
    /// Takes a chain of certificates and its key. The server judges the certificate, so it may be
    /// one that webpki cannot parse, such as one of X.509 version 1.
    ///
    /// # Errors
    /// Either text is not PEM, or the key is unsupported or belongs to another certificate.
    pub fn from_pem(chain: &[u8], key: &[u8]) -> io::Result<Self> {
        let key = PrivateKeyDer::from_pem_slice(key);
        let key = key.map_err(|_| io::Error::other("the key is not an unencrypted PEM key"))?;
        let key = PROVIDER.key_provider.load_private_key(key).map_err(io::Error::other)?;
        let certified = CertifiedKey::new(certificates(chain)?, key);
        if certified.keys_match() == Err(Error::InconsistentKeys(InconsistentKeys::KeyMismatch)) {
            return Err(io::Error::other("the key belongs to another certificate"));
        }
        Ok(Self(Arc::new(SingleCertAndKey::from(certified))))
    }
}

/// Whether the error is the server's alert about a missing or unwanted client certificate.
pub(crate) fn is_refused(error: &io::Error) -> bool {
    matches!(
        error.get_ref().and_then(|it| it.downcast_ref()),
        Some(Error::AlertReceived(
            Alert::CertificateRequired
                | Alert::BadCertificate
                | Alert::CertificateExpired
                | Alert::CertificateUnknown
                | Alert::UnknownCA
        ))
    )
}
