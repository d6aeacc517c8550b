//! Proposes the creation of a volume.

use crate::cluster::{Claims, Cluster};
use holdfast_meta::{Creation, InitialSetting, ProposeError};

/// Creates a volume with its settings. Below feature level 8 that takes several entries, so a task
/// proposes them, which continues if the client disconnects.
pub(super) async fn propose(cluster: &Cluster, new: Creation) -> Result<(), ProposeError> {
    let (id, is_reserved) = (new.volume.id, new.settings.contains(&InitialSetting::Reserve));
    let (cluster, (create, settings)) =
        (cluster.clone(), new.lower(cluster.meta.feature_level(), false));
    let task = tokio::spawn(async move {
        let claims =
            if is_reserved { cluster.claim_for(id, &create).await? } else { Claims::default() };
        if let Err(error) = cluster.propose(create).await {
            claims.release(&cluster).await;
            return Err(error);
        }
        for setting in settings {
            cluster.propose(setting).await?;
        }
        Ok(())
    });
    task.await.unwrap_or(Err(ProposeError::Unknown))
}
