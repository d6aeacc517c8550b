//! Formats the new drives that may be divided, once the node knows its cluster's feature level.

use crate::context::NodeContext;
use holdfast_cluster::PROPOSE_MAX;
use holdfast_engine::runtime::DiskChangeError;
use holdfast_local::{
    NodeError,
    disks::{self, CandidateDisk},
};
use holdfast_meta::FeatureLevel;
use std::io;
use tokio::task::spawn_blocking;

/// Formats and opens the drives of a node that has joined its cluster, and has not registered yet.
pub(super) async fn open_all(
    context: &NodeContext,
    drives: Vec<CandidateDisk>,
) -> Result<(), NodeError> {
    let meta = &context.cluster.meta;
    if !drives.is_empty() && meta.feature_level() < FeatureLevel::V7 {
        // The node may not have applied a rise yet. Without a quorum, the drives stay whole.
        let _ = meta.read_barrier(PROPOSE_MAX).await;
    }
    for drive in drives {
        let (config, is_required) = (drive.config.clone(), drive.is_required);
        match open(context, drive).await {
            Ok(()) => {}
            Err(error) if is_required => return Err(error),
            Err(error) => {
                tracing::error!(%error, "starting without a new disk");
                context.disks.add_unopened(config, error.to_string());
            }
        }
    }
    Ok(())
}

async fn open(context: &NodeContext, candidate: CandidateDisk) -> Result<(), NodeError> {
    let level = context.cluster.meta.feature_level();
    let (path, store) = (candidate.config.path.clone(), context.config.store.clone());
    let failed = |source| NodeError::DiskOpen { path: path.clone(), source };
    let divided = spawn_blocking(move || {
        let parts = disks::parts_of_new(&candidate.config, &store, level);
        disks::divide(candidate, &store, parts)
    });
    let drive = divided.await.map_err(|error| failed(error.into()))??;
    let (shards, store) = (&context.cluster.shard, &context.config.store);
    let added = disks::add_to_shards(shards, drive, store, &context.disks, false);
    let id = added.await.map_err(|error| match error {
        DiskChangeError::Build(error) => error,
        error => failed(io::Error::other(error.to_string())),
    })?;
    context.known_disks.record([(path.clone(), id)]).map_err(failed)
}
