//! Tests of key rotation with nodes that learn of the trust store at different times, and that keep
//! only their stored key store between steps.

use crate::NOW;
use holdfast_trust::{
    Fingerprint, KeyStore, RotationStep, TrustStore, TrustStoreChange, check_issuer,
};
use holdfast_types::NodeId;
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use rustls::pki_types::{CertificateDer, pem::PemObject as _};

const IDS: [NodeId; 3] = [NodeId::from_u128(0), NodeId::from_u128(1), NodeId::from_u128(2)];

struct Cluster {
    trust_store: TrustStore,
    key_stores: [KeyStore; 3],
}

impl Cluster {
    fn plain() -> Self {
        Self {
            trust_store: TrustStore::default(),
            key_stores: IDS.map(|_| KeyStore::generate().unwrap()),
        }
    }

    fn secure() -> Self {
        let mut cluster = Self::plain();
        cluster.renew();
        cluster
    }

    fn renew(&mut self) {
        self.begin(0);
        (0..3).cycle().take(15).for_each(|at| self.turn(at));
    }

    fn hear(&mut self, at: usize) {
        self.key_stores[at] = KeyStore::from_bytes(&self.key_stores[at].to_bytes()).unwrap();
        self.key_stores[at].follow(IDS[at], &self.trust_store);
    }

    fn begin(&mut self, at: usize) {
        self.hear(at);
        self.trust_store.apply(&self.key_stores[at].renew(IDS[at]).unwrap(), &IDS).unwrap();
    }

    fn turn(&mut self, at: usize) {
        self.hear(at);
        let Some(step) = self.trust_store.due(IDS[at]) else { return };
        if step == RotationStep::Ready {
            let holder = IDS.iter().position(|id| *id == self.trust_store.holders()[0]).unwrap();
            self.hear(holder);
            let keys = self.key_stores[holder].shared_keys();
            self.key_stores[at].take_keys(keys);
        }
        let (authority, key) = (
            self.trust_store.next_authority().unwrap().key,
            self.key_stores[at].next_key().unwrap(),
        );
        self.trust_store
            .apply(&TrustStoreChange::Advance { authority, node: IDS[at], key, step }, &IDS)
            .unwrap();
    }

    fn shows(&self, at: usize) -> Vec<CertificateDer<'static>> {
        self.key_stores[at].certify(&["no name".to_owned()], NOW).unwrap().cert
    }

    fn assert_connects(&self, from: usize, to: usize) {
        let (caller, callee) =
            (self.key_stores[from].trust_store(), self.key_stores[to].trust_store());
        if caller.is_secure() || caller.presents_next_keys() {
            assert_eq!(caller.identify(&self.shows(to), NOW), Ok(IDS[to]));
            assert_eq!(callee.identify(&self.shows(from), NOW), Ok(IDS[from]));
        } else {
            assert!(!callee.is_secure(), "the caller uses plaintext, but the callee requires TLS");
        }
    }

    fn refusal(&self, chain: &[CertificateDer<'_>], now_s: u64) -> String {
        self.trust_store.identify(chain, now_s).unwrap_err().0
    }
}

#[test]
fn all_nodes_stay_connected_throughout_a_key_rotation() {
    for seed in 0..8 {
        let (mut random, mut cluster) = (ChaCha8Rng::seed_from_u64(seed), Cluster::plain());
        while cluster.trust_store.generation() < 3 {
            let at = random.random_range(0..3);
            match random.random_range(0..6) {
                0 => cluster.begin(at),
                1 => cluster.hear(at),
                _ => cluster.turn(at),
            }
            for (from, to) in [(0, 1), (1, 2), (2, 0), (1, 0), (2, 1), (0, 2)] {
                cluster.assert_connects(from, to);
            }
        }
    }
}

#[test]
fn a_removed_node_is_rejected_although_it_has_the_authority_key() {
    let mut cluster = Cluster::secure();
    assert!(
        cluster.trust_store.apply(&TrustStoreChange::RemoveNode(IDS[2]), &IDS).is_err(),
        "a member of the cluster cannot be removed from the trust store"
    );
    cluster.trust_store.apply(&TrustStoreChange::RemoveNode(IDS[2]), &IDS[..2]).unwrap();
    assert!(cluster.refusal(&cluster.shows(2), NOW).contains("not listed"));
    cluster.key_stores[2].replace_conflicting_key(IDS[0]).unwrap();
    assert!(
        cluster.refusal(&cluster.shows(2), NOW).contains("not listed"),
        "a new key does not readmit the node"
    );
    assert!(
        cluster.trust_store.enrol(IDS[0], Fingerprint([7; 32])).is_err(),
        "the node cannot enrol under another node's id"
    );
}

#[test]
fn a_rotation_is_abandoned_when_no_node_holds_its_authority_key() {
    let mut cluster = Cluster::secure();
    cluster.begin(2);
    (0..3).for_each(|at| cluster.turn(at));
    cluster.trust_store.apply(&TrustStoreChange::RemoveNode(IDS[2]), &IDS[..2]).unwrap();
    assert_eq!((cluster.trust_store.next_authority(), cluster.trust_store.generation()), (None, 1));
    cluster.renew();
    assert_eq!(cluster.trust_store.generation(), 2);
    cluster.assert_connects(0, 1);
}

#[test]
fn each_wrong_certificate_is_refused_for_its_cause() {
    let (cluster, other) = (Cluster::secure(), Cluster::secure());
    let good = cluster.shows(0);
    let client = cluster.key_stores[0].certify_client("holdfast", NOW, u64::MAX).unwrap();
    let client = CertificateDer::from_pem_slice(client.certificate.as_bytes()).unwrap();
    for (chain, now_s, says) in [
        (Vec::new(), NOW, "no certificate"),
        (vec![vec![1, 2].into()], NOW, "cannot be read"),
        (Cluster::plain().shows(0), NOW, "not in a secure cluster"),
        (other.shows(0), NOW, "another cluster"),
        (vec![other.shows(0).remove(0), good[1].clone()], NOW, "not a valid node certificate"),
        (vec![client, good[1].clone()], NOW, "not a valid node certificate"),
        (good.clone(), NOW + 86_400, "has expired: the two clocks differ by about 24 h"),
        (good.clone(), NOW - 86_400, "not valid yet: the two clocks differ by about 24 h"),
    ] {
        let said = cluster.refusal(&chain, now_s);
        assert!(said.contains(says), "{says}: {said}");
    }
}

#[test]
fn rotation_revokes_old_keys_and_old_clients_survive_five_rotations() {
    let mut cluster = Cluster::secure();
    let (first, old) = (cluster.trust_store.authority().unwrap().clone(), cluster.shows(1));
    for rotation in 1..=6 {
        cluster.renew();
        assert_eq!(check_issuer(&cluster.shows(1), &[first.key], NOW).is_ok(), rotation <= 5);
        assert!(cluster.trust_store.identify(&old, NOW).is_err());
        assert!(check_issuer(&old, &[cluster.trust_store.authority().unwrap().key], NOW).is_err());
        assert!(cluster.key_stores.iter().all(|key_store| key_store.key_of(&first).is_none()));
    }
}

#[test]
fn a_damaged_key_store_is_refused() {
    let good = Cluster::secure().key_stores[0].to_bytes();
    for at in 0..good.len() {
        let mut bad = good.to_vec();
        bad[at] ^= 1;
        assert!(KeyStore::from_bytes(&bad).is_err() && KeyStore::from_bytes(&good[..at]).is_err());
    }
}
