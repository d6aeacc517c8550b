//! Keeps the data directory fit for the next start (ADR 0041).
//!
//! The node has the content of the marker, the disk lists, the keys and the metadata store in
//! memory or open, so it writes back whichever of them is deleted. It writes nothing if the path no
//! longer names the directory that it locked, and reports a fault instead.

use super::{DataDir, MARKER, marker_text};
use crate::{cluster::context::NodeContext, storage::disks::monitor::CHECK_INTERVAL};
use holdfast_io::{FileIdentity, crashsafe};
use std::{io, path::Path, sync::PoisonError};
use tokio::{task::spawn_blocking, time::sleep};

/// Writes `content` to `file` if the file is missing or empty. Returns whether it did. Blocks.
pub(crate) fn restore_file(file: &Path, content: &[u8]) -> io::Result<bool> {
    let is_lost = match file.metadata() {
        Ok(found) => found.len() == 0,
        Err(error) if error.kind() == io::ErrorKind::NotFound => true,
        Err(error) => return Err(error),
    };
    if is_lost {
        crashsafe::atomic_write(file, content)?;
    }
    Ok(is_lost)
}

/// Returns a future that runs until it is dropped.
pub(crate) fn run(member: NodeContext, data: &DataDir) -> impl Future<Output = ()> + use<> {
    let (path, identity) = (data.path.clone(), data.identity);
    async move {
        loop {
            sleep(CHECK_INTERVAL).await;
            let restored = restore(&member, &path, identity).await;
            let path = path.display();
            if restored == Ok(true) {
                tracing::warn!(%path, "restored files that had vanished from the data directory");
                member.events.record(format!("data directory {path}: restored missing files"));
            }
            let fault = restored.err().map(|cause| {
                format!(
                    "its data directory {path} would not survive a restart: {cause}; put it back, or drain the node \
                     before it restarts"
                )
            });
            let mut known = member.data_dir_fault.lock().unwrap_or_else(PoisonError::into_inner);
            if let (None, Some(fault)) = (&*known, &fault) {
                tracing::error!("{fault}");
                member.events.record(format!("node {}: {fault}", member.me.name));
            }
            *known = fault;
        }
    }
}

/// Returns whether any file had to be written.
async fn restore(
    member: &NodeContext,
    path: &Path,
    identity: FileIdentity,
) -> Result<bool, String> {
    let (node, path) = (member.clone(), path.to_owned());
    let files = spawn_blocking(move || {
        if FileIdentity::at(&path)? != identity {
            return Err(io::Error::other("the path now names another directory"));
        }
        let marker = restore_file(&path.join(MARKER), marker_text(node.me.id).as_bytes())?;
        Ok(marker
            | node.added_disks.restore()?
            | node.known_disks.restore()?
            | node.security.restore()?)
    });
    let files =
        files.await.map_err(io::Error::from).flatten().map_err(|error| error.to_string())?;
    Ok(files | member.meta.restore_store().await.map_err(|error| error.to_string())?)
}
