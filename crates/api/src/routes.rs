//! The handlers: each takes a request apart and passes it to the [`Service`]. What
//! stands in front of them is what `/openapi.json` says.

mod access;
mod browser;
pub(crate) mod placement;
mod query;
pub(crate) mod security;
pub(crate) mod sharing;

use crate::{
    Caller, Service,
    types::{
        AddDisk, AttachVolume, Changed, ClusterExport, CreateVolume, DiskStatus, ErrorBody,
        ErrorCode, Event, Expect, JoinCluster, MoveVolume, NodeStatus, Reason, RecoverVolume,
        Recovery, RelayVolume, ResizeVolume, Role, SetDuty, SetReplicas, Status, StrayVolume,
        VerifyReport, Version, VolumePhase, VolumeStatus,
    },
};
use axum::{
    Extension, Json, Router,
    body::Bytes,
    extract::{Path, RawQuery, State},
    http::{HeaderValue, StatusCode, Uri, header},
    middleware,
    response::{IntoResponse, Response},
    routing::{delete, get, post},
};
use holdfast_trust::{FAILURES_SPAN_S, redact};
use query::{ListResult, PageQuery, SinceQuery, query};
use serde::de::DeserializeOwned;
use std::sync::Arc;

type ServiceState = State<Arc<dyn Service>>;
type JsonResult<T> = Result<Json<T>, ErrorBody>;

/// Every path of the API; [`crate::server`] serves it on a listener.
pub fn router(service: Arc<dyn Service>) -> Router {
    Router::new()
        .route("/healthz", get(healthz))
        .route("/readyz", get(readyz))
        .route("/openapi.json", get(async || Json(crate::openapi())))
        .route("/metrics", get(metrics))
        .route("/v1/version", get(version))
        .route("/v1/status", get(status))
        .route("/v1/events", get(events))
        .route("/v1/cluster/export", get(export_cluster))
        .route("/v1/cluster/rebalance", post(placement::rebalance))
        .route("/v1/volumes", get(list_volumes).post(create_volume))
        .route("/v1/volumes/{name}", get(show_volume).delete(delete_volume))
        .route("/v1/volumes/{name}/resize", post(resize_volume))
        .route("/v1/volumes/{name}/attach", post(attach_volume))
        .route("/v1/volumes/{name}/detach", post(detach_volume))
        .route("/v1/volumes/{name}/share", post(sharing::share_volume))
        .route("/v1/volumes/{name}/release", post(sharing::release_volume))
        .route("/v1/volumes/{name}/move", post(move_volume))
        .route("/v1/volumes/{name}/relay", post(relay_volume))
        .route("/v1/volumes/{name}/replicas", post(set_replicas))
        .route("/v1/volumes/{name}/placement", post(placement::set_placement))
        .route("/v1/volumes/{name}/recover", get(show_recovery).post(recover_volume))
        .route("/v1/volumes/{name}/scrub", post(scrub_volume))
        .route("/v1/volumes/{name}/verify", post(verify_volume))
        .route("/v1/strays", get(list_strays))
        .route("/v1/strays/{volume}", post(adopt_volume))
        .route("/v1/nodes", get(list_nodes))
        .route("/v1/nodes/join", post(join_cluster))
        .route("/v1/nodes/{node}", delete(remove_node))
        .route("/v1/nodes/{node}/duty", post(set_duty))
        .route("/v1/nodes/{node}/tags", post(placement::tag_node))
        .route("/v1/nodes/{node}/drain", get(placement::preview_drain))
        .route("/v1/disks", get(list_disks).post(add_disk))
        .route("/v1/disks/{disk}", delete(remove_disk))
        .route("/v1/disks/{disk}/tags", post(placement::tag_disk))
        .route("/v1/disks/{disk}/limits", post(placement::set_disk_limits))
        .route(
            "/v1/disks/{disk}/drain",
            get(placement::preview_disk_drain)
                .post(placement::drain_disk)
                .delete(placement::cancel_disk_drain),
        )
        .route("/v1/cluster/secure", post(security::secure_cluster))
        .route("/v1/cluster/rotate-keys", post(security::rotate_keys))
        .route("/v1/cluster/rewrap", post(security::rewrap))
        .route("/v1/tokens", get(security::list_tokens).post(security::create_token))
        .route("/v1/tokens/{name}", delete(security::revoke_token))
        .route("/v1/clients", get(security::list_clients).post(security::create_client))
        .route("/v1/clients/{name}", delete(security::revoke_client))
        .route("/v1/audit", get(security::audit))
        .fallback(async || {
            let remedy = "see /openapi.json for the available paths";
            ErrorBody::new(ErrorCode::NotFound, "there is no such path", remedy)
                .because(Reason::NoPath)
        })
        .method_not_allowed_fallback(async || {
            let remedy = "see /openapi.json for the supported methods";
            ErrorBody::new(ErrorCode::Invalid, "the path does not support this method", remedy)
        })
        .layer(middleware::from_fn_with_state(service.clone(), access::check))
        .with_state(service)
}

