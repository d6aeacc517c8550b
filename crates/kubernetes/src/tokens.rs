//! Keeps a valid join token, a viewer token and the CA certificate in a Secret while the cluster is
//! secure.
//!
//! This runs beside every node, not in the controller: a controller's node may itself be waiting
//! for the join token. Any node replaces a token that has expired, was revoked, or predates a key
//! rotation, and the Secret's version decides between nodes that do so at the same time.

use crate::{Error, persist};
use holdfast_api::{
    GrantKind,
    client::{Client, ClientError},
    types::{CreateToken, ErrorCode, GrantStatus, Role},
};
use k8s_openapi::{ByteString, api::core::v1::Secret};
use kube::{Api, api::PostParams};
use std::{fs, path::PathBuf, time::Duration};
use tokio::time::{sleep, timeout};

/// A check asks every node for its status, so it is rare.
const POLL_INTERVAL: Duration = Duration::from_secs(60);
/// The interval at which the list of tokens is read. A change starts a check early, because the
/// removal of a node revokes the join token just when that node's successor needs it.
const WATCH_INTERVAL: Duration = Duration::from_secs(2);
/// During an installation, all other nodes wait for the first join token.
const RETRY: Duration = Duration::from_secs(1);
/// Each token's role, which is also its key in the Secret, and its lifetime in seconds (0 for no
/// expiry). A join token must expire. Metrics scrapers may read the viewer token only once.
const TOKENS: [(Role, u64); 2] = [(Role::Join, 30 * 86_400), (Role::Viewer, 0)];
/// The Secret's key for the CA certificate, with which metrics scrapers verify the nodes.
const AUTHORITY_KEY: &str = "ca.crt";

/// Where the tokens are kept.
#[derive(Clone, Debug)]
pub struct TokenStore {
    /// A Secret in this pod's namespace.
    pub secret: String,
    /// The file from which this pod's node reads the join token at each start.
    pub join_file: PathBuf,
}

impl TokenStore {
    /// Renews the tokens through the node of `client`, until the future is dropped.
    ///
    /// # Errors
    /// No Kubernetes configuration is available.
    pub async fn maintain(&self, client: &Client) -> Result<!, Error> {
        let secrets = Api::default_namespaced(holdfast_kubeclient::connect().await?);
        loop {
            let before = token_names(client).await;
            persist(RETRY, async || self.renew(&secrets, client).await).await;
            let changed = async {
                sleep(WATCH_INTERVAL).await;
                while token_names(client).await == before {
                    sleep(WATCH_INTERVAL).await;
                }
            };
            let _ = timeout(POLL_INTERVAL, changed).await;
        }
    }

    /// Copies the join token to the node's file. Returns false if the Secret has none.
    pub(crate) fn copy_join_token(&self, secret: &Secret) -> Result<bool, Error> {
        let Some(token) = text(secret, Role::Join.as_str()) else { return Ok(false) };
        let file = &self.join_file;
        if fs::read_to_string(file).ok().as_deref() != Some(token) {
            holdfast_io::crashsafe::atomic_write(file, token.as_bytes())
                .map_err(|error| Error::Other(format!("{}: {error}", file.display())))?;
        }
        Ok(true)
    }

