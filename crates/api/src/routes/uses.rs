//! Volumes that several nodes use, and nodes that give theirs back.

use super::{Daemon, EXPECT, Said, parse, query::query};
use crate::types::{AttachVolume, Changed, ErrorBody, Expect, ReleaseVolume};
use axum::{
    Json,
    body::Bytes,
    extract::{Path, State},
    http::Uri,
};

/// Gives a volume to a node beside others that share it. Answers when it is served.
#[utoipa::path(post, path = "/v1/volumes/{name}/share", tag = "volumes",
    params(("name" = String, Path), Expect), request_body = AttachVolume,
    responses((status = 200, body = Changed), (status = "default", body = ErrorBody)))]
pub(crate) async fn share_volume(
    State(daemon): Daemon,
    Path(name): Path<String>,
    uri: Uri,
    body: Bytes,
) -> Said<Changed> {
    let (expect, asked) = (query(&uri, EXPECT)?, parse(&body)?);
    daemon.share_volume(name, expect, asked).await.map(Json)
}

/// Takes a volume from one node, if that has it; the last one detaches it. Does not wait for a node that is gone.
#[utoipa::path(post, path = "/v1/volumes/{name}/release", tag = "volumes",
    params(("name" = String, Path), Expect), request_body = ReleaseVolume,
    responses((status = 200, body = Changed), (status = "default", body = ErrorBody)))]
pub(crate) async fn release_volume(
    State(daemon): Daemon,
    Path(name): Path<String>,
    uri: Uri,
    body: Bytes,
) -> Said<Changed> {
    let (expect, asked) = (query(&uri, EXPECT)?, parse(&body)?);
    daemon.release_volume(name, expect, asked).await.map(Json)
}
