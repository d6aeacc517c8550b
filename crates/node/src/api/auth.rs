//! Authenticates API callers, and implements the operations on keys and the audit log.

use super::{ApiService, grants};
use crate::context::NodeContext;
use holdfast_api::{
    AccessControl, AuditEvent, Caller, GrantKind, GuardFuture, NamedObjects, RequestOrigin,
    SecurityApi, ServerConfig, ServiceFuture,
    operation::{Dependency, Gathered, Needs},
    types::{
        ApiResult, AuditEntry, CreateClient, CreateToken, ErrorBody, ErrorCode, GrantStatus,
        NewClient, NewToken, Rewrapped, Role, Secured, SecurityStatus,
    },
};
use holdfast_cluster::{
    Cluster, NodeStates, Scope,
    api::errors,
    name_of,
    peer::{self, PeerQuery},
    security::{self, TokenRejection, audit::AUDIT_MAX, expiry, key_rotation, volume_keys},
};
use holdfast_local::clock::merge_logs;
use holdfast_protect::backups::api::targets;
use holdfast_trust::{Authority, Grant, Right};
use holdfast_volumes::formation;
use std::{sync::Arc, time::Duration};
use tokio::time::timeout;

/// How long a request waits for all nodes to have new keys. The rotation continues afterwards.
const RENEW_MAX: Duration = Duration::from_secs(60);

impl ApiService {
    async fn authenticate(&self, origin: RequestOrigin, token: Option<&str>) -> ApiResult<Caller> {
        let security = &self.context.security;
        let authenticated = match (origin, token) {
            (RequestOrigin::Socket(Some(uid)), _) => {
                return Ok(Caller::admin(format!("uid {uid}")));
            }
            (RequestOrigin::Socket(None), _) => return Ok(Caller::admin("anybody")),
            _ if !security.gate.is_secure() => return Ok(Caller::admin("anybody")),
            (RequestOrigin::Tls(from), Some(token)) => {
                // A node without the catalogue would call every token unknown.
                if self.cluster.catalogue().node(self.cluster.me.id).is_none() {
                    self.readiness.check(Needs::Catalogue)?;
                }
                security.authenticate_token(token.parse(), from.ip()).await
            }
            _ => {
                let message = "this cluster is secure: a request needs TLS and a token";
                let remedy = "set HOLDFAST_TOKEN or --token-file; to create a token, run `holdfast token \
                     create --role ROLE` on a node";
                return Err(ErrorBody::new(ErrorCode::Unauthorized, message, remedy));
            }
        };
        let (name, grant) = authenticated.map_err(|rejection| {
            let code = match rejection {
                TokenRejection::Bad(_) => ErrorCode::Unauthorized,
                TokenRejection::RateLimited => ErrorCode::TooManyTries,
                TokenRejection::Unconfirmed(_) => ErrorCode::Unavailable,
            };
            ErrorBody::new(code, rejection.to_string(), "")
        })?;
        let volume = match grant.right {
            Right::User(volume) => grants::volume_name(&self.cluster.catalogue(), volume),
            _ => None,
        };
        let role = grants::role(&grant.right).unwrap_or(Role::Join);
        Ok(Caller { name: format!("token {name}"), role, volume })
    }
}

impl AccessControl for ApiService {
    fn tls(&self) -> Option<Arc<ServerConfig>> {
        self.context.security.gate.server_config().ok()
    }

    fn advertised(&self) -> &str {
        &self.cluster.me.api
    }

    fn identify<'a>(
        &'a self,
        origin: RequestOrigin,
        token: Option<&'a str>,
    ) -> ServiceFuture<'a, Caller> {
        Box::pin(self.authenticate(origin, token))
    }

    fn wait_for_start(&self, needs: Needs) -> ServiceFuture<'_, ()> {
        Box::pin(self.readiness.wait(needs))
    }

    fn name_faults(
        &self,
        error: ErrorBody,
        dependencies: &'static [Dependency],
        named: NamedObjects,
        role: Role,
    ) -> GuardFuture<'_, ErrorBody> {
        Box::pin(self.health.with_faults(error, dependencies, named, role))
    }

    fn audit_refusal(&self, event: AuditEvent, why: &str) {
        self.context.security.audit.refused(event, why);
    }

    fn audit_start(&self, event: AuditEvent) -> GuardFuture<'_, AuditEntry> {
        Box::pin(self.context.security.audit.begun(event))
    }

    fn audit_outcome(&self, entry: AuditEntry) -> GuardFuture<'_, ()> {
        Box::pin(self.context.security.audit.ended(entry))
    }
}

