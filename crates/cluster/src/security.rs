//! Access control for a node (docs/security.md). The peer gate authenticates connections with the
//! key store, which is saved as `keys` in the data directory once it has state to persist.

pub mod audit;
mod checked_keys;
pub mod clients;
pub mod clocks;
pub mod enrol;
mod error;
pub mod expiry;
pub mod exposure;
pub mod key_holders;
pub mod key_rotation;
pub(crate) mod lost_keys;
pub mod restricted;
mod shared_barrier;
pub mod volume_keys;
pub mod wrapping_keys;

pub(crate) use error::RewrapError;
pub use error::{KeyUnavailable, SecurityError};

use crate::{
    member::{
        Cluster,
        runner::{self, Controller, Next, Schedule},
    },
    peer::{PeerQuery, QueryError},
};
use audit::AuditLog;
use checked_keys::CheckedKeys;
use clients::CertifiedConnections;
use exposure::Exposure;
use holdfast_io::crashsafe;
use holdfast_keys::Keyring;
use holdfast_link::gate::PeerGate;
use holdfast_local::{Config, DataDir, NodeError, SecurityConfig, data_dir::restore_file};
use holdfast_meta::{BootstrapMode, NodeSpec};
use holdfast_trust::{
    FAILURES_MAX, FAILURES_SPAN_S, Grant, KeyStore, Token, TokenRateLimiter, TrustError, now_s,
};
use holdfast_types::NodeId;
use parking_lot::Mutex;
use shared_barrier::SharedBarrier;
use std::{
    collections::BTreeMap,
    io,
    net::IpAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::task::spawn_blocking;

/// The key store's file.
pub const FILE: &str = "keys";
/// Polling is needed because grants expire and unknown peers connect without a catalogue change.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout for a read barrier.
const BARRIER_MAX: Duration = Duration::from_secs(2);

/// The node's access control state and audit log.
pub struct Security {
    cluster: Cluster,
    pub gate: PeerGate,
    pub audit: AuditLog,
    pub exposure: Exposure,
    certified: CertifiedConnections,
    pub restricted: restricted::RestrictedConnections,
    keyring: Keyring,
    checked_keys: CheckedKeys,
    last_key_check: Mutex<lost_keys::LastCheck>,
    tries: Mutex<TokenRateLimiter>,
    barrier: SharedBarrier,
    file: PathBuf,
    /// The last key store that is known not to need saving. The lock serialises changes.
    stored: tokio::sync::Mutex<Option<KeyStore>>,
}

/// Why a token is rejected.
#[derive(Debug, thiserror::Error)]
pub enum TokenRejection {
    #[error(transparent)]
    Bad(TrustError),
    #[error(
        "too many tries: {FAILURES_MAX} tokens from this address were rejected; wait {FAILURES_SPAN_S} s"
    )]
    RateLimited,
    #[error(transparent)]
    Unconfirmed(#[from] GrantsUnconfirmed),
}

/// The local catalogue does not accept a credential, but may be older than the credential.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error(
    "this node cannot check the credential, because the metadata group does not answer; try again, or use another node"
)]
pub struct GrantsUnconfirmed;

/// The key store in a data directory, or a new one.
pub fn load(data: &DataDir) -> Result<KeyStore, NodeError> {
    read_key_store(&data.join(FILE))
}

fn read_key_store(file: &Path) -> Result<KeyStore, NodeError> {
    let key_store = match std::fs::read(file) {
        Ok(bytes) => KeyStore::from_bytes(&bytes),
        Err(error) if error.kind() == io::ErrorKind::NotFound => KeyStore::generate(),
        Err(error) => Err(TrustError(error.to_string())),
    };
    key_store
        .map_err(|cause| NodeError::Security(format!("cannot use {}: {cause}", file.display())))
}

/// Puts a key store into the data directory of a stopped node.
pub fn store(data: &DataDir, key_store: &KeyStore) -> Result<(), NodeError> {
    let written = crashsafe::atomic_write(&data.join(FILE), &key_store.to_bytes());
    written.map_err(|error| NodeError::Security(error.to_string()))
}

/// Builds the gate for peer connections from the key store in the data directory.
pub fn open_gate(
    config: &SecurityConfig,
    data: &DataDir,
    me: &NodeSpec,
) -> Result<PeerGate, NodeError> {
    let hosts = [&me.peer, &me.api, &me.nbd].into_iter().filter_map(|at| at.rsplit_once(':'));
    let hosts = hosts.map(|(host, _)| host.trim_matches(['[', ']'])).chain([me.name.as_str()]);
    Ok(PeerGate::new(load(data)?, hosts.map(str::to_owned).collect(), starts_closed(config)))
}

