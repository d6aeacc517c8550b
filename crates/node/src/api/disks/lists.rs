//! Keeps the lists of disks that this node opens at its next start.

use crate::context::NodeContext;
use holdfast_api::types::{ApiResult, ErrorBody, ErrorCode};
use std::{io, path::PathBuf};
use tokio::task::spawn_blocking;

/// Refuses a change of this node's disks that its next start would not know of.
pub(super) async fn require_writable(context: &NodeContext) -> ApiResult<()> {
    let added = context.added_disks.clone();
    let written = spawn_blocking(move || added.rewrite()).await;
    written.map_err(io::Error::from).flatten().map_err(|error| {
        let node = &context.cluster.me.name;
        let message = format!("node {node} cannot write its list of disks: {error}");
        let remedy = "repair its data directory, or free space for it";
        ErrorBody::new(ErrorCode::Unavailable, message, remedy)
    })
}

/// Removes a disk from the persistent disk lists, so that the next start does not open it.
pub(super) async fn forget(context: &NodeContext, path: PathBuf) {
    // The parts that stay open must keep reporting the damaged one.
    if !context.disks.is_partly_open(&path) {
        context.disks.forget_unopened(&path);
    }
    let (added, known) = (context.added_disks.clone(), context.known_disks.clone());
    let owned = path.clone();
    let forgotten = spawn_blocking(move || added.remove(&owned).and_then(|_| known.forget(&owned)));
    let forgotten = forgotten.await.map_err(io::Error::other).flatten();
    if let Err(error) = forgotten {
        tracing::warn!(path = %path.display(), %error, "cannot update the disk list; the next start will open a removed disk");
    }
}
