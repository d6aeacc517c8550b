//! The keys and certificates of a restricted node, and the steps of their renewal (ADR 0115).

use crate::{Fingerprint, PrivateKey, TrustError, certificate};
use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use holdfast_types::NodeId;
use rcgen::{PublicKeyData, SignatureAlgorithm, SigningKey as _};
use rustls::{pki_types::CertificateDer, sign::CertifiedKey};
use serde::{Deserialize, Serialize};

/// The age at which a key and its certificate are replaced.
const RENEW_S: u64 = 30 * 86_400;
/// The lifetime of a certificate.
const VALID_S: u64 = 3 * RENEW_S;
/// How many replaced keys are kept for storage nodes whose catalogue is behind, or was recovered.
const EARLIER_MAX: usize = 2;
/// The length of an uncompressed P-256 point.
const POINT_BYTES: usize = 65;

#[derive(Clone, Debug, Serialize, Deserialize)]
struct PublicKey(Vec<u8>);

impl PublicKeyData for PublicKey {
    fn der_bytes(&self) -> &[u8] {
        &self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &rcgen::PKCS_ECDSA_P256_SHA256
    }
}

/// A public key, and the proof that a certain node holds it. The node chooses nothing else in its
/// certificate.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SigningRequest {
    public: PublicKey,
    signature: Vec<u8>,
}

fn statement(node: NodeId) -> Vec<u8> {
    format!("Holdfast key of the restricted node {node}").into_bytes()
}

impl SigningRequest {
    pub(crate) fn grant(
        &self,
        node: NodeId,
        by: &PrivateKey,
        now_s: u64,
    ) -> Result<RestrictedCertificate, TrustError> {
        let point = self.public.der_bytes();
        let verifier = UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, point);
        if point.len() != POINT_BYTES || verifier.verify(&statement(node), &self.signature).is_err()
        {
            return Err(TrustError::new("the request does not prove that the node holds the key"));
        }
        let until_s = now_s.saturating_add(VALID_S);
        Ok(RestrictedCertificate {
            key: Fingerprint::of(&self.public.subject_public_key_info()),
            authority: by.fingerprint(),
            issued_s: now_s,
            der: certificate::for_restricted(&self.public, by, now_s, until_s)?.to_vec(),
        })
    }
}

/// A certificate that a storage node has signed for a restricted node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestrictedCertificate {
    /// The certified key.
    pub key: Fingerprint,
    /// The key that has signed it.
    pub authority: Fingerprint,
    issued_s: u64,
    der: Vec<u8>,
}

/// One key of a restricted node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestrictedKey {
    key: PrivateKey,
    certificate: Option<RestrictedCertificate>,
}

impl RestrictedKey {
    fn generate() -> Result<Self, TrustError> {
        Ok(Self { key: PrivateKey::generate()?, certificate: None })
    }

    /// Returns the fingerprint of the public key.
    #[must_use]
    pub fn fingerprint(&self) -> Fingerprint {
        self.key.fingerprint()
    }

    /// Returns the credentials for TLS. A key that awaits its certificate signs one itself.
    pub fn present(&self, now_s: u64) -> Result<CertifiedKey, TrustError> {
        let der = match &self.certificate {
            Some(signed) => CertificateDer::from(signed.der.clone()),
            None => certificate::for_restricted(&self.key.pair()?, &self.key, now_s, now_s)?,
        };
        self.key.with_chain(vec![der])
    }
}

/// Every key of a restricted node that a storage node may list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestrictedKeys {
    current: RestrictedKey,
    /// The key of an unfinished renewal, which the cluster may already list.
    next: Option<RestrictedKey>,
    /// The replaced keys, newest first.
    earlier: Vec<RestrictedKey>,
}

impl RestrictedKeys {
    /// Generates the key with which a node joins.
    ///
    /// # Errors
    /// Key generation failed. Every method that creates keys or signatures can fail this way.
    pub fn generate() -> Result<Self, TrustError> {
        Ok(Self { current: RestrictedKey::generate()?, next: None, earlier: Vec::new() })
    }

    /// Returns the key of the last finished renewal, or else the first key.
    #[must_use]
    pub fn current(&self) -> &RestrictedKey {
        &self.current
    }

    /// Iterates over the keys, beginning with the one that is most likely listed.
    pub fn candidates(&self) -> impl Iterator<Item = &RestrictedKey> {
        std::iter::once(&self.current).chain(&self.next).chain(&self.earlier)
    }

    /// Begins or resumes a renewal if one is due in a cluster that has `authority`, and lists the key
    /// `listed` for `node`. The caller must persist the keys before it sends the request.
    pub fn begin_renewal(
        &mut self,
        node: NodeId,
        listed: Fingerprint,
        authority: Fingerprint,
        now_s: u64,
    ) -> Result<Option<SigningRequest>, TrustError> {
        let held = self.current.certificate.as_ref();
        let is_due = held
            .is_some_and(|it| it.authority != authority || it.issued_s.abs_diff(now_s) >= RENEW_S);
        let is_settled = held.is_some() && listed == self.current.fingerprint();
        if is_due && self.next.is_none() {
            self.next = Some(RestrictedKey::generate()?);
        }
        if is_settled && self.next.is_none() {
            return Ok(None);
        }
        let pair = self.next.as_ref().unwrap_or(&self.current).key.pair()?;
        let public = PublicKey(pair.der_bytes().to_vec());
        Ok(Some(SigningRequest { public, signature: pair.sign(&statement(node))? }))
    }

    /// Adopts the certificate of a key that the cluster now lists.
    pub fn finish_renewal(&mut self, certificate: RestrictedCertificate) {
        if let Some(next) = self.next.take_if(|it| it.fingerprint() == certificate.key) {
            self.earlier.insert(0, std::mem::replace(&mut self.current, next));
            self.earlier.truncate(EARLIER_MAX);
        }
        if self.current.fingerprint() == certificate.key {
            self.current.certificate = Some(certificate);
        }
    }
}
