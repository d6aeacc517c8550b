//! Both sides of the exchange in which a node obtains the trust store and the certificate
//! authority's key. It runs when the node joins, during a key rotation, and after other nodes have
//! joined while it was offline.

use super::{BARRIER_MAX, Security, SecurityError, TokenRejection, catch_up, follow};
use crate::{
    member::{
        REPORT_MAX, SILENT_MS,
        runner::{Controller, Next, Retry, Schedule},
    },
    peer::{PeerQuery, QueryError},
};
use holdfast_api::AuditEvent;
use holdfast_io::text;
use holdfast_link::gate::admission::{AdmissionReply, Applicant};
use holdfast_local::{NodeError, SecurityConfig, UnreadableToken};
use holdfast_meta::{Command, ComputeChange, NodeSpec, ProposeError, SecurityChange};
use holdfast_trust::{Fingerprint, KeyStore, Right, Token};
use holdfast_types::NodeId;
use std::{collections::BTreeSet, net::SocketAddr, sync::Arc, time::Duration};

/// The first delay before all seeds are tried again.
const RETRY_FIRST: Duration = Duration::from_millis(250);
/// The maximum delay, which is short because the node waits for the result.
const RETRY_MAX: Duration = Duration::from_millis(500);
/// The interval at which a compute node without a leader checks that its key is still listed.
const REJOIN_INTERVAL: Duration = Duration::from_secs(2);
/// The maximum number of distinct errors that are logged during a join.
const CAUSES_MAX: usize = 64;

/// Enrols this node's key in the token's cluster, and returns when it is in the trust store.
pub async fn join(
    security: &Security,
    token: &Result<Token, UnreadableToken>,
    seeds: &[String],
) -> Result<(), NodeError> {
    let me = &security.cluster.me;
    if security.gate.key_store().is_enrolled(me.id) {
        return Ok(());
    }
    let token = token.clone().map_err(|error| NodeError::Security(error.0))?;
    if addresses(security, seeds).is_empty() {
        let cause =
            "a join token needs the address of a node of the cluster; specify one with --seed";
        return Err(NodeError::Security(cause.to_owned()));
    }
    // The key must be durable before the cluster trusts it.
    security.change(|key_store| key_store.replace_conflicting_key(me.id)).await?;
    let applicant = applicant(security, token);
    let mut logged = BTreeSet::new();
    let mut retry = Retry::backoff(RETRY_FIRST, RETRY_MAX);
    loop {
        let mut causes = Vec::new();
        for seed in addresses(security, seeds) {
            let cause = match security.gate.apply(&seed, Some(applicant.clone())).await {
                Ok(AdmissionReply::No(cause)) => {
                    let message = format!("{seed} does not let this node join: {cause}");
                    return Err(NodeError::Security(message));
                }
                Ok(reply) => {
                    let stored = store_keys(security, reply).await;
                    stored.err().map(|it| it.to_string()).unwrap_or_default()
                }
                Err(error) => error.to_string(),
            };
            if security.gate.key_store().is_enrolled(me.id) {
                return Ok(());
            }
            if logged.len() < CAUSES_MAX && logged.insert(cause.clone()) {
                tracing::warn!(seed, cause, "not admitted to the cluster yet; retrying");
            }
            causes.push(format!("{seed}: {cause}"));
        }
        security.cluster.start.record_obstacle(causes.join("; "));
        retry.again().await;
    }
}

fn applicant(security: &Security, token: Token) -> Applicant {
    let (me, meta) = (&security.cluster.me, &security.cluster.meta);
    let (name, address) = (me.name.clone(), me.peer.clone());
    let (cluster, is_compute) = (meta.cluster(), meta.is_compute());
    Applicant { token, cluster, node: me.id, name, address, is_compute }
}

/// Enrols a compute node again whenever the cluster has forgotten it.
pub struct Rejoin {
    security: Arc<Security>,
    config: SecurityConfig,
    seeds: Vec<String>,
    logged: BTreeSet<String>,
}

impl Rejoin {
    pub fn new(security: Arc<Security>, config: SecurityConfig, seeds: Vec<String>) -> Self {
        Self { security, config, seeds, logged: BTreeSet::new() }
    }
}

impl Controller for Rejoin {
    fn schedule(&self) -> Schedule {
        Schedule::every(REJOIN_INTERVAL)
    }