    async fn renew(&self, secrets: &Api<Secret>, client: &Client) -> Result<(), Error> {
        let mut secret = secrets.get(&self.secret).await?;
        // A node exits if its token is refused, and needs the new one for its next start.
        self.copy_join_token(&secret)?;
        client.ready().await?;
        let status = client.status().await?;
        if !status.security.secure || status.cluster.stale.is_some() {
            return Ok(());
        }
        if let Some(pem) = status.security.authority
            && text(&secret, AUTHORITY_KEY) != Some(&pem)
        {
            let data = secret.data.get_or_insert_default();
            data.insert(AUTHORITY_KEY.to_owned(), ByteString(pem.into_bytes()));
            secret = secrets.replace(&self.secret, &PostParams::default(), &secret).await?;
        }
        let grants = client.grants(GrantKind::Token).await?;
        for (role, lasts_s) in TOKENS {
            let (key, name_key) = (role.as_str(), format!("{}-name", role.as_str()));
            let old = grants.iter().find(|it| Some(&*it.name) == text(&secret, &name_key));
            if text(&secret, key).is_some() && is_current(old, status.security.generation) {
                continue;
            }
            let name = format!("kubernetes-{key}-{:.8}", uuid::Uuid::new_v4().to_string());
            let create = CreateToken {
                name: Some(name.clone()),
                role,
                lasts_s: Some(lasts_s),
                ..CreateToken::default()
            };
            let token = client.create_token(&create).await?.token.0;
            let data = secret.data.get_or_insert_default();
            data.insert(key.to_owned(), ByteString(token.into_bytes()));
            data.insert(name_key, ByteString(name.clone().into_bytes()));
            secret = match secrets.replace(&self.secret, &PostParams::default(), &secret).await {
                Ok(stored) => stored,
                // Revoke the new token. If the write did succeed, the next check replaces it.
                Err(error) => {
                    client.revoke(GrantKind::Token, &name).await?;
                    return Err(error.into());
                }
            };
            tracing::info!(name, secret = self.secret, "stored a new token");
            // Also revoke tokens that were orphaned when a Secret was lost. The list of grants
            // predates this version of the Secret, so no other node can be about to store a listed
            // token.
            let is_old =
                |name: &str| old.is_some_and(|it| it.name == name) || is_managed(name, key);
            for grant in grants.iter().filter(|it| is_old(&it.name)) {
                revoke(client, &grant.name).await?;
            }
        }
        Ok(())
    }
}

/// Revokes a token, unless another node has just done so.
pub(crate) async fn revoke(client: &Client, name: &str) -> Result<(), ClientError> {
    match client.revoke_token(name).await {
        Err(ClientError::Refused(gone)) if gone.code == ErrorCode::NotFound => Ok(()),
        revoked => revoked,
    }
}

/// Returns `None` if the node does not answer in time.
async fn token_names(client: &Client) -> Option<Vec<String>> {
    let grants = timeout(WATCH_INTERVAL, client.grants(GrantKind::Token)).await.ok()?.ok()?;
    Some(grants.into_iter().map(|grant| grant.name).collect())
}

/// Whether a token's name is one that the nodes generate for this key of the Secret.
fn is_managed(name: &str, key: &str) -> bool {
    let suffix = name.strip_prefix(&format!("kubernetes-{key}-"));
    suffix.is_some_and(|it| it.len() == 8 && it.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// Whether a token exists, has not expired, and is of the current key generation. A token stays
/// valid for only five key rotations, so it is replaced after each.
fn is_current(grant: Option<&GrantStatus>, generation: u64) -> bool {
    grant.is_some_and(|grant| !grant.expired && grant.generation >= generation)
}

pub(crate) fn has_join_token(secret: &Secret) -> bool {
    text(secret, Role::Join.as_str()).is_some()
}

fn text<'a>(secret: &'a Secret, key: &str) -> Option<&'a str> {
    str::from_utf8(&secret.data.as_ref()?.get(key)?.0).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_generated_names_are_managed() {
        assert!(is_managed("kubernetes-join-0123abcd", "join"));
        for name in ["kubernetes-viewer-0123abcd", "kubernetes-join-external", "kubernetes-join-1"]
        {
            assert!(!is_managed(name, "join"), "{name}");
        }
    }

    #[test]
    fn a_token_is_replaced_when_revoked_expired_or_older_than_the_keys() {
        let valid = GrantStatus { generation: 2, ..GrantStatus::default() };
        assert!(is_current(Some(&valid), 2));
        assert!(!is_current(None, 2));
        assert!(!is_current(Some(&valid), 3));
        assert!(!is_current(Some(&GrantStatus { expired: true, ..valid }), 2));
    }
}