impl IntoResponse for ErrorBody {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.code.http_status());
        let status = status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let body = Self { message: redact(&self.message), remedy: redact(&self.remedy), ..self };
        // RFC 9110 §15.5.2, RFC 6585 §4.
        let more = match body.code {
            ErrorCode::Unauthorized => {
                Some([(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"))])
            }
            ErrorCode::TooManyTries => Some([(header::RETRY_AFTER, FAILURES_SPAN_S.into())]),
            _ => None,
        };
        (status, more, Extension(body.clone()), Json(body)).into_response()
    }
}

/// The body of a request; nothing is the same as `{}`. Unlike axum's own extractor it
/// wants no header and answers in the API's form.
fn parse<T: DeserializeOwned>(body: &Bytes) -> Result<T, ErrorBody> {
    let body: &[u8] = if body.is_empty() { b"{}" } else { body };
    serde_json::from_slice(body).map_err(|error| {
        let message = format!("the request body is invalid: {error}");
        ErrorBody::new(ErrorCode::Invalid, message, "see /openapi.json for its schema")
    })
}

/// What there may be in the query of a change of a volume.
const EXPECT: &str = "give if_id=, if_free=true, if_node=, if_attachment= or if_epoch=";

/// Liveness check: succeeds while the process responds.
#[utoipa::path(get, path = "/healthz", tag = "health", responses((status = 200)))]
pub(crate) async fn healthz() -> StatusCode {
    StatusCode::OK
}

/// Readiness check: succeeds when the node is part of a cluster and is serving.
#[utoipa::path(get, path = "/readyz", tag = "health",
    responses((status = 200), (status = 503, body = ErrorBody)))]
pub(crate) async fn readyz(State(daemon): ServiceState) -> JsonResult<()> {
    daemon.ready().await.map(Json)
}

/// Returns this node's metrics in the Prometheus text format.
#[utoipa::path(get, path = "/metrics", tag = "health",
    responses((status = 200, body = String, content_type = "text/plain"), (status = "default", body = ErrorBody)))]
pub(crate) async fn metrics(State(daemon): ServiceState) -> Result<impl IntoResponse, ErrorBody> {
    let page = daemon.metrics().await?;
    Ok(([(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], page))
}

/// Returns this node's program and protocol versions.
#[utoipa::path(get, path = "/v1/version", tag = "cluster", responses((status = 200, body = Version)))]
pub(crate) async fn version(State(daemon): ServiceState) -> Json<Version> {
    Json(daemon.version())
}

/// Returns the cluster, nodes, disks and volumes as this node sees them. A `user` token sees the nodes and its own
/// volume.
#[utoipa::path(get, path = "/v1/status", tag = "cluster",
    responses((status = 200, body = Status), (status = "default", body = ErrorBody)))]
pub(crate) async fn status(
    State(daemon): ServiceState,
    Extension(caller): Extension<Caller>,
) -> JsonResult<Status> {
    let mut status = daemon.status().await?;
    if caller.role == Role::User {
        status.volumes.retain(|it| {
            it.phase == VolumePhase::Active && caller.volume.as_ref() == Some(&it.name)
        });
        status.disks.clear();
        status.security.warnings.clear();
    }
    Ok(Json(status))
}

/// Lists events, oldest first, with at most 1000 from each node.
#[utoipa::path(get, path = "/v1/events", tag = "cluster", params(SinceQuery),
    responses(
        (status = 200, body = Vec<Event>, headers(("holdfast-continue" = String, description = "Continuation token for the next page"))),
        (status = "default", body = ErrorBody),
    ))]
pub(crate) async fn events(State(daemon): ServiceState, uri: Uri) -> ListResult<Event> {
    let SinceQuery { since_ms, limit, after } = query(&uri, SinceQuery::REMEDY)?;
    let key = |event: &Event| format!("{:020}\0{}\0{:020}", event.at_ms, event.node, event.number);
    PageQuery { limit, after }.of(daemon.events(since_ms).await?, key)
}

