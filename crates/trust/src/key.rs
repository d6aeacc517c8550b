//! Private keys, and the fingerprints that identify keys and secrets.

use crate::TrustError;
use aws_lc_rs::digest::{SHA256, digest};
use rcgen::{KeyPair, PublicKeyData as _};
use rustls::{
    crypto::aws_lc_rs::sign::any_ecdsa_type,
    pki_types::{CertificateDer, PrivateKeyDer},
    sign::CertifiedKey,
};
use serde::{Deserialize, Serialize};
use std::fmt;
use subtle::ConstantTimeEq as _;
use zeroize::{Zeroize as _, Zeroizing};

/// SHA-256 of a public key (its `SubjectPublicKeyInfo`), or of a token's secret. Compared in constant time.
#[derive(Clone, Copy, Eq, Serialize, Deserialize)]
pub struct Fingerprint(pub [u8; 32]);

impl Fingerprint {
    pub(crate) fn of(bytes: &[u8]) -> Self {
        let mut hash = [0; 32];
        hash.copy_from_slice(digest(&SHA256, bytes).as_ref());
        Self(hash)
    }

    /// Returns the proof of a token that is valid for only one restricted node. A machine may choose
    /// its token's hash, and must not be able to shadow another grant with it.
    #[must_use]
    pub fn bound_to(self, node: &str) -> Self {
        Self::of(&[&b"restricted node\0"[..], &self.0, node.as_bytes()].concat())
    }

    /// Returns all 64 hexadecimal digits.
    #[must_use]
    pub fn to_hex(self) -> String {
        hex::encode(self.0)
    }

    /// Parses the result of [`Self::to_hex`].
    #[must_use]
    pub fn from_hex(text: &str) -> Option<Self> {
        hex::decode(text).ok()?.try_into().ok().map(Self)
    }
}

impl PartialEq for Fingerprint {
    fn eq(&self, other: &Self) -> bool {
        self.0.ct_eq(&other.0).into()
    }
}

/// Prints the first eight bytes in hex, which suffices for telling keys apart in messages.
impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(&self.0[..8]))
    }
}

impl fmt::Debug for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// An ECDSA P-256 key, which all NBD and HTTP clients support. It is stored as PKCS #8.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Vec<u8>", into = "Vec<u8>")]
pub struct PrivateKey {
    public: Fingerprint,
    pkcs8: Vec<u8>,
}

impl PrivateKey {
    /// Generates a random key.
    ///
    /// # Errors
    /// The system's random number generator failed.
    pub fn generate() -> Result<Self, TrustError> {
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?.serialize_der().try_into()
    }

    /// Returns the fingerprint of the public key.
    #[must_use]
    pub fn fingerprint(&self) -> Fingerprint {
        self.public
    }

    pub(crate) fn with_chain(
        &self,
        chain: Vec<CertificateDer<'static>>,
    ) -> Result<CertifiedKey, TrustError> {
        let der = Zeroizing::new(PrivateKeyDer::Pkcs8(self.pkcs8.clone().into()));
        let signer = any_ecdsa_type(&der).map_err(|error| TrustError(error.to_string()))?;
        Ok(CertifiedKey::new(chain, signer))
    }

    pub(crate) fn pair(&self) -> Result<KeyPair, TrustError> {
        Ok(KeyPair::try_from(self.pkcs8.as_slice())?)
    }
}

impl TryFrom<Vec<u8>> for PrivateKey {
    type Error = TrustError;

    fn try_from(pkcs8: Vec<u8>) -> Result<Self, TrustError> {
        let public = KeyPair::try_from(pkcs8.as_slice())?.subject_public_key_info();
        Ok(Self { public: Fingerprint::of(&public), pkcs8 })
    }
}

impl From<PrivateKey> for Vec<u8> {
    fn from(mut key: PrivateKey) -> Self {
        std::mem::take(&mut key.pkcs8)
    }
}

impl fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the private key of {}", self.public)
    }
}

impl Drop for PrivateKey {
    fn drop(&mut self) {
        self.pkcs8.zeroize();
    }
}
