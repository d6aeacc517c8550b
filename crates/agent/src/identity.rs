//! All that a restricted node stores: its keys, and how to find and verify the storage nodes.

use holdfast_cluster::{
    events,
    peer::restricted::Contacts,
    security::{self, audit},
};
use holdfast_io::{crashsafe, text};
use holdfast_local::{
    Config, DataDir, NodeError,
    added_disks::added_disks,
    catalogue_backups,
    data_dir::{META, RESTRICTED},
};
use holdfast_trust::{Fingerprint, RestrictedKeys, Token, now_s};
use holdfast_volumes::scrub;
use serde::{Deserialize, Serialize};
use std::{fs, io, path::Path};
use zeroize::Zeroizing;

const VERSION: u32 = 1;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    version: u32,
    pub(crate) keys: RestrictedKeys,
    pub(crate) contacts: Contacts,
    /// The hash of a token that is no newer than the contacts. It must not bring a retired authority
    /// back, but another token helps a node that has missed too many rotations.
    pub(crate) known_token: Fingerprint,
}

/// The join token. Its file is read at each use, so it can be replaced without a restart.
pub(crate) fn token(config: &Config) -> Option<Token> {
    let read = |file: &Path| text::read(file, text::SMALL_BYTES_MAX).ok()?.parse::<Token>().ok();
    let from_file = config.security.join_token_file.as_deref().and_then(read);
    from_file.or_else(|| config.security.join_token.clone()?.ok())
}

impl Identity {
    /// Reads the stored identity, if there is one. This call blocks.
    pub fn read(dir: &Path) -> Result<Option<Self>, NodeError> {
        let path = dir.join(RESTRICTED);
        let read = match fs::read(&path).map(Zeroizing::new) {
            Ok(bytes) => Self::decode(&bytes).map(Some),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error.to_string()),
        };
        read.map_err(|cause| NodeError::Security(format!("cannot use {}: {cause}", path.display())))
    }

    /// The error omits the parser's message, which may quote a key.
    fn decode(bytes: &[u8]) -> Result<Self, String> {
        #[derive(Deserialize)]
        struct Header {
            version: u32,
        }
        if let Ok(Header { version }) = serde_json::from_slice::<Header>(bytes)
            && version > VERSION
        {
            return Err(format!(
                "it has format version {version}, and this release reads only version {VERSION}; \
                 return to the newer release"
            ));
        }
        let is_usable = |it: &Self| it.keys.candidates().all(|key| key.present(now_s()).is_ok());
        let damaged = "it is damaged; delete it, and start the node with a valid token";
        serde_json::from_slice(bytes).ok().filter(is_usable).ok_or_else(|| damaged.to_owned())
    }

    /// Reads the identity, or makes a new one, which need not be stored before it has joined.
    pub(crate) fn load(config: &Config, data: &DataDir) -> Result<Self, NodeError> {
        let dir = &config.data_dir;
        let unusable = |cause: &str| {
            let dir = dir.display();
            NodeError::Security(format!("cannot run a restricted node in {dir}: {cause}"))
        };
        let has_disks = !DataDir::inspect(dir)?.disks.is_empty()
            || !added_disks(dir).is_ok_and(|disks| disks.is_empty());
        // A start without `--role` formats a disk before the cluster refuses the token.
        let was_never_admitted = dir.join(RESTRICTED).exists()
            && security::load(data).is_ok_and(|it| !it.trust_store().is_secure());
        if dir.join(catalogue_backups::DIR).exists() || (has_disks && !was_never_admitted) {
            return Err(unusable(
                "it belongs to a storage node; drain and remove that node, and use a new data directory",
            ));
        }
        if let Some(stored) = Self::read(dir)? {
            return Ok(stored);
        }
        let keys = RestrictedKeys::generate().map_err(|error| unusable(&error.0))?;
        let no_token = "it has no key, and --join-token-file has no token; create one with \
                        `holdfast token create --role restricted --node NAME`";
        let token = token(config).ok_or_else(|| unusable(no_token))?;
        let contacts =
            Contacts { authority: token.authority(), generation: 0, addresses: Vec::new() };
        Ok(Self { version: VERSION, keys, contacts, known_token: token.fingerprint() })
    }

    /// Whether `token` is new, and names another authority than the trusted one.
    pub(crate) fn is_outdated_by(&self, token: &Token) -> bool {
        self.known_token != token.fingerprint() && self.contacts.authority != token.authority()
    }

    pub(crate) fn trust(&mut self, token: &Token) {
        self.known_token = token.fingerprint();
        self.contacts.authority = token.authority();
        self.contacts.generation = 0;
    }

    /// Adopts `contacts` unless they are from before the last known key rotation.
    pub(crate) fn adopt(&mut self, contacts: &Contacts) {
        if contacts.generation >= self.contacts.generation {
            self.contacts.clone_from(contacts);
        }
    }

    /// Stores an identity that the cluster has accepted, and deletes what a compute node has left
    /// in the directory. This call blocks.
    pub(crate) fn store(&self, dir: &Path) -> io::Result<()> {
        // The deletions come first, so that a full disk cannot preserve the cluster's secrets.
        for name in [security::FILE, META, audit::DIR, events::FILE, scrub::FILE] {
            match dir.join(name) {
                path if path.is_dir() => fs::remove_dir_all(path)?,
                path if path.exists() => fs::remove_file(path)?,
                _ => {}
            }
        }
        crashsafe::atomic_write(&dir.join(RESTRICTED), &Zeroizing::new(serde_json::to_vec(self)?))
    }
}