    async fn pass(&mut self) -> Next {
        let Self { security, config, seeds, logged } = self;
        let meta = &security.cluster.meta;
        // A node that is becoming a storage node still names the last leader that it observed.
        if meta.is_compute() && meta.status().leader.is_some() {
            logged.clear();
            return Next::Idle;
        }
        for address in addresses(security, seeds) {
            // A node whose key is still listed has only lost the leader.
            if fetch(security, &address).await.is_ok() {
                break;
            }
            let Err(cause) = apply_again(security, config, &address).await else { break };
            if logged.len() < CAUSES_MAX && logged.insert(cause.to_string()) {
                tracing::warn!(address, %cause, "cannot rejoin the cluster; retrying");
            }
        }
        Next::Idle
    }
}

async fn apply_again(
    security: &Security,
    config: &SecurityConfig,
    address: &str,
) -> Result<(), SecurityError> {
    // The file may have been given a newer token since the node started.
    let file = config.join_token_file.as_ref();
    let text = file.and_then(|file| text::read(file, text::SMALL_BYTES_MAX).ok());
    let token = text.and_then(|it| it.parse().ok()).or_else(|| config.join_token.clone()?.ok());
    let missing = || SecurityError::Withheld("--join-token-file has no token".to_owned());
    let applicant = applicant(security, token.ok_or_else(missing)?);
    store_keys(security, security.gate.apply(address, Some(applicant)).await?).await
}

/// The addresses of the seeds and the known members, except this node's own.
fn addresses(security: &Security, seeds: &[String]) -> BTreeSet<String> {
    let all = security.cluster.meta.status().addresses.into_values().chain(seeds.iter().cloned());
    all.filter(|at| !at.is_empty() && *at != security.cluster.me.peer).collect()
}

async fn store_keys(security: &Security, reply: AdmissionReply) -> Result<(), SecurityError> {
    let (trust_store, keys) = match reply {
        AdmissionReply::Keys(trust_store, keys) => (trust_store, keys),
        AdmissionReply::No(cause) | AdmissionReply::Later(cause) => {
            return Err(SecurityError::Withheld(cause));
        }
        AdmissionReply::Yes => return Err(QueryError::Unexpected.into()),
    };
    let keep = |key_store: &mut KeyStore| {
        if trust_store.version() > key_store.trust_store().version() {
            key_store.follow(security.cluster.me.id, &trust_store);
        }
        key_store.take_keys(keys);
        Ok(())
    };
    security.change(keep).await
}

async fn fetch(security: &Security, address: &str) -> Result<(), SecurityError> {
    let reply = security.gate.apply(address, None).await;
    store_keys(security, reply?).await
}

/// Fetches the certificate authority's key from the first of `holders` that provides it.
pub(super) async fn fetch_authority(
    security: &Security,
    holders: Vec<NodeId>,
) -> Result<(), SecurityError> {
    let (catalogue, mut fetched) = (security.cluster.catalogue(), Ok(()));
    for holder in holders.into_iter().filter_map(|holder| catalogue.node(holder)) {
        // The holder may not have applied this node's key yet.
        let _ = security.cluster.query(holder.id, PeerQuery::CatchUp, BARRIER_MAX).await;
        fetched = fetch(security, &holder.peer).await;
        if fetched.is_ok() {
            break;
        }
    }
    fetched
}

/// Fetches the trust store from known nodes after an unknown peer has connected. That peer may have
/// joined and become the leader while this node was offline.
pub(super) async fn refresh(security: &Security, seeds: &[String]) -> Result<(), SecurityError> {
    let gate = &security.gate;
    if gate.take_saw_unknown_certificate()
        && gate.key_store().is_enrolled(security.cluster.me.id)
        && catch_up(security).await.is_err()
    {
        for address in addresses(security, seeds) {
            if let Err(cause) = fetch(security, &address).await {
                tracing::debug!(address, %cause, "cannot fetch the trust store from a node");
            }
        }
    }
    Ok(())
}

/// Answers a request for the cluster's keys from a peer that holds `key`.
pub async fn answer(
    security: &Security,
    key: Fingerprint,
    applicant: Option<Box<Applicant>>,
    from: SocketAddr,
) -> AdmissionReply {
    if let Some(applicant) = applicant
        && let Err(refusal) = admit(security, key, *applicant, from).await
    {
        return refusal;
    }
    let key_store = security.gate.key_store();
    match key_store.trust_store().owner(key) {
        Some(_) => {
            AdmissionReply::Keys(Box::new(key_store.trust_store().clone()), key_store.shared_keys())
        }
        None => AdmissionReply::Later(format!("the key {key} is not listed")),
    }
}