/// Exports the catalogue as a file from which a lost metadata group can be recovered.
#[utoipa::path(get, path = "/v1/cluster/export", tag = "cluster",
    responses((status = 200, body = ClusterExport), (status = "default", body = ErrorBody)))]
pub(crate) async fn export_cluster(State(daemon): ServiceState) -> JsonResult<ClusterExport> {
    daemon.export().await.map(Json)
}

/// Lists all volumes.
#[utoipa::path(get, path = "/v1/volumes", tag = "volumes", params(PageQuery),
    responses(
        (status = 200, body = Vec<VolumeStatus>, headers(("holdfast-continue" = String, description = "Continuation token for the next page"))),
        (status = "default", body = ErrorBody),
    ))]
pub(crate) async fn list_volumes(
    State(daemon): ServiceState,
    uri: Uri,
) -> ListResult<VolumeStatus> {
    let page: PageQuery = query(&uri, PageQuery::REMEDY)?;
    page.of(daemon.volumes().await?, |volume| format!("{}\0{}", volume.name, volume.id))
}

/// Creates a volume. Returns when a quorum of its replicas is ready.
#[utoipa::path(post, path = "/v1/volumes", tag = "volumes", request_body = CreateVolume,
    responses((status = 200, body = Changed), (status = "default", body = ErrorBody)))]
pub(crate) async fn create_volume(State(daemon): ServiceState, body: Bytes) -> JsonResult<Changed> {
    let asked = parse(&body)?;
    daemon.create_volume(asked).await.map(Json)
}

/// Returns one volume.
#[utoipa::path(get, path = "/v1/volumes/{name}", tag = "volumes", params(("name" = String, Path)),
    responses((status = 200, body = VolumeStatus), (status = "default", body = ErrorBody)))]
pub(crate) async fn show_volume(
    State(daemon): ServiceState,
    Path(name): Path<String>,
) -> JsonResult<VolumeStatus> {
    daemon.volume(name).await.map(Json)
}

/// Deletes a volume with all its data. Refused while it is attached.
#[utoipa::path(delete, path = "/v1/volumes/{name}", tag = "volumes", params(("name" = String, Path), Expect),
    responses((status = 200), (status = "default", body = ErrorBody)))]
pub(crate) async fn delete_volume(
    State(daemon): ServiceState,
    Path(name): Path<String>,
    uri: Uri,
) -> JsonResult<()> {
    let expect = query(&uri, EXPECT)?;
    daemon.delete_volume(name, expect).await.map(Json)
}

/// Grows a volume. Clients see the new size when they reconnect.
#[utoipa::path(post, path = "/v1/volumes/{name}/resize", tag = "volumes",
    params(("name" = String, Path), Expect), request_body = ResizeVolume,
    responses((status = 200, body = Changed), (status = "default", body = ErrorBody)))]
pub(crate) async fn resize_volume(
    State(daemon): ServiceState,
    Path(name): Path<String>,
    uri: Uri,
    body: Bytes,
) -> JsonResult<Changed> {
    let expect = query(&uri, EXPECT)?;
    let asked = parse(&body)?;
    daemon.resize_volume(name, expect, asked).await.map(Json)
}

/// Attaches a volume to a node, taking it from another node if necessary. Returns when it is served.
#[utoipa::path(post, path = "/v1/volumes/{name}/attach", tag = "volumes",
    params(("name" = String, Path), Expect), request_body = AttachVolume,
    responses((status = 200, body = Changed), (status = "default", body = ErrorBody)))]
pub(crate) async fn attach_volume(
    State(daemon): ServiceState,
    Path(name): Path<String>,
    uri: Uri,
    body: Bytes,
) -> JsonResult<Changed> {
    let expect = query(&uri, EXPECT)?;
    let asked = parse(&body)?;
    daemon.attach_volume(name, expect, asked).await.map(Json)
}

/// Detaches a volume. Returns when its engine has stopped.
#[utoipa::path(post, path = "/v1/volumes/{name}/detach", tag = "volumes",
    params(("name" = String, Path), Expect),
    responses((status = 200, body = Changed), (status = "default", body = ErrorBody)))]
pub(crate) async fn detach_volume(
    State(daemon): ServiceState,
    Path(name): Path<String>,
    uri: Uri,
) -> JsonResult<Changed> {
    let expect = query(&uri, EXPECT)?;
    daemon.detach_volume(name, expect).await.map(Json)
}

/// Moves a volume's engine to another node while clients stay connected. Returns when it is serving there.
#[utoipa::path(post, path = "/v1/volumes/{name}/move", tag = "volumes",
    params(("name" = String, Path)), request_body = MoveVolume,
    responses((status = 200, body = Changed), (status = "default", body = ErrorBody)))]
