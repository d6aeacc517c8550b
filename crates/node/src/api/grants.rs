//! Creates, lists and revokes API tokens and client credentials.

mod plan;

use super::auth;
use crate::context::NodeContext;
use holdfast_api::{
    GrantKind,
    types::{
        ApiResult, CreateClient, CreateToken, ErrorBody, ErrorCode, GrantStatus, NewClient,
        NewToken, Role, Secret,
    },
};
use holdfast_cluster::{
    Cluster,
    api::errors,
    security::{self, clocks},
};
use holdfast_local::clock::format_time;
use holdfast_meta::{Catalogue, Command, LifecyclePhase, SecurityChange};
use holdfast_trust::{Grant, Grants, Right, Token, TrustError};
use holdfast_types::VolumeId;

pub(super) fn role(right: &Right) -> Option<Role> {
    match right {
        Right::Join => Some(Role::Join),
        Right::Admin => Some(Role::Admin),
        Right::Operator => Some(Role::Operator),
        Right::Viewer => Some(Role::Viewer),
        Right::User(_) => Some(Role::User),
        Right::Restricted(_) => Some(Role::Restricted),
        Right::Open { .. } => None,
    }
}

/// Returns `None` for a deleted volume, because another volume may have taken its name.
pub(super) fn volume_name(catalogue: &Catalogue, volume: VolumeId) -> Option<String> {
    let volume = catalogue.volume(volume).filter(|it| !it.is_retained())?;
    (volume.phase == LifecyclePhase::Active).then(|| volume.name.to_string())
}

fn to_api(cluster: &Cluster, name: &str, grant: &Grant) -> GrantStatus {
    let catalogue = cluster.catalogue();
    let named = |id: &VolumeId| volume_name(&catalogue, *id).unwrap_or_else(|| id.to_string());
    let (volumes, read_only) = match &grant.right {
        Right::User(volume) => (vec![named(volume)], false),
        Right::Open { volumes, read_only } => (volumes.iter().map(named).collect(), *read_only),
        _ => (Vec::new(), false),
    };
    let time = |s: u64| format_time(s.saturating_mul(1000)).replace(".000Z", "Z");
    GrantStatus {
        name: name.to_owned(),
        role: role(&grant.right),
        volumes,
        read_only,
        created: time(grant.made_s),
        expires: Some(time(grant.until_s)).filter(|text| !text.is_empty()),
        expired: grant.until_s <= cluster.clock.read().reached_s(),
        generation: grant.generation,
        node: match &grant.right {
            Right::Restricted(node) => Some(node.clone()),
            _ => None,
        },
    }
}

pub(super) fn list(cluster: &Cluster, kind: GrantKind) -> Vec<GrantStatus> {
    let catalogue = cluster.catalogue();
    let all =
        catalogue.grants().iter().filter(|(_, it)| it.is_client() == (kind == GrantKind::Client));
    all.map(|(name, grant)| to_api(cluster, name, grant)).collect()
}

fn invalid(cause: impl Into<String>) -> ErrorBody {
    ErrorBody::new(ErrorCode::Invalid, cause, "")
}

fn internal(cause: TrustError) -> ErrorBody {
    ErrorBody::new(ErrorCode::Internal, cause, "")
}

/// When a new grant is made and when it expires; a duration of 0 means never.
async fn validity_s(context: &NodeContext, name: &str, lasts_s: u64) -> (u64, u64) {
    let clocks = clocks::read(&context.security).await;
    let made_s = context.cluster.catalogue().grants().safe_made_s(name, clocks);
    (made_s, if lasts_s == 0 { u64::MAX } else { clocks.now_s.saturating_add(lasts_s) })
}

/// Commits a change, and waits until every reachable node enforces it.
async fn change(context: &NodeContext, change: SecurityChange) -> ApiResult<()> {
    errors::propose(&context.cluster, Command::Security(change)).await?;
    security::propagate(&context.security).await;
    Ok(())
}

async fn add(context: &NodeContext, name: String, grant: Grant) -> ApiResult<GrantStatus> {
    Grants::check_name(&name).map_err(invalid)?;
    let shown = to_api(&context.cluster, &name, &grant);
    change(context, SecurityChange::Grant(name, grant)).await.map(|()| shown)
}

pub(super) async fn create_token(
    context: &NodeContext,
    create: CreateToken,
) -> ApiResult<NewToken> {
    let generation = auth::generation(context).await?;
    let catalogue = context.cluster.catalogue();
    let authority = catalogue.trust_store().authority().ok_or_else(auth::not_secure)?.key;
    let (right, lasts_s) = plan::token_terms(&catalogue, &create)?;
    let token = Token::generate(authority).map_err(internal)?;
    let (name, proof, token) = plan::token_identity(create, &token)?;
    let (made_s, until_s) = validity_s(context, &name, lasts_s).await;
    let grant = add(context, name, Grant { proof, right, made_s, until_s, generation }).await?;
    Ok(NewToken { grant, token })
}

pub(super) async fn create_client(
    context: &NodeContext,
    create: CreateClient,
) -> ApiResult<NewClient> {
    let generation = auth::require_secure(auth::generation(context).await?)?;
    let volumes =
        create.volumes.iter().map(|name| errors::volume(&context.cluster, name).map(|it| it.id));
    let right =
        Right::Open { volumes: volumes.collect::<Result<_, _>>()?, read_only: create.read_only };
    let lasts_s = create.lasts_s.unwrap_or(plan::DEFAULT_TTL_S);
    let (made_s, until_s) = validity_s(context, &create.name, lasts_s).await;
    let files = context.security.gate.key_store().certify_client(&create.name, made_s, until_s);
    let files = files.map_err(internal)?;
    let grant = Grant { proof: files.fingerprint, right, made_s, until_s, generation };
    let grant = add(context, create.name, grant).await?;
    let (authority, certificate, key) = (files.authority, files.certificate, Secret(files.key));
    Ok(NewClient { grant, authority, certificate, key })
}

pub(super) async fn revoke(context: &NodeContext, kind: GrantKind, name: String) -> ApiResult<()> {
    Grants::check_name(&name).map_err(invalid)?;
    errors::catch_up(&context.cluster).await?;
    plan::require_listed(&list(&context.cluster, kind), kind, &name)?;
    change(context, SecurityChange::Revoke(name)).await
}
