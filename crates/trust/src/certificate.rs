//! Makes certificates: of an authority, a node, a client.

use crate::{Fingerprint, PrivateKey, TrustError};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose as Usage, IsCa, Issuer,
    KeyPair, KeyUsagePurpose,
};
use rustls::pki_types::{CertificateDer, ServerName};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Every node's certificate has this name, beside those of its addresses.
pub const SERVER_NAME: &str = "holdfast";
/// A node's certificate holds for so long before and after it is made, so clocks may differ by nearly as much.
pub const SKEW_MAX_S: u64 = 12 * 3600;
/// The end of the year 9999, which stands for never (RFC 5280 §4.1.2.5).
const NEVER_S: u64 = 253_402_300_799;

/// What may be known of a cluster's authority.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Authority {
    /// Its key.
    pub key: Fingerprint,
    /// Its certificate, signed by itself (DER).
    pub root: Vec<u8>,
    /// The same, signed by the authority before it, if any: for clients that know only that one.
    pub bridge: Vec<u8>,
}

/// What a client of NBD needs, as PEM.
pub struct ClientFiles {
    /// What its grant names.
    pub fingerprint: Fingerprint,
    /// The authority's certificate.
    pub authority: String,
    /// Its own.
    pub certificate: String,
    /// Its private key.
    pub key: String,
}

impl Authority {
    pub(crate) fn new(key: &PrivateKey, before: Option<&PrivateKey>) -> Result<Self, TrustError> {
        let signed = |by| sign(&of_authority(key), key, by).map(|der| der.to_vec());
        let root = signed(key)?;
        let bridge = before.map_or_else(|| Ok(root.clone()), signed)?;
        Ok(Self { key: key.fingerprint(), root, bridge })
    }

    /// Its certificate, as other programs read it.
    #[must_use]
    pub fn pem(&self) -> String {
        pem(&self.root)
    }
}

/// RFC 7468 §2: lines of 64 characters.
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

fn sign(
    params: &CertificateParams,
    key: &PrivateKey,
    by: &PrivateKey,
) -> Result<CertificateDer<'static>, TrustError> {
    let issuer: Issuer<'_, KeyPair> = Issuer::new(of_authority(by), by.pair()?);
    Ok(params.signed_by(&key.pair()?, &issuer)?.into())
}

/// Of `hosts` those are named that can be.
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
    // A key has many certificates, and no two of an issuer may have one number.
    let serial = [&key.fingerprint().0[..8], &now_s.to_be_bytes()].concat();
    params.serial_number = Some(serial.into());
    sign(&params, key, by)
}

/// With a new key. It is good for no server, and its name is that of no host.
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
