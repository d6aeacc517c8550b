//! Creates, lists and revokes API tokens and client credentials.

use super::auth;
use crate::context::NodeContext;
use holdfast_api::{
    GrantKind,
    types::{
        CreateClient, CreateToken, ErrorBody, ErrorCode, GrantStatus, NewClient, NewToken, Role,
        Secret,
    },
};
use holdfast_cluster::{
    Cluster, PROPOSE_MAX,
    api::errors,
    security::{self, clocks},
};
use holdfast_local::clock::format_time;
use holdfast_meta::{Catalogue, Command, LifecyclePhase, Node, SecurityChange};
use holdfast_trust::{Clocks, Fingerprint, Grant, Grants, Right, Token, TrustError};
use holdfast_types::VolumeId;

/// The default lifetime of a join token, which is long enough to start several nodes.
const JOIN_TOKEN_TTL_S: u64 = 3600;
/// The default lifetime of other grants. It is also the maximum for a join token, the most
/// privileged kind.
const DEFAULT_TTL_S: u64 = 365 * 86_400;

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
    catalogue
        .volume(volume)
        .filter(|it| it.phase == LifecyclePhase::Active && !it.is_retained())
        .map(|it| it.name.to_string())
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

/// When a new grant expires; a duration of 0 means never.
fn until_s(clocks: Clocks, lasts_s: u64) -> u64 {
    if lasts_s == 0 { u64::MAX } else { clocks.now_s.saturating_add(lasts_s) }
}

/// Commits a change, and waits until every reachable node enforces it.
async fn change(context: &NodeContext, change: SecurityChange) -> Result<(), ErrorBody> {
    context
        .cluster
        .propose(Command::Security(change))
        .await
        .map_err(|error| errors::refused(&context.cluster, error))?;
    security::propagate(&context.security).await;
    Ok(())
}

async fn add(context: &NodeContext, name: String, grant: Grant) -> Result<GrantStatus, ErrorBody> {
    Grants::check_name(&name).map_err(invalid)?;
    let shown = to_api(&context.cluster, &name, &grant);
    change(context, SecurityChange::Grant(name, grant)).await.map(|()| shown)
}

pub(super) async fn create_token(
    context: &NodeContext,
    create: CreateToken,
) -> Result<NewToken, ErrorBody> {
    let generation = auth::generation(context).await?;
    let authority =
        context.cluster.catalogue().trust_store().authority().ok_or_else(auth::not_secure)?.key;
    if create.role != Role::Restricted && (create.node.is_some() || create.hash.is_some()) {
        return Err(invalid("only a token with the role restricted accepts a node or a hash"));
    }
    let right = match (create.role, &create.volume) {
        (Role::User, Some(volume)) => Right::User(errors::volume(&context.cluster, volume)?.id),
        (Role::User, None) | (_, Some(_)) => {
            return Err(invalid(
                "a token with the role user needs a volume, and other roles do not accept one \
                 (--role user --volume NAME)",
            ));
        }
        (Role::Join, None) => Right::Join,
        (Role::Restricted, None) => {
            let needs = || invalid("a token with the role restricted needs a node (--node NAME)");
            let node = create.node.clone().ok_or_else(needs)?;
            Node::check_name(&node).map_err(|error| invalid(error.to_string()))?;
            Right::Restricted(node)
        }
        (Role::Admin, None) => Right::Admin,
        (Role::Operator, None) => Right::Operator,
        (Role::Viewer, None) => Right::Viewer,
    };
    let lasts_s = match (create.role, create.lasts_s) {
        (Role::Join, None) => JOIN_TOKEN_TTL_S,
        (Role::Join, Some(lasts_s)) if !(1..=DEFAULT_TTL_S).contains(&lasts_s) => {
            return Err(invalid("a join token must expire within 365 days"));
        }
        (_, lasts_s) => lasts_s.unwrap_or(DEFAULT_TTL_S),
    };
    let token = Token::generate(authority).map_err(internal)?;
    let (hash, token) = match create.hash.as_deref().map(Fingerprint::from_hex) {
        Some(Some(hash)) => (hash, Secret::default()),
        Some(None) => return Err(invalid("a token's hash has 64 hexadecimal digits")),
        None => (token.fingerprint(), Secret(token.reveal())),
    };
    let proof = create.node.as_deref().map_or(hash, |node| hash.bound_to(node));
    let name =
        create.name.unwrap_or_else(|| format!("{}-{:.8}", create.role.as_str(), proof.to_string()));
    let clocks = clocks::read(&context.security).await;
    let made_s = context.cluster.catalogue().grants().safe_made_s(&name, clocks);
    let until_s = until_s(clocks, lasts_s);
    let grant = add(context, name, Grant { proof, right, made_s, until_s, generation }).await?;
    Ok(NewToken { grant, token })
}

pub(super) async fn create_client(
    context: &NodeContext,
    create: CreateClient,
) -> Result<NewClient, ErrorBody> {
    let generation @ 1.. = auth::generation(context).await? else {
        return Err(auth::not_secure());
    };
    let volumes =
        create.volumes.iter().map(|name| errors::volume(&context.cluster, name).map(|it| it.id));
    let right =
        Right::Open { volumes: volumes.collect::<Result<_, _>>()?, read_only: create.read_only };
    let clocks = clocks::read(&context.security).await;
    let made_s = context.cluster.catalogue().grants().safe_made_s(&create.name, clocks);
    let until_s = until_s(clocks, create.lasts_s.unwrap_or(DEFAULT_TTL_S));
    let files = context
        .security
        .gate
        .key_store()
        .certify_client(&create.name, made_s, until_s)
        .map_err(internal)?;
    let grant = Grant { proof: files.fingerprint, right, made_s, until_s, generation };
    let grant = add(context, create.name, grant).await?;
    Ok(NewClient {
        grant,
        authority: files.authority,
        certificate: files.certificate,
        key: Secret(files.key),
    })
}

pub(super) async fn revoke(
    context: &NodeContext,
    kind: GrantKind,
    name: String,
) -> Result<(), ErrorBody> {
    Grants::check_name(&name).map_err(invalid)?;
    context
        .cluster
        .meta
        .read_barrier(PROPOSE_MAX)
        .await
        .map_err(|error| errors::refused(&context.cluster, error))?;
    if list(&context.cluster, kind).iter().all(|grant| grant.name != name) {
        let (kind, remedy) = match kind {
            GrantKind::Client => ("client", "see `holdfast client list`"),
            GrantKind::Token => ("token", "see `holdfast token list`"),
        };
        return Err(ErrorBody::new(
            ErrorCode::NotFound,
            format!("there is no {kind} {name}"),
            remedy,
        ));
    }
    change(context, SecurityChange::Revoke(name)).await
}
