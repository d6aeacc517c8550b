//! Issues the certificates of authorities, nodes and clients.

use crate::{Fingerprint, PrivateKey, TrustError};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose as Usage, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, PublicKeyData,
};
use rustls::pki_types::{CertificateDer, ServerName, pem::PemObject as _};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Every node's certificate has this name, beside those of its addresses.
pub const SERVER_NAME: &str = "holdfast";
/// A node's certificate is valid for this long before and after it is issued, which tolerates
/// almost as much clock skew.
pub const SKEW_MAX_S: u64 = 12 * 3600;
/// The end of the year 9999, which stands for never (RFC 5280 §4.1.2.5).
const NEVER_S: u64 = 253_402_300_799;
/// The extended key usage of a restricted node: a random GUID, in the arc that Microsoft offers for
/// unregistered identifiers. rcgen cannot encode the 128-bit numbers of the arc 2.25.
const RESTRICTED_USAGE: &[u64] =
    &[1, 2, 840, 113556, 1, 8000, 2554, 36666, 38267, 32220, 18821, 43440, 759142, 2414286];

/// The public part of a cluster's certificate authority.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Authority {
    /// The fingerprint of the authority's public key.
    pub key: Fingerprint,
    /// The self-signed certificate (DER).
    pub root: Vec<u8>,
    /// The certificate cross-signed by the previous authority, for clients that trust only that
    /// one. It equals `root` for the first authority.
    pub bridge: Vec<u8>,
}

/// The credentials of an NBD client, in PEM format.
pub struct ClientFiles {
    /// The fingerprint of the client's key, which its grant refers to.
    pub fingerprint: Fingerprint,
    /// The authority's certificate.
    pub authority: String,
    /// The client's certificate.
    pub certificate: String,
    /// The client's private key.
    pub key: String,
}

impl Authority {
    pub(crate) fn new(key: &PrivateKey, before: Option<&PrivateKey>) -> Result<Self, TrustError> {
        let signed = |by| sign(&of_authority(key), key, by).map(|der| der.to_vec());
        let root = signed(key)?;
        let bridge = before.map_or_else(|| Ok(root.clone()), signed)?;
        Ok(Self { key: key.fingerprint(), root, bridge })
    }

    /// Returns the self-signed certificate in PEM format.
    #[must_use]
    pub fn pem(&self) -> String {
        pem(&self.root)
    }

    /// Returns the key in a result of [`Self::pem`].
    ///
    /// # Errors
    /// The text is not a certificate.
    pub fn key_in(pem: &str) -> Result<Fingerprint, TrustError> {
        let der = CertificateDer::from_pem_slice(pem.as_bytes());
        crate::key_of(&[der.map_err(|_| TrustError::new("the CA certificate is not valid PEM"))?])
    }
}

/// Encodes a certificate as PEM, in lines of 64 characters (RFC 7468 §2).
fn pem(der: &[u8]) -> String {
    let lines: Vec<String> = der.chunks(48).map(|line| STANDARD.encode(line)).collect();
    format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", lines.join("\n"))
}

fn of_authority(key: &PrivateKey) -> CertificateParams {
    let mut params = CertificateParams::default();
    let name = format!("Holdfast authority {}", key.fingerprint());
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.use_authority_key_identifier_extension = true;
    params
}

fn of_leaf(name: &str, now_s: u64, until_s: u64) -> CertificateParams {
    let at = |s: u64| rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(s.min(NEVER_S));
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::ExplicitNoCa;
    (params.not_before, params.not_after) = (at(now_s.saturating_sub(SKEW_MAX_S)), at(until_s));
    params.extended_key_usages = vec![Usage::ClientAuth];
    params.use_authority_key_identifier_extension = true;
    params
}

/// A key gets many certificates, and serial numbers must be unique per issuer.
fn serial(key: Fingerprint, now_s: u64) -> Vec<u8> {
    [&key.0[..8], &now_s.to_be_bytes()].concat()
}

fn sign(
    params: &CertificateParams,
    key: &PrivateKey,
    by: &PrivateKey,
) -> Result<CertificateDer<'static>, TrustError> {
    let issuer: Issuer<'_, KeyPair> = Issuer::new(of_authority(by), by.pair()?);
    Ok(params.signed_by(&key.pair()?, &issuer)?.into())
}

/// Issues a node certificate. Entries of `hosts` that are not valid server names are skipped.
pub(crate) fn for_node(
    key: &PrivateKey,
    by: &PrivateKey,
    hosts: &[String],
    now_s: u64,
) -> Result<CertificateDer<'static>, TrustError> {
    let always = [SERVER_NAME, "localhost", "127.0.0.1", "::1"].map(str::to_owned);
    let fits =
        |host: &&String| ServerName::try_from(host.as_str()).is_ok() && !always.contains(host);
    let names: Vec<String> = always.iter().chain(hosts.iter().filter(fits)).cloned().collect();
    let name = format!("Holdfast node {}", key.fingerprint());
    let mut params = of_leaf(&name, now_s, now_s.saturating_add(SKEW_MAX_S));
    params.subject_alt_names = CertificateParams::new(names)?.subject_alt_names;
    params.extended_key_usages.push(Usage::ServerAuth);
    params.serial_number = Some(serial(key.fingerprint(), now_s).into());
    sign(&params, key, by)
}

/// Generates a client key and certificate. The certificate is not valid for server authentication,
/// and its common name cannot be mistaken for a host name.
pub(crate) fn for_client(
    name: &str,
    (authority, by): (&Authority, &PrivateKey),
    now_s: u64,
    until_s: u64,
) -> Result<ClientFiles, TrustError> {
    let key = PrivateKey::generate()?;
    let params = of_leaf(&format!("client {name:.57}"), now_s, until_s);
    Ok(ClientFiles {
        fingerprint: key.fingerprint(),
        authority: authority.pem(),
        certificate: pem(&sign(&params, &key, by)?),
        key: key.pair()?.serialize_pem(),
    })
}

/// Issues a restricted node's certificate, which has no host name, and is valid for neither server
/// nor client authentication. Some TLS clients check only the path to their CA, so the authority
/// signs under another name, to which no such path leads.
pub(crate) fn for_restricted(
    key: &impl PublicKeyData,
    by: &PrivateKey,
    now_s: u64,
    until_s: u64,
) -> Result<CertificateDer<'static>, TrustError> {
    let fingerprint = Fingerprint::of(&key.subject_public_key_info());
    let mut params = of_leaf(&format!("Holdfast restricted node {fingerprint}"), now_s, until_s);
    params.extended_key_usages = vec![Usage::Other(RESTRICTED_USAGE.to_vec())];
    params.use_authority_key_identifier_extension = false;
    params.serial_number = Some(serial(fingerprint, now_s).into());
    let mut signer = CertificateParams::default();
    let name = format!("Holdfast signer of restricted nodes {}", by.fingerprint());
    signer.distinguished_name.push(DnType::CommonName, name);
    let issuer: Issuer<'_, KeyPair> = Issuer::new(signer, by.pair()?);
    Ok(params.signed_by(key, &issuer)?.into())
}
