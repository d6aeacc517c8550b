//! The permissions of tokens and client certificates. A credential without a grant has none.

use crate::{Clocks, Fingerprint, Token, TrustError};
use holdfast_types::VolumeId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The limit on grants, since each request is compared with all of them.
const GRANTS_MAX: usize = 4096;
/// The limit on volumes per client certificate.
const VOLUMES_MAX: usize = 256;
/// The longest grant name, the same as for a volume.
const NAME_BYTES_MAX: usize = 63;
/// How long an expired grant is kept, so that its holder gets an "expired" error.
const EXPIRED_KEPT_S: u64 = 30 * 86_400;

/// The permission that a grant confers. It names volumes by id, so it does not extend to a later
/// volume of the same name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Right {
    /// Join the cluster as a node.
    Join,
    /// Full access to the management API.
    Admin,
    /// Manage volumes and their attachments.
    Operator,
    /// Read-only access to the management API.
    Viewer,
    /// See, attach and detach one volume.
    User(VolumeId),
    /// Open volumes over NBD. Client certificates have only this right, and tokens never have it.
    Open {
        /// The volumes that may be opened.
        volumes: BTreeSet<VolumeId>,
        /// Whether writes are forbidden.
        read_only: bool,
    },
    /// Join as the restricted node of this name. The proof is [bound](Fingerprint::bound_to) to it.
    Restricted(String),
}

/// A permission and the credential that holds it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The fingerprint of the token's secret or of the certificate's key.
    pub proof: Fingerprint,
    /// The granted permission.
    pub right: Right,
    /// The creation time, or an earlier time (see [`Grants::safe_made_s`]).
    pub made_s: u64,
    /// The expiry time, or `u64::MAX` for none.
    pub until_s: u64,
    /// The key generation at creation, whose authority the holder trusts.
    pub generation: u64,
}

impl Grant {
    /// Returns whether the grant belongs to a client certificate rather than a token.
    #[must_use]
    pub fn is_client(&self) -> bool {
        matches!(self.right, Right::Open { .. })
    }
}

/// The cluster's grants, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grants(BTreeMap<String, Grant>);

impl Grants {
    /// Iterates over the grants in name order.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Grant)> {
        self.0.iter().map(|(name, grant)| (name.as_str(), grant))
    }

    /// Validates the name of a grant.
    ///
    /// # Errors
    /// The name is invalid. The error does not quote it, because it may be a misplaced secret.
    pub fn check_name(name: &str) -> Result<(), TrustError> {
        let plain = |c: char| c.is_ascii_alphanumeric();
        let fits = name.starts_with(plain) && name.chars().all(|c| plain(c) || "-_.@".contains(c));
        (fits && name.len() <= NAME_BYTES_MAX).then_some(()).ok_or_else(|| {
            TrustError::new(
                "a name must have 1 to 63 of a-z, A-Z, 0-9, '-', '_', '.' and '@', and begin with \
                 a letter or digit",
            )
        })
    }

    /// The creation time to give a new grant called `name`.
    ///
    /// [`Self::add`] deletes or replaces grants that have expired by that time, and must keep doing
    /// so, because released log entries depend on it. This returns the current time, lowered far
    /// enough that one wrong clock cannot cause a grant to be removed.
    #[must_use]
    pub fn safe_made_s(&self, name: &str, clocks: Clocks) -> u64 {
        let kept_until = self.0.values().map(|held| held.until_s.saturating_add(EXPIRED_KEPT_S));
        let pruned_after = kept_until.filter(|at_s| *at_s >= clocks.confirmed_s);
        let namesake = self.0.get(name).filter(|held| held.until_s > clocks.plausible_s);
        pruned_after.chain(namesake.map(|held| held.until_s - 1)).fold(clocks.now_s, u64::min)
    }

    /// Adds a grant, and prunes those that expired long before its creation.
    ///
    /// # Errors
    /// The name is invalid or taken, there are too many grants, or the volume count is out of
    /// range.
    pub fn add(&mut self, name: &str, grant: &Grant) -> Result<(), TrustError> {
        Self::check_name(name)?;
        let stays = |held: &Grant| held.until_s.saturating_add(EXPIRED_KEPT_S) >= grant.made_s;
        if self.0.get(name).is_some_and(|held| held != grant && held.until_s > grant.made_s) {
            return Err(TrustError(format!(
                "a token or client named {name} already exists; revoke it, or choose another name"
            )));
        }
        if self.0.values().filter(|held| stays(held)).count() >= GRANTS_MAX {
            return Err(TrustError(format!(
                "the limit of {GRANTS_MAX} tokens and clients has been reached; revoke some"
            )));
        }
        if matches!(&grant.right, Right::Open { volumes, .. } if !(1..=VOLUMES_MAX).contains(&volumes.len()))
        {
            return Err(TrustError(format!("a client must have 1 to {VOLUMES_MAX} volumes")));
        }
        self.0.retain(|_, held| stays(held));
        self.0.insert(name.to_owned(), grant.clone());
        Ok(())
    }

    /// Removes the grant called `name`, if it exists.
    pub fn revoke(&mut self, name: &str) {
        self.0.remove(name);
    }

    /// Removes the grants of all join tokens.
    pub fn revoke_joins(&mut self) {
        self.0.retain(|_, held| held.right != Right::Join);
    }

    /// Removes the grants of a restricted node's tokens.
    pub fn revoke_restricted(&mut self, node: &str) {
        self.0.retain(|_, held| !matches!(&held.right, Right::Restricted(it) if it == node));
    }

    /// Returns the name and grant of a restricted node's token, even if it has expired.
    #[must_use]
    pub fn of_restricted(&self, token: Fingerprint, node: &str) -> Option<(&str, &Grant)> {
        let (proof, right) = (token.bound_to(node), Right::Restricted(node.to_owned()));
        self.iter().find(|(_, held)| held.proof == proof && held.right == right)
    }

    /// Returns the name and grant of a token.
    ///
    /// # Errors
    /// There is no such grant, or it has expired.
    pub fn of_token(&self, token: &Token, now_s: u64) -> Result<(&str, &Grant), TrustError> {
        self.find(token.fingerprint(), false, now_s)
    }

    /// Returns the grant of the client certificate with this key.
    ///
    /// # Errors
    /// There is no such grant, or it has expired.
    pub fn of_client(&self, key: Fingerprint, now_s: u64) -> Result<(&str, &Grant), TrustError> {
        self.find(key, true, now_s)
    }

    fn find(
        &self,
        proof: Fingerprint,
        client: bool,
        now_s: u64,
    ) -> Result<(&str, &Grant), TrustError> {
        let (what, command) = if client {
            ("certificate", "`holdfast client create`")
        } else {
            ("token", "`holdfast token create`")
        };
        // Scan all grants, so that the timing does not reveal which one matched.
        let found = self.iter().fold(None, |found, held| {
            if held.1.proof == proof && held.1.is_client() == client { Some(held) } else { found }
        });
        let cause = match found {
            Some(found) if now_s < found.1.until_s => return Ok(found),
            Some((name, grant)) => {
                format!("{name} expired {} s ago, by this node's clock", now_s - grant.until_s)
            }
            None => "is unknown to this cluster, or was revoked".to_owned(),
        };
        Err(TrustError(format!("the {what} {cause}; {command} makes another")))
    }
}
