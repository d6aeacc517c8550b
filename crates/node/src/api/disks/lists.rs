//! Keeps the lists of disks that this node opens at its next start.

use crate::context::NodeContext;
use holdfast_api::types::{ErrorBody, ErrorCode};
use holdfast_local::NodeError;
use std::path::PathBuf;

/// Refuses a change of this node's disks that its next start would not know of.
pub(super) async fn require_writable(context: &NodeContext) -> Result<(), ErrorBody> {
    let added = context.added_disks.clone();
    let written = tokio::task::spawn_blocking(move || added.rewrite()).await;
    written.map_err(std::io::Error::from).flatten().map_err(|error| {
        let node = &context.cluster.me.name;
        let message = format!("node {node} cannot write its list of disks: {error}");
        ErrorBody::new(
            ErrorCode::Unavailable,
            message,
            "repair its data directory, or free space for it",
        )
    })
}

/// Runs `work` on the blocking thread pool.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, NodeError> + Send + 'static,
) -> Result<T, NodeError> {
    let done = tokio::task::spawn_blocking(work).await;
    done.unwrap_or_else(|error| {
        let source = std::io::Error::other(error);
        Err(NodeError::System { what: "an internal task of the node failed", source })
    })
}

/// Removes a disk from the persistent disk lists, so that the next start does not open it.
pub(super) async fn forget(context: &NodeContext, path: PathBuf) {
    // The parts that stay open must keep reporting the damaged one.
    if !context.disks.is_partly_open(&path) {
        context.disks.forget_unopened(&path);
    }
    let (added, opened, disk) =
        (context.added_disks.clone(), context.known_disks.clone(), path.clone());
    let forgotten = tokio::task::spawn_blocking(move || {
        added.remove(&disk)?;
        opened.forget(&disk)
    });
    let forgotten = forgotten.await;
    let forgotten = forgotten.unwrap_or_else(|error| Err(std::io::Error::other(error)));
    if let Err(error) = forgotten {
        tracing::warn!(path = %path.display(), %error, "cannot update the disk list; the next start will open a removed disk");
    }
}
