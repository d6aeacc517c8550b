//! Extends the object locks of this cluster's stored volumes, after each collection.

use super::Backups;
use holdfast_backup::{Result, Target};

/// Returns one sentence for each stored volume that has failed.
pub(super) async fn extend(backups: &Backups, target: &Target) -> Result<Vec<String>> {
    let mut problems = Vec::new();
    let Some(lock) = target.default_lock().await? else { return Ok(problems) };
    for id in target.repositories().await? {
        let repository = target.repository(id);
        let extended = async {
            let is_ours = backups.own_volume(&*repository.root().await?).is_some();
            if is_ours { repository.extend_locks(lock).await } else { Ok(()) }
        };
        if let Err(error) = extended.await {
            problems.push(format!("volume {id}: cannot extend its object locks: {error}"));
        }
    }
    Ok(problems)
}