pub(crate) async fn move_volume(
    State(daemon): ServiceState,
    Path(name): Path<String>,
    body: Bytes,
) -> JsonResult<Changed> {
    let asked = parse(&body)?;
    daemon.move_volume(name, asked).await.map(Json)
}

/// Starts or stops relaying, in which an additional node serves an attached volume by forwarding I/O to its engine.
#[utoipa::path(post, path = "/v1/volumes/{name}/relay", tag = "volumes",
    params(("name" = String, Path)), request_body = RelayVolume,
    responses((status = 200, body = Changed), (status = "default", body = ErrorBody)))]
pub(crate) async fn relay_volume(
    State(daemon): ServiceState,
    Path(name): Path<String>,
    body: Bytes,
) -> JsonResult<Changed> {
    let asked = parse(&body)?;
    daemon.relay_volume(name, asked).await.map(Json)
}

/// Sets a volume's replica count. Replicas are added and removed online.
#[utoipa::path(post, path = "/v1/volumes/{name}/replicas", tag = "volumes",
    params(("name" = String, Path)), request_body = SetReplicas,
    responses((status = 200, body = Changed), (status = "default", body = ErrorBody)))]
pub(crate) async fn set_replicas(
    State(daemon): ServiceState,
    Path(name): Path<String>,
    body: Bytes,
) -> JsonResult<Changed> {
    let asked = parse(&body)?;
    daemon.set_replicas(name, asked).await.map(Json)
}

/// Shows the state of each replica of a volume, and what recovering from that replica alone would lose.
#[utoipa::path(get, path = "/v1/volumes/{name}/recover", tag = "volumes",
    params(("name" = String, Path)),
    responses((status = 200, body = Recovery), (status = "default", body = ErrorBody)))]
pub(crate) async fn show_recovery(
    State(daemon): ServiceState,
    Path(name): Path<String>,
) -> JsonResult<Recovery> {
    daemon.recovery(name).await.map(Json)
}

/// Recovers a volume from one replica after a majority is permanently lost. Writes that only the other replicas held
/// are lost, and those replicas never rejoin. Refused while no recovery is needed.
#[utoipa::path(post, path = "/v1/volumes/{name}/recover", tag = "volumes",
    params(("name" = String, Path)), request_body = RecoverVolume,
    responses((status = 200, body = Changed), (status = "default", body = ErrorBody)))]
pub(crate) async fn recover_volume(
    State(daemon): ServiceState,
    Path(name): Path<String>,
    body: Bytes,
) -> JsonResult<Changed> {
    let asked = parse(&body)?;
    daemon.recover_volume(name, asked).await.map(Json)
}

/// Lists orphaned volumes, which have replicas on disks but are missing from the recovered catalogue.
#[utoipa::path(get, path = "/v1/strays", tag = "volumes", params(PageQuery),
    responses(
        (status = 200, body = Vec<StrayVolume>, headers(("holdfast-continue" = String, description = "Continuation token for the next page"))),
        (status = "default", body = ErrorBody),
    ))]
pub(crate) async fn list_strays(State(daemon): ServiceState, uri: Uri) -> ListResult<StrayVolume> {
    let page: PageQuery = query(&uri, PageQuery::REMEDY)?;
    page.of(daemon.orphans().await?, |stray| stray.id.clone())
}

/// Adopts an orphaned volume by id or name. It can be attached once a majority of its replicas is available.
#[utoipa::path(post, path = "/v1/strays/{volume}", tag = "volumes",
    params(("volume" = String, Path)),
    responses((status = 200, body = Changed), (status = "default", body = ErrorBody)))]
pub(crate) async fn adopt_volume(
    State(daemon): ServiceState,
    Path(volume): Path<String>,
) -> JsonResult<Changed> {
    daemon.adopt_volume(volume).await.map(Json)
}

/// Schedules a background scrub that reads and compares a volume's replicas, and repairs bad blocks.
#[utoipa::path(post, path = "/v1/volumes/{name}/scrub", tag = "volumes",
    params(("name" = String, Path)),
    responses((status = 200, body = Changed), (status = "default", body = ErrorBody)))]
pub(crate) async fn scrub_volume(
    State(daemon): ServiceState,
    Path(name): Path<String>,
) -> JsonResult<Changed> {
    daemon.scrub_volume(name).await.map(Json)
}

