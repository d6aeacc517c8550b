//! Extends the object locks of this cluster's stored volumes, after each collection.

use super::Backups;
use holdfast_backup::{Result, Target};

/// Returns one sentence for each failure.
pub(super) async fn extend(backups: &Backups, target: &Target) -> Vec<String> {
    let extended = extend_each(backups, target).await;
    extended.unwrap_or_else(|error| vec![format!("cannot extend object locks: {error}")])
}

async fn extend_each(backups: &Backups, target: &Target) -> Result<Vec<String>> {
    let mut problems = Vec::new();
    let Some(lock) = target.default_lock().await? else { return Ok(problems) };
    for id in target.repositories().await? {
        let repository = target.repository(id);
        let extended = async {
            match repository.root().await?.owner {
                Some(owner) if owner == backups.owner(owner.volume) => {
                    repository.extend_locks(lock).await
                }
                _ => Ok(()),
            }
        };
        if let Err(error) = extended.await {
            problems.push(format!("volume {id}: cannot extend its object locks: {error}"));
        }
    }
    Ok(problems)
}