/// Whether the node refuses plain connections even before it has keys.
fn starts_closed(config: &SecurityConfig) -> bool {
    config.secure || config.join_token.is_some()
}

/// Checks that a member of a cluster of `nodes` could start with its key store and these settings.
pub fn check_start(config: &Config, nodes: usize) -> Result<(), NodeError> {
    check_mode(&config.security, &read_key_store(&config.data_dir.join(FILE))?, nodes)
}

fn check_mode(config: &SecurityConfig, keys: &KeyStore, nodes: usize) -> Result<(), NodeError> {
    if starts_closed(config) && !keys.trust_store().is_secure() && nodes > 1 {
        let cause = "this node's cluster is not secure; start it without --secure and without a token, and run `holdfast cluster secure`";
        return Err(NodeError::Security(cause.to_owned()));
    }
    Ok(())
}

impl Security {
    pub fn new(
        cluster: Cluster,
        gate: PeerGate,
        config: &SecurityConfig,
        data: &DataDir,
        exposure: Exposure,
    ) -> Self {
        Self {
            audit: AuditLog::new(data.join(audit::DIR), cluster.me.name.clone()),
            exposure,
            certified: CertifiedConnections::default(),
            restricted: restricted::RestrictedConnections::default(),
            keyring: Keyring::new(config.wrapping_keys.clone()),
            checked_keys: CheckedKeys::default(),
            last_key_check: Mutex::default(),
            tries: Mutex::default(),
            barrier: SharedBarrier::default(),
            file: data.join(FILE),
            // A joining node's new key counts as unsaved, so that it is persisted before it is
            // enrolled.
            stored: (config.join_token.is_none() || data.join(FILE).exists())
                .then(|| KeyStore::clone(&gate.key_store()))
                .into(),
            cluster,
            gate,
        }
    }

    /// Changes the key store, which is durable when this succeeds. The gate is updated before the
    /// write, so that a full disk cannot preserve a removed node's access.
    async fn change<T>(
        &self,
        change: impl FnOnce(&mut KeyStore) -> Result<T, TrustError>,
    ) -> Result<T, SecurityError> {
        let mut stored = self.stored.lock().await;
        let mut key_store = KeyStore::clone(&self.gate.key_store());
        let outcome = change(&mut key_store)?;
        if key_store != *self.gate.key_store() {
            self.gate.set_key_store(key_store.clone());
        }
        if stored.as_ref() != Some(&key_store) {
            let (file, bytes) = (self.file.clone(), key_store.to_bytes());
            let written = spawn_blocking(move || crashsafe::atomic_write(&file, &bytes)).await;
            written.map_err(io::Error::from).flatten()?;
            *stored = Some(key_store);
        }
        Ok(outcome)
    }

    /// Writes the keys of a secure node again if their file was deleted. Returns whether it did.
    /// This call blocks.
    pub fn restore(&self) -> io::Result<bool> {
        let stored = self.stored.blocking_lock();
        match stored.as_ref().filter(|key_store| key_store.trust_store().is_secure()) {
            Some(key_store) => restore_file(&self.file, &key_store.to_bytes()),
            None => Ok(false),
        }
    }

    /// Waits until the catalogue has every grant that was made before the call. A node may call a
    /// credential invalid only after this has succeeded. It is cheap enough for anonymous callers.
    pub async fn refresh_grants(&self) -> Result<(), GrantsUnconfirmed> {
        let barrier = async { Box::pin(self.cluster.meta.read_barrier(BARRIER_MAX)).await.is_ok() };
        self.barrier.pass(barrier).await.then_some(()).ok_or(GrantsUnconfirmed)
    }

    /// Validates a token and returns its name and grant. Failures are rate limited by address.
    pub async fn authenticate_token(
        &self,
        token: Result<Token, TrustError>,
        from: IpAddr,
    ) -> Result<(String, Grant), TokenRejection> {
        let look_up = || -> Result<(String, Grant), TrustError> {
            let (token, catalogue) =
                (token.as_ref().map_err(Clone::clone)?, self.cluster.catalogue());
            let reached_s = self.cluster.clock.read().reached_s();
            let (name, grant) = catalogue.grants().of_token(token, reached_s)?;
            Ok((name.to_owned(), grant.clone()))
        };
        let found = look_up();
        // A failure counts before the wait, which would otherwise reveal it for free.
        if !self.tries.lock().count(from, found.as_ref().ok().map(|it| it.1.proof), now_s()) {
            return Err(TokenRejection::RateLimited);
        }
        if found.is_ok() || token.is_err() {
            return found.map_err(TokenRejection::Bad);
        }
        self.refresh_grants().await?;
        let (name, grant) = look_up().map_err(TokenRejection::Bad)?;
        self.tries.lock().forgive(from, grant.proof);
        Ok((name, grant))
    }
}

