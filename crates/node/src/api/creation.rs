//! Proposes the creation of a volume.

use crate::cluster::Cluster;
use holdfast_meta::{Creation, ProposeError};

/// Creates a volume with its settings. Below feature level 8 that takes several entries, so a task
/// proposes them, which continues if the client disconnects.
pub(super) async fn propose(cluster: &Cluster, new: Creation) -> Result<(), ProposeError> {
    let (cluster, (create, settings)) =
        (cluster.clone(), new.into_commands(cluster.meta.feature_level()));
    let task = tokio::spawn(async move {
        cluster.propose(create).await?;
        for setting in settings {
            cluster.propose(setting).await?;
        }
        Ok(())
    });
    task.await.unwrap_or(Err(ProposeError::Unknown))
}