#[deny(clippy::missing_trait_methods)]
impl SecurityApi for ApiService {
    async fn security(&self) -> ApiResult<SecurityStatus> {
        Ok(status(&self.context).await)
    }

    async fn audit(&self, since_ms: u64) -> ApiResult<Gathered<AuditEntry>> {
        let cluster = &self.cluster;
        let (mut all, mut unanswered) = (Vec::new(), Vec::new());
        for (node, answer) in cluster.query_all(PeerQuery::Audit { since_ms }, AUDIT_MAX).await {
            if let Ok(peer::PeerResponse::Audit(entries)) = answer {
                all.push(entries.into_iter().map(AuditEntry::from).collect::<Vec<_>>());
            } else {
                unanswered.push(name_of(cluster, node));
            }
        }
        unanswered.sort();
        let items = merge_logs(all, cluster.clock.read().now_s, |entry| entry.at_ms);
        Ok(Gathered { items, unanswered: Some(unanswered) })
    }

    async fn secure_cluster(&self, origin: RequestOrigin) -> ApiResult<Secured> {
        let context = &self.context;
        let mut left_out = None;
        if generation(context).await? == 0 {
            left_out = formation::wait_for_nodes(&context.cluster).await;
            renew(context, 0).await?;
        }
        let mut token = None;
        if issues_admin_token(&self.cluster, origin) {
            let admin = CreateToken { role: Role::Admin, ..CreateToken::default() };
            token = Some(grants::create_token(context, admin).await?.token);
        }
        let mut security = status(context).await;
        security.warnings.extend(left_out);
        Ok(Secured { security, token })
    }

    async fn rotate_keys(&self) -> ApiResult<Secured> {
        renew(&self.context, require_secure(generation(&self.context).await?)?).await?;
        Ok(Secured { security: status(&self.context).await, token: None })
    }

    async fn rewrap(&self) -> ApiResult<Vec<Rewrapped>> {
        let context = &self.context;
        generation(context).await?;
        let nodes: Vec<_> = context.cluster.summaries().await.into_keys().collect();
        let (catalogue, mut all) = (context.cluster.catalogue(), Vec::new());
        for volume in catalogue.volumes() {
            let Some(old) = catalogue.wrapped_key(volume.id) else { continue };
            let new = volume_keys::rewrap(&context.security, volume.id, old, &nodes).await;
            // The key of a volume that was deleted meanwhile would look damaged.
            if new.is_err() && context.cluster.catalogue().wrapped_key(volume.id).is_none() {
                continue;
            }
            let wrapped_by = holdfast_keys::wrapped_by(new.as_deref().unwrap_or(old));
            all.push(Rewrapped {
                volume: volume.name.to_string(),
                wrapped_by,
                failure: new.err().map(|error| error.to_string()),
            });
        }
        all.sort_by(|a, b| a.volume.cmp(&b.volume));
        all.extend(targets::rewrap(&self.backups, &nodes).await);
        Ok(all)
    }

    async fn tokens(&self) -> ApiResult<Vec<GrantStatus>> {
        Ok(grants::list(&self.cluster, GrantKind::Token))
    }

    async fn clients(&self) -> ApiResult<Vec<GrantStatus>> {
        Ok(grants::list(&self.cluster, GrantKind::Client))
    }

    async fn create_token(&self, create: CreateToken) -> ApiResult<NewToken> {
        grants::create_token(&self.context, create).await
    }

    async fn create_client(&self, create: CreateClient) -> ApiResult<NewClient> {
        grants::create_client(&self.context, create).await
    }

