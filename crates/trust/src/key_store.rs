//! A node's private keys, and the latest [`TrustStore`] that it has seen: all that it needs to reach the others.

use crate::{
    Authority, ClientFiles, Fingerprint, PrivateKey, RestrictedCertificate, SigningRequest,
    TrustError, TrustStore, TrustStoreChange, certificate,
};
use holdfast_types::{NodeId, codec};
use rustls::sign::CertifiedKey;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

/// The prefix of the stored form, whose last byte is the version. The body's SHA-256 and the body
/// follow.
const MAGIC: &[u8] = b"HFkeys\0\x01";
/// The limit on the stored form, several times the trust store of the largest cluster.
const BYTES_MAX: usize = 1 << 20;

/// A node's key store: its private keys and the latest trust store (`TrustStore`) that it has seen.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyStore {
    trust_store: TrustStore,
    own: PrivateKey,
    /// This node's key for the next generation.
    next: Option<PrivateKey>,
    authorities: Vec<PrivateKey>,
}

impl KeyStore {
    /// Creates a key store with a new, unenrolled key.
    ///
    /// # Errors
    /// Key generation failed. Every method that creates keys or certificates can fail this way.
    pub fn generate() -> Result<Self, TrustError> {
        let own = PrivateKey::generate()?;
        Ok(Self { trust_store: TrustStore::default(), own, next: None, authorities: Vec::new() })
    }

    /// Creates new keys and a new authority for the sole node of a cluster whose keys were lost.
    pub fn recreate(lost: &TrustStore, me: NodeId) -> Result<Self, TrustError> {
        let (own, authority) = (PrivateKey::generate()?, PrivateKey::generate()?);
        let trust_store =
            TrustStore::recreate(lost, Authority::new(&authority, None)?, me, own.fingerprint());
        Ok(Self { trust_store, own, next: None, authorities: vec![authority] })
    }

    /// Returns the latest trust store that this node has seen.
    #[must_use]
    pub fn trust_store(&self) -> &TrustStore {
        &self.trust_store
    }

    /// Adopts `trust_store`, and discards the private keys of a generation that has ended.
    pub fn follow(&mut self, me: NodeId, trust_store: &TrustStore) {
        if let Some(next) =
            self.next.take_if(|next| trust_store.key(me) == Some(next.fingerprint()))
        {
            self.own = next;
            let current = trust_store.authority().map(|authority| authority.key);
            self.authorities.retain(|key| current == Some(key.fingerprint()));
        }
        self.trust_store = trust_store.clone();
    }

    /// Returns whether this node's key is enrolled and it holds the authority's private key.
    #[must_use]
    pub fn is_enrolled(&self, me: NodeId) -> bool {
        self.trust_store.key(me) == Some(self.own.fingerprint()) && self.authority().is_ok()
    }

    /// Generates a new key if the current one is enrolled for another node id, which happens when
    /// this node has lost its former id.
    pub fn replace_conflicting_key(&mut self, me: NodeId) -> Result<(), TrustError> {
        if self.trust_store.owner(self.own.fingerprint()).is_some_and(|owner| owner != me) {
            (self.own, self.next) = (PrivateKey::generate()?, None);
        }
        Ok(())
    }

    /// Returns this node's key for the next generation, and generates it if necessary.
    pub fn next_key(&mut self) -> Result<Fingerprint, TrustError> {
        let key = self.next.take().map_or_else(PrivateKey::generate, Ok)?;
        Ok(self.next.insert(key).fingerprint())
    }

    /// Generates the next authority, and returns the change that starts the rotation. The caller
    /// must persist the key store before it proposes the change.
    pub fn renew(&mut self, me: NodeId) -> Result<TrustStoreChange, TrustError> {
        let key = PrivateKey::generate()?;
        let before = self.trust_store.is_secure().then(|| self.authority()).transpose()?;
        let authority = Authority::new(&key, before.map(|(_, key)| key))?;
        self.authorities.push(key);
        Ok(TrustStoreChange::Renew { from: self.trust_store.generation(), authority, maker: me })
    }

