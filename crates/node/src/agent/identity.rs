//! All that a restricted node stores: its keys, and how to find and verify the storage nodes.

use crate::{
    Config, DataDir, NodeError, added_disks,
    cluster::events,
    controllers::scrub,
    peer::restricted::Contacts,
    security::{self, audit},
    storage::{catalogue_backups, data_dir::META},
};
use holdfast_io::{crashsafe, text};
use holdfast_trust::{Fingerprint, RestrictedKeys, Token};
use serde::{Deserialize, Serialize};
use std::{fs, io, path::Path};
use zeroize::Zeroizing;

const FILE: &str = "restricted";

/// Whether the last node in this data directory was a restricted one that had joined its cluster.
#[must_use]
pub fn has_joined_as_restricted(data_dir: &Path) -> bool {
    data_dir.join(FILE).exists() && !data_dir.join(META).exists()
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Identity {
    pub(super) keys: RestrictedKeys,
    pub(super) contacts: Contacts,
    /// The authority in the latest token. An old token must not bring a retired authority back, but
    /// a new one helps a node that has missed too many rotations.
    token_authority: Fingerprint,
}

/// The join token. Its file is read at each use, so it can be replaced without a restart.
pub(super) fn token(config: &Config) -> Option<Token> {
    let read = |file: &Path| text::read(file, text::SMALL_BYTES_MAX).ok()?.parse::<Token>().ok();
    let from_file = config.security.join_token_file.as_deref().and_then(read);
    from_file.or_else(|| config.security.join_token.clone()?.ok())
}

impl Identity {
    /// Reads the identity, or makes a new one, which need not be stored before it has joined.
    pub(super) fn load(config: &Config, data: &DataDir) -> Result<Self, NodeError> {
        let dir = &config.data_dir;
        let unusable = |cause: &str| {
            NodeError::Security(format!(
                "cannot run a restricted node in {}: {cause}",
                dir.display()
            ))
        };
        let has_disks = !DataDir::inspect(dir)?.disks.is_empty()
            || !added_disks(dir).is_ok_and(|disks| disks.is_empty());
        // A start without `--role` formats a disk before the cluster refuses the token.
        let was_never_admitted = dir.join(FILE).exists()
            && security::load(data).is_ok_and(|it| !it.trust_store().is_secure());
        if dir.join(catalogue_backups::DIR).exists() || (has_disks && !was_never_admitted) {
            return Err(unusable(
                "it belongs to a storage node; drain and remove that node, and use a new data directory",
            ));
        }
        let stored = match fs::read(dir.join(FILE)).map(Zeroizing::new) {
            // A damaged file is replaced like a lost one.
            Ok(bytes) => serde_json::from_slice::<Self>(&bytes).ok(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(unusable(&error.to_string())),
        };
        let authority = token(config).map(|it| it.authority());
        if let Some(mut stored) = stored {
            stored.follow_token(authority.unwrap_or(stored.token_authority));
            return Ok(stored);
        }
        let keys = RestrictedKeys::generate().map_err(|error| unusable(&error.0))?;
        let authority = authority.ok_or_else(|| {
            unusable(
                "it has no key, and --join-token-file has no token; create one with `holdfast token \
                 create --role restricted --node NAME`",
            )
        })?;
        let contacts = Contacts { authority, generation: 0, addresses: Vec::new() };
        Ok(Self { keys, contacts, token_authority: authority })
    }

    /// Trusts the authority of a token, unless the previous token had the same one.
    pub(super) fn follow_token(&mut self, authority: Fingerprint) {
        if std::mem::replace(&mut self.token_authority, authority) != authority {
            (self.contacts.authority, self.contacts.generation) = (authority, 0);
        }
    }

    /// Stores an identity that the cluster has accepted, and deletes what a compute node has left
    /// in the directory. This call blocks.
    pub(super) fn store(&self, dir: &Path) -> io::Result<()> {
        // The deletions come first, so that a full disk cannot preserve the cluster's secrets.
        for name in [security::FILE, META, audit::DIR, events::FILE, scrub::FILE] {
            match dir.join(name) {
                path if path.is_dir() => fs::remove_dir_all(path)?,
                path if path.exists() => fs::remove_file(path)?,
                _ => {}
            }
        }
        crashsafe::atomic_write(&dir.join(FILE), &Zeroizing::new(serde_json::to_vec(self)?))
    }
}
