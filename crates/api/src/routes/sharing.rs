//! Volumes that several nodes use, and nodes that give theirs back.

use super::{EXPECT, JsonResult, ServiceState, parse, query::query};
use crate::types::{AttachVolume, Changed, ErrorBody, Expect, ReleaseVolume};
use axum::{
    Json,
    body::Bytes,
    extract::{Path, State},
    http::Uri,
};

/// Attaches a volume to a node in shared mode, alongside other nodes. Returns when it is served.
#[utoipa::path(post, path = "/v1/volumes/{name}/share", tag = "volumes",
    params(("name" = String, Path), Expect), request_body = AttachVolume,
    responses((status = 200, body = Changed), (status = "default", body = ErrorBody)))]
pub(crate) async fn share_volume(
    State(daemon): ServiceState,
    Path(name): Path<String>,
    uri: Uri,
    body: Bytes,
) -> JsonResult<Changed> {
    let (expect, asked) = (query(&uri, EXPECT)?, parse(&body)?);
    daemon.share_volume(name, expect, asked).await.map(Json)
}

/// Releases a volume from one node, if that node has it. Releasing the last node detaches the volume. Does not wait for
/// an unreachable node.
#[utoipa::path(post, path = "/v1/volumes/{name}/release", tag = "volumes",
    params(("name" = String, Path), Expect), request_body = ReleaseVolume,
    responses((status = 200, body = Changed), (status = "default", body = ErrorBody)))]
pub(crate) async fn release_volume(
    State(daemon): ServiceState,
    Path(name): Path<String>,
    uri: Uri,
    body: Bytes,
) -> JsonResult<Changed> {
    let (expect, asked) = (query(&uri, EXPECT)?, parse(&body)?);
    daemon.release_volume(name, expect, asked).await.map(Json)
}
