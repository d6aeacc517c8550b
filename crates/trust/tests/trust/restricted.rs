//! The certificates of restricted nodes.

use crate::NOW;
use holdfast_io::net::tls;
use holdfast_trust::{
    Authority, KeyStore, RestrictedKey, RestrictedKeys, TrustStore, check_issuer, key_of,
};
use holdfast_types::NodeId;
use rustls::pki_types::{CertificateDer, TrustAnchor, UnixTime};
use std::time::Duration;
use webpki::{EndEntityCert, KeyUsage};

const NODE: NodeId = NodeId::from_u128(2);
/// The encoded identifier of the certificate's only usage.
const USAGE: &[u8] = &[
    42, 134, 72, 134, 247, 20, 1, 190, 64, 147, 122, 130, 158, 58, 130, 170, 123, 129, 251, 92,
    129, 147, 5, 130, 211, 48, 174, 170, 102, 129, 147, 173, 78,
];

fn certified() -> (KeyStore, Authority, RestrictedKeys) {
    let signer = KeyStore::recreate(&TrustStore::default(), NodeId::from_u128(1)).unwrap();
    let authority = signer.trust_store().authority().unwrap().clone();
    let mut keys = RestrictedKeys::generate().unwrap();
    let first = keys.current().fingerprint();
    let request = keys.begin_renewal(NODE, first, authority.key, NOW).unwrap().unwrap();
    keys.finish_renewal(signer.certify_restricted(NODE, &request, NOW).unwrap());
    (signer, authority, keys)
}

#[test]
fn the_certificate_of_a_restricted_node_is_valid_for_nothing_else() {
    let (_, authority, keys) = certified();
    let own = keys.current().present(NOW).unwrap().cert.remove(0);
    let chain = [own, CertificateDer::from(authority.root.clone())];
    assert_eq!(key_of(&chain), Ok(keys.current().fingerprint()));
    assert!(check_issuer(&chain, &[authority.key], NOW).is_err());

    let leaf = EndEntityCert::try_from(&chain[0]).unwrap();
    let passes = |anchor: &TrustAnchor<'_>, usage: KeyUsage| {
        let algorithms = tls::provider().signature_verification_algorithms.all;
        let now = UnixTime::since_unix_epoch(Duration::from_secs(NOW));
        let anchors = [anchor.clone()];
        leaf.verify_for_usage(algorithms, &anchors, &[], now, usage, None, None).is_ok()
    };
    let root = webpki::anchor_from_trusted_cert(&chain[1]).unwrap();
    let renamed = TrustAnchor { subject: leaf.issuer().into(), ..root.clone() };
    assert!(passes(&renamed, KeyUsage::required(USAGE)));
    assert!(!passes(&renamed, KeyUsage::server_auth()));
    assert!(!passes(&renamed, KeyUsage::client_auth()));
    // A client that accepts any usage finds no path to its CA.
    assert!(!passes(&root, KeyUsage::required(USAGE)));
}

#[test]
fn an_expired_certificate_is_renewed_with_one_fresh_key_despite_lost_replies() {
    let (signer, authority, mut keys) = certified();
    let (old, later) = (keys.current().fingerprint(), NOW + 1000 * 86_400);
    assert!(keys.begin_renewal(NODE, old, authority.key, NOW + 86_400).unwrap().is_none());
    let request = keys.begin_renewal(NODE, old, authority.key, later).unwrap().unwrap();
    assert!(signer.certify_restricted(NodeId::from_u128(3), &request, later).is_err());
    let new = signer.certify_restricted(NODE, &request, later).unwrap().key;
    assert_ne!(new, old);
    assert!(keys.candidates().map(RestrictedKey::fingerprint).eq([old, new]));
    for listed in [old, new] {
        let mut keys = keys.clone();
        let request = keys.begin_renewal(NODE, listed, authority.key, later).unwrap().unwrap();
        keys.finish_renewal(signer.certify_restricted(NODE, &request, later).unwrap());
        assert!(keys.candidates().map(RestrictedKey::fingerprint).eq([new, old]));
        assert!(keys.begin_renewal(NODE, new, authority.key, later).unwrap().is_none());
        // A recovered catalogue lists the old key again.
        assert!(keys.begin_renewal(NODE, old, authority.key, later).unwrap().is_some());
    }
}