/// Compares the block presence and checksums of all replicas of a volume at one LSN. Returns when they have been read
/// completely.
#[utoipa::path(post, path = "/v1/volumes/{name}/verify", tag = "volumes",
    params(("name" = String, Path)),
    responses((status = 200, body = VerifyReport), (status = "default", body = ErrorBody)))]
pub(crate) async fn verify_volume(
    State(daemon): ServiceState,
    Path(name): Path<String>,
) -> JsonResult<VerifyReport> {
    daemon.verify_volume(name).await.map(Json)
}

/// Lists all nodes.
#[utoipa::path(get, path = "/v1/nodes", tag = "nodes", params(PageQuery),
    responses(
        (status = 200, body = Vec<NodeStatus>, headers(("holdfast-continue" = String, description = "Continuation token for the next page"))),
        (status = "default", body = ErrorBody),
    ))]
pub(crate) async fn list_nodes(State(daemon): ServiceState, uri: Uri) -> ListResult<NodeStatus> {
    let page: PageQuery = query(&uri, PageQuery::REMEDY)?;
    page.of(daemon.nodes().await?, |node| format!("{}\0{}", node.name, node.id))
}

/// Joins this node to a cluster.
#[utoipa::path(post, path = "/v1/nodes/join", tag = "nodes", request_body = JoinCluster,
    responses((status = 200, body = Vec<NodeStatus>), (status = "default", body = ErrorBody)))]
pub(crate) async fn join_cluster(
    State(daemon): ServiceState,
    body: Bytes,
) -> JsonResult<Vec<NodeStatus>> {
    let asked = parse(&body)?;
    daemon.join(asked).await.map(Json)
}

/// Sets a node's scheduling state, to cordon it, drain it or return it to service.
#[utoipa::path(post, path = "/v1/nodes/{node}/duty", tag = "nodes",
    params(("node" = String, Path)), request_body = SetDuty,
    responses((status = 200, body = NodeStatus), (status = "default", body = ErrorBody)))]
pub(crate) async fn set_duty(
    State(daemon): ServiceState,
    Path(node): Path<String>,
    body: Bytes,
) -> JsonResult<NodeStatus> {
    let asked = parse(&body)?;
    daemon.set_scheduling_state(node, asked).await.map(Json)
}

/// Removes a node from the cluster, by name or id.
#[utoipa::path(delete, path = "/v1/nodes/{node}", tag = "nodes",
    params(("node" = String, Path), ("force" = Option<bool>, Query, description = "Set if the node is permanently lost")),
    responses((status = 200), (status = "default", body = ErrorBody)))]
pub(crate) async fn remove_node(
    State(daemon): ServiceState,
    Path(node): Path<String>,
    RawQuery(query): RawQuery,
) -> JsonResult<()> {
    let force = match query.as_deref() {
        None | Some("" | "force=false") => false,
        Some("force=true" | "force" | "force=") => true,
        Some(other) => {
            let message = format!("{other:?} is not a valid query for this path");
            return Err(ErrorBody::new(ErrorCode::Invalid, message, "give force=true or nothing"));
        }
    };
    daemon.remove_node(node, force).await.map(Json)
}

/// Lists all disks.
#[utoipa::path(get, path = "/v1/disks", tag = "disks", params(PageQuery),
    responses(
        (status = 200, body = Vec<DiskStatus>, headers(("holdfast-continue" = String, description = "Continuation token for the next page"))),
        (status = "default", body = ErrorBody),
    ))]
pub(crate) async fn list_disks(State(daemon): ServiceState, uri: Uri) -> ListResult<DiskStatus> {
    let page: PageQuery = query(&uri, PageQuery::REMEDY)?;
    page.of(daemon.disks().await?, |disk| format!("{}\0{}\0{}", disk.node, disk.path, disk.id))
}

/// Adds a disk to this node, and formats it if it is blank.
#[utoipa::path(post, path = "/v1/disks", tag = "disks", request_body = AddDisk,
    responses((status = 200, body = DiskStatus), (status = "default", body = ErrorBody)))]
pub(crate) async fn add_disk(State(daemon): ServiceState, body: Bytes) -> JsonResult<DiskStatus> {
    let asked = parse(&body)?;
    daemon.add_disk(asked).await.map(Json)
}

/// Removes a disk that holds no replicas.
#[utoipa::path(delete, path = "/v1/disks/{disk}", tag = "disks", params(("disk" = String, Path)),
    responses((status = 200), (status = "default", body = ErrorBody)))]
pub(crate) async fn remove_disk(
    State(daemon): ServiceState,
    Path(disk): Path<String>,
) -> JsonResult<()> {
    daemon.remove_disk(disk).await.map(Json)
}
