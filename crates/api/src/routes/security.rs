//! Keys, tokens, clients and the audit.

use super::{
    JsonResult, ServiceState, parse,
    query::{ListResult, PageQuery, SinceQuery, query},
};
use crate::{
    GrantKind,
    server::ConnectionContext,
    types::{
        AuditEntry, CreateClient, CreateToken, ErrorBody, GrantStatus, NewClient, NewToken,
        Rewrapped, Secured,
    },
};
use axum::{
    Extension, Json,
    body::Bytes,
    extract::{Path, State},
    http::Uri,
};

/// Secures the cluster while volumes are in use. Returns when its nodes accept only TLS.
#[utoipa::path(post, path = "/v1/cluster/secure", tag = "security",
    responses((status = 200, body = Secured), (status = "default", body = ErrorBody)))]
pub(crate) async fn secure_cluster(
    State(daemon): ServiceState,
    Extension(visit): Extension<ConnectionContext>,
) -> JsonResult<Secured> {
    daemon.secure(visit.origin.is_private()).await.map(Json)
}

/// Rotates the keys of all nodes and of the certificate authority. Returns when the old keys are no longer valid.
#[utoipa::path(post, path = "/v1/cluster/rotate-keys", tag = "security",
    responses((status = 200, body = Secured), (status = "default", body = ErrorBody)))]
pub(crate) async fn rotate_keys(State(daemon): ServiceState) -> JsonResult<Secured> {
    daemon.rotate_keys().await.map(Json)
}

/// Rewraps the keys of all encrypted volumes with this node's first wrapping key.
#[utoipa::path(post, path = "/v1/cluster/rewrap", tag = "security",
    responses((status = 200, body = Vec<Rewrapped>), (status = "default", body = ErrorBody)))]
pub(crate) async fn rewrap(State(daemon): ServiceState) -> JsonResult<Vec<Rewrapped>> {
    daemon.rewrap().await.map(Json)
}

/// Lists all tokens.
#[utoipa::path(get, path = "/v1/tokens", tag = "security", params(PageQuery),
    responses((status = 200, body = Vec<GrantStatus>), (status = "default", body = ErrorBody)))]
pub(crate) async fn list_tokens(State(daemon): ServiceState, uri: Uri) -> ListResult<GrantStatus> {
    let page: PageQuery = query(&uri, PageQuery::REMEDY)?;
    page.of(daemon.grants(GrantKind::Token).await?, |grant| grant.name.clone())
}

/// Creates a token. Its secret is returned only once.
#[utoipa::path(post, path = "/v1/tokens", tag = "security", request_body = CreateToken,
    responses((status = 200, body = NewToken), (status = "default", body = ErrorBody)))]
pub(crate) async fn create_token(State(daemon): ServiceState, body: Bytes) -> JsonResult<NewToken> {
    daemon.create_token(parse(&body)?).await.map(Json)
}

/// Revokes a token.
#[utoipa::path(delete, path = "/v1/tokens/{name}", tag = "security", params(("name" = String, Path)),
    responses((status = 200), (status = "default", body = ErrorBody)))]
pub(crate) async fn revoke_token(
    State(daemon): ServiceState,
    Path(name): Path<String>,
) -> JsonResult<()> {
    daemon.revoke(GrantKind::Token, name).await.map(Json)
}

/// Lists all NBD clients that have a certificate.
#[utoipa::path(get, path = "/v1/clients", tag = "security", params(PageQuery),
    responses((status = 200, body = Vec<GrantStatus>), (status = "default", body = ErrorBody)))]
pub(crate) async fn list_clients(State(daemon): ServiceState, uri: Uri) -> ListResult<GrantStatus> {
    let page: PageQuery = query(&uri, PageQuery::REMEDY)?;
    page.of(daemon.grants(GrantKind::Client).await?, |grant| grant.name.clone())
}

/// Creates a key and certificate for an NBD client. They are returned only once.
#[utoipa::path(post, path = "/v1/clients", tag = "security", request_body = CreateClient,
    responses((status = 200, body = NewClient), (status = "default", body = ErrorBody)))]
pub(crate) async fn create_client(
    State(daemon): ServiceState,
    body: Bytes,
) -> JsonResult<NewClient> {
    daemon.create_client(parse(&body)?).await.map(Json)
}

/// Revokes the certificate of an NBD client, and ends its connections.
#[utoipa::path(delete, path = "/v1/clients/{name}", tag = "security", params(("name" = String, Path)),
    responses((status = 200), (status = "default", body = ErrorBody)))]
pub(crate) async fn revoke_client(
    State(daemon): ServiceState,
    Path(name): Path<String>,
) -> JsonResult<()> {
    daemon.revoke(GrantKind::Client, name).await.map(Json)
}

/// Lists audit log entries, oldest first. For each node and kind, returns the first 1000 from `since_ms` on, or the
/// latest 1000 without it.
#[utoipa::path(get, path = "/v1/audit", tag = "security", params(SinceQuery),
    responses((status = 200, body = Vec<AuditEntry>), (status = "default", body = ErrorBody)))]
pub(crate) async fn audit(State(daemon): ServiceState, uri: Uri) -> ListResult<AuditEntry> {
    let SinceQuery { since_ms, limit, after } = query(&uri, SinceQuery::REMEDY)?;
    let key = |it: &AuditEntry| format!("{:020}\0{}\0{:020}", it.at_ms, it.node, it.number);
    PageQuery { limit, after }.of(daemon.audit(since_ms).await?, key)
}