/// Applies the catalogue's trust store and warns of unauthenticated listeners. This runs before the
/// node serves any request.
pub async fn start(security: &Security, config: &Config) -> Result<(), NodeError> {
    // A failed write is retried in the background.
    let _ = follow(security).await;
    let catalogue = security.cluster.catalogue();
    let is_plain = !security.gate.key_store().trust_store().is_secure();
    check_mode(&config.security, &security.gate.key_store(), catalogue.nodes().count())?;
    let forms = config.security.secure && config.security.join_token.is_none() && is_plain;
    if forms
        && config.bootstrap != BootstrapMode::Alone
        && config.seeds.iter().any(|seed| *seed != security.cluster.me.peer)
    {
        let cause = "one node forms a secure cluster, with --secure and no --seed; the others join it with --join-token-file";
        return Err(NodeError::Security(cause.to_owned()));
    }
    for warning in security.exposure.warnings(security.gate.is_secure()) {
        tracing::warn!("NOT SECURE: {warning}");
    }
    Ok(())
}

/// Disconnects revoked clients, and adopts the catalogue's trust store unless the local one is
/// newer. It can be newer while a node that has just joined replays the Raft log from the start.
pub async fn follow(security: &Security) -> Result<(), SecurityError> {
    let (cluster, catalogue) = (&security.cluster, security.cluster.catalogue());
    security.certified.disconnect_revoked(catalogue.grants(), cluster.clock.read().reached_s());
    security.restricted.disconnect_ended(cluster);
    cluster.restricted_processes.retain(|node| catalogue.is_restricted(node));
    let follow = |key_store: &mut KeyStore| {
        if catalogue.trust_store().version() > key_store.trust_store().version() {
            key_store.follow(security.cluster.me.id, catalogue.trust_store());
        }
        Ok(())
    };
    security.change(follow).await
}

/// Waits until this node enforces every security change committed so far.
pub async fn catch_up(security: &Security) -> Result<(), SecurityError> {
    security.cluster.meta.read_barrier(BARRIER_MAX).await?;
    follow(security).await
}

/// Makes every node catch up, and returns the failures. Earlier releases do not support this.
pub async fn propagate(security: &Security) -> BTreeMap<NodeId, QueryError> {
    let answers = security.cluster.query_all(PeerQuery::CatchUp, BARRIER_MAX + POLL_INTERVAL).await;
    answers.into_iter().filter_map(|(node, answer)| Some((node, answer.err()?))).collect()
}

/// Keeps the keys up to date until it is dropped. The three loops are separate, so that waiting for
/// another node never delays a revocation.
pub async fn run(security: Arc<Security>, seeds: Vec<String>) {
    tokio::join!(
        on_catalogue_change(&security, || follow(&security)),
        on_catalogue_change(&security, || key_rotation::advance_rotation(&security)),
        on_catalogue_change(&security, || enrol::refresh(&security, &seeds)),
    );
}

/// Runs `work` after each catalogue change, and also periodically.
async fn on_catalogue_change<F: Future<Output = Result<(), SecurityError>> + Send>(
    security: &Security,
    work: impl Fn() -> F + Send,
) {
    runner::run(KeyWork { cluster: &security.cluster, work, last_error: None }).await;
}

struct KeyWork<'a, W> {
    cluster: &'a Cluster,
    work: W,
    last_error: Option<String>,
}

impl<W, F> Controller for KeyWork<'_, W>
where
    W: Fn() -> F + Send,
    F: Future<Output = Result<(), SecurityError>> + Send,
{
    fn schedule(&self) -> Schedule {
        Schedule::every(POLL_INTERVAL).starting_now().or_on_change(self.cluster.meta.catalogue())
    }

    async fn pass(&mut self) -> Next {
        let error = (self.work)().await.err().map(|error| error.to_string());
        if let Some(cause) = error.as_ref().filter(|_| error != self.last_error) {
            tracing::warn!(cause, "this node's keys are not up to date; retrying");
        }
        self.last_error = error;
        Next::Idle
    }
}