/// Checks an application, and audits a final refusal. Returns the audit event for the enrolment.
async fn check_applicant(
    security: &Security,
    (key, from): (Fingerprint, SocketAddr),
    Applicant { token, cluster, node, name, address, .. }: Applicant,
) -> Result<AuditEvent, AdmissionReply> {
    let what = format!("join as node {name} ({node}) at {address}");
    let event =
        |who: &str| AuditEvent { who: who.to_owned(), from: from.to_string(), what: what.clone() };
    let no = |who: &str, cause: String| {
        security.audit.refused(event(who), &cause);
        Err(AdmissionReply::No(cause))
    };
    if security.cluster.catalogue().trust_store().version()
        < security.gate.key_store().trust_store().version()
    {
        return Err(AdmissionReply::Later("this node has not read the catalogue yet".to_owned()));
    }
    let authenticated = async {
        security.authenticate_token(Ok(token.clone()), from.ip()).await?;
        // An enrolment outlasts its token, so a stale catalogue must not accept a revoked one.
        security.refresh_grants().await?;
        security.authenticate_token(Ok(token), from.ip()).await
    };
    let (who, grant) = match authenticated.await {
        Ok((name, grant)) => (format!("token {name}"), grant),
        Err(passing @ (TokenRejection::RateLimited | TokenRejection::Unconfirmed(_))) => {
            return Err(AdmissionReply::Later(passing.to_string()));
        }
        Err(bad @ TokenRejection::Bad(_)) => return no("anybody", bad.to_string()),
    };
    let catalogue = security.cluster.catalogue();
    if grant.right != Right::Join {
        let remedy = "create a join token with `holdfast token create`";
        return no(&who, format!("{who} does not have the role join; {remedy}"));
    }
    if let Some(other) = cluster.filter(|_| cluster != catalogue.cluster()) {
        let remedy = "start it with a new data directory to join this one";
        return no(&who, format!("the node is a member of another cluster, {other}; {remedy}"));
    }
    if is_rotating(security) && !catalogue.trust_store().lists(node, key) {
        return Err(AdmissionReply::Later("the cluster's keys are being rotated".to_owned()));
    }
    Ok(event(&who))
}

fn is_rotating(security: &Security) -> bool {
    security.cluster.catalogue().trust_store().next_authority().is_some()
}

/// Refuses an applicant that would take over the attachments of a running restricted node with its name.
fn check_stopped(name: &str, silent_ms: Option<u64>) -> Result<(), AdmissionReply> {
    let running = || AdmissionReply::Later(format!("the restricted node {name} is running"));
    if silent_ms.is_none_or(|it| it < SILENT_MS) { Err(running()) } else { Ok(()) }
}

/// The reply to a failed enrolment. A rejection is final unless a key rotation may have caused it.
fn refusal(error: ProposeError, is_rotating: bool) -> AdmissionReply {
    match error {
        ProposeError::Rejected(cause) if !is_rotating => AdmissionReply::No(cause.to_string()),
        error => AdmissionReply::Later(error.to_string()),
    }
}

async fn admit(
    security: &Security,
    key: Fingerprint,
    applicant: Applicant,
    from: SocketAddr,
) -> Result<(), AdmissionReply> {
    let event = check_applicant(security, (key, from), applicant.clone()).await?;
    let catalogue = security.cluster.catalogue();
    let Applicant { node, name, address, is_compute, .. } = applicant;
    if let Some(old) = catalogue.node_by_name(&name).filter(|it| it.is_restricted()) {
        let presence = security.cluster.meta.presence(REPORT_MAX).await;
        check_stopped(&name, presence.get(&old.id).map(|it| it.silent_ms))?;
    }
    let mut entry = security.audit.begun(event).await;
    // The node supplies these fields when it registers.
    let (zone, api, nbd) = Default::default();
    let spec = NodeSpec { id: node, name, zone, peer: address, api, nbd };
    security.cluster.release_name(&spec).await;
    let enrol = match is_compute {
        true => Command::Compute(ComputeChange::Register(spec, Some(key))),
        false => Command::Security(SecurityChange::Enrol(spec, key)),
    };
    let enrolled = security.cluster.propose(enrol).await;
    entry.outcome =
        enrolled.as_ref().map_or_else(|error| format!("failed: {error}"), |_| "done".to_owned());
    security.audit.ended(entry).await;
    enrolled.map_err(|error| refusal(error, is_rotating(security)))?;
    follow(security).await.map_err(|error| AdmissionReply::Later(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_silent_restricted_node_gives_up_its_name() {
        for (silent_ms, is_free) in
            [(None, false), (Some(SILENT_MS - 1), false), (Some(SILENT_MS), true)]
        {
            assert_eq!(check_stopped("a", silent_ms).is_ok(), is_free, "{silent_ms:?}");
        }
    }
}