    /// Returns the private key of an authority, if this node has it.
    #[must_use]
    pub fn key_of(&self, authority: &Authority) -> Option<&PrivateKey> {
        self.authorities.iter().find(|key| key.fingerprint() == authority.key)
    }

    /// Returns the authorities' private keys, which the cluster's other nodes need.
    #[must_use]
    pub fn shared_keys(&self) -> Vec<PrivateKey> {
        self.trust_store
            .authorities()
            .filter_map(|authority| self.key_of(authority))
            .cloned()
            .collect()
    }

    /// Imports those of another node's [`Self::shared_keys`] that the trust store lists.
    pub fn take_keys(&mut self, keys: Vec<PrivateKey>) {
        for key in keys {
            let lacks = |it: &Authority| it.key == key.fingerprint() && self.key_of(it).is_none();
            if self.trust_store.authorities().any(lacks) {
                self.authorities.push(key);
            }
        }
    }

    fn authority(&self) -> Result<(&Authority, &PrivateKey), TrustError> {
        let held = self.trust_store.authority().and_then(|it| Some((it, self.key_of(it)?)));
        held.ok_or_else(|| {
            TrustError::new("this node does not have the key of the cluster's authority")
        })
    }

    /// Issues this node's certificate chain for the next hours. Without an authority, the
    /// certificate is self-signed, which suffices to request admission and to learn the reason for
    /// a refusal.
    pub fn certify(&self, hosts: &[String], now_s: u64) -> Result<CertifiedKey, TrustError> {
        let (key, authority) = match &self.next {
            Some(next)
                if self.trust_store.presents_next_keys() || !self.trust_store.is_secure() =>
            {
                (next, self.trust_store.next_authority())
            }
            _ => (&self.own, self.trust_store.authority()),
        };
        let by = authority.and_then(|authority| self.key_of(authority)).unwrap_or(key);
        let mut chain = vec![certificate::for_node(key, by, hosts, now_s)?];
        let above = self.trust_store.authorities().skip_while(|it| it.key != by.fingerprint());
        chain.extend(above.map(|authority| authority.bridge.clone().into()));
        key.with_chain(chain)
    }

    /// Signs the key of a restricted node. It gives no access unless the catalogue lists the key.
    ///
    /// # Errors
    /// The holder of the key has not made the request for `node`.
    pub fn certify_restricted(
        &self,
        node: NodeId,
        request: &SigningRequest,
        now_s: u64,
    ) -> Result<RestrictedCertificate, TrustError> {
        request.grant(node, self.authority()?.1, now_s)
    }

    /// Issues a key and a certificate for a client. They give no access without a grant.
    pub fn certify_client(
        &self,
        name: &str,
        now_s: u64,
        until_s: u64,
    ) -> Result<ClientFiles, TrustError> {
        certificate::for_client(name, self.authority()?, now_s, until_s)
    }

    /// Encodes the key store for storage, with a checksum.
    #[must_use]
    pub fn to_bytes(&self) -> Zeroizing<Vec<u8>> {
        let body = Zeroizing::new(codec::encode(self));
        Zeroizing::new([MAGIC, &Fingerprint::of(&body).0, &body].concat())
    }

    /// Decodes a stored key store.
    ///
    /// # Errors
    /// The data is corrupt or was written by a later release.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, TrustError> {
        let parts = bytes.strip_prefix(MAGIC).and_then(<[u8]>::split_first_chunk);
        let intact = parts.filter(|(sum, body)| Fingerprint::of(body) == Fingerprint(**sum));
        let key_store = intact.and_then(|(_, body)| codec::decode::<_, BYTES_MAX>(body).ok());
        key_store.ok_or_else(|| TrustError::new("it is damaged, or was written by a later release"))
    }
}