    async fn revoke_token(&self, name: String) -> ApiResult<()> {
        grants::revoke(&self.context, GrantKind::Token, name).await
    }

    async fn revoke_client(&self, name: String) -> ApiResult<()> {
        grants::revoke(&self.context, GrantKind::Client, name).await
    }
}

/// Whether the caller who secures the cluster gets its first admin token.
fn issues_admin_token(cluster: &Cluster, origin: RequestOrigin) -> bool {
    let is_admin =
        |it: &Grant| it.right == Right::Admin && it.until_s > cluster.clock.read().reached_s();
    let has_admin = cluster.catalogue().grants().iter().any(|(_, grant)| is_admin(grant));
    origin.is_private() && !has_admin
}

pub(super) fn not_secure() -> ErrorBody {
    let message = "the cluster is not secure, and has no keys";
    ErrorBody::new(ErrorCode::Conflict, message, "run `holdfast cluster secure` first")
}

/// Refuses the key generation of a cluster that has no keys.
pub(super) fn require_secure(generation: u64) -> ApiResult<u64> {
    if generation == 0 { Err(not_secure()) } else { Ok(generation) }
}

/// Brings the local catalogue and key store up to date, and returns the cluster's key generation.
pub(super) async fn generation(context: &NodeContext) -> ApiResult<u64> {
    errors::catch_up(&context.cluster).await?;
    let followed = security::follow(&context.security).await;
    followed.map_err(|cause| ErrorBody::new(ErrorCode::Unavailable, cause.to_string(), ""))?;
    Ok(context.cluster.catalogue().trust_store().generation())
}

async fn renew(context: &NodeContext, from: u64) -> ApiResult<()> {
    const REMEDY: &str = "start that node with this release, or remove it (holdfast node remove)";
    let (cluster, security) = (&context.cluster, &context.security);
    if let Some((node, cause)) = security::propagate(security).await.pop_first() {
        let node = name_of(cluster, node);
        let message =
            format!("every node must take part in a key change, but {node} cannot: {cause}");
        return Err(ErrorBody::new(ErrorCode::Unavailable, message, REMEDY));
    }
    let Ok(renewed) = timeout(RENEW_MAX, key_rotation::renew(security, from)).await else {
        let nodes = key_rotation::waits_for(cluster).join(", ");
        let message = format!("the key change is still in progress, waiting for {nodes}");
        let remedy = "see `holdfast status`, and the log of that node";
        return Err(ErrorBody::new(ErrorCode::Timeout, message, remedy));
    };
    renewed.map_err(|cause| {
        ErrorBody::new(ErrorCode::Timeout, cause.to_string(), "see `holdfast status`")
    })?;
    cluster.events.record(format!("cluster: switched to new keys, generation {}", from + 1));
    security::propagate(security).await;
    Ok(())
}

async fn status(context: &NodeContext) -> SecurityStatus {
    let scope = Scope::disks(context.cluster.node_ids().into_iter().chain([context.cluster.me.id]));
    status_of(context, &context.cluster.states(&scope, &[peer::Topic::Exposure]).await)
}

/// `states` must include the nodes' exposure.
pub(super) fn status_of(context: &NodeContext, states: &NodeStates) -> SecurityStatus {
    let (cluster, mut warnings) = (&context.cluster, Vec::new());
    for (node, state) in &states.known {
        let name = name_of(cluster, *node);
        warnings.extend(state.exposure.iter().map(|exposure| format!("{name}: {exposure}")));
    }
    warnings.sort();
    let key_store = context.security.gate.key_store();
    let (trust_store, now_s) = (key_store.trust_store(), cluster.clock.read().reached_s());
    SecurityStatus {
        secure: trust_store.is_secure(),
        generation: trust_store.generation(),
        authority: trust_store.authority().map(Authority::pem),
        waits_for: key_rotation::waits_for(cluster),
        warnings,
        expiry_warnings: expiry::warnings(cluster.catalogue().grants(), now_s),
    }
}
