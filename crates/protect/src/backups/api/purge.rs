//! Deletes a whole stored volume, unless something suggests that it is in use (ADR 0068).

mod plan;

use super::{Opened, failed, invalid, stored};
use holdfast_api::types::{ErrorBody, PurgeStoredVolume, StoredVolume};
use holdfast_types::VolumeId;

pub async fn purge(
    opened: &Opened<'_>,
    purge: PurgeStoredVolume,
) -> Result<StoredVolume, ErrorBody> {
    let Opened { backups, cluster, name, target } = opened;
    opened.writable()?;
    let Ok(id) = purge.id.parse::<VolumeId>() else {
        let found = stored::list(opened, Some(purge.id.clone())).await?;
        let found = found.iter().filter(|it| it.error.is_none());
        let ids: String =
            found.map(|it| format!("; {} is of cluster {}", it.id, it.owner)).collect();
        return Err(invalid(format!("give the stored volume's id instead of a name{ids}")));
    };
    let timeline = opened.read(id).await.map_err(failed)?.timeline;
    timeline.root.owner.ok_or_else(|| stored::not_found(name, &format!("volume {id}")))?;
    let described = stored::stored_volume(name.as_str(), id, Ok(&timeline));
    let what = format!("stored volume {} ({id})", described.settings.name);
    let own_volume = backups.own_volume(&timeline.root);
    let facts = plan::Facts { id, target: name, cluster: &described.owner, own_volume };
    let refused = |refusal: plan::Refusal| refusal.into_error(&what);
    plan::check_unused(&cluster.catalogue(), &facts, &purge).map_err(refused)?;
    if !purge.force {
        let now_ms = target.with_half_reserve().confirmed_ms().await.map_err(failed)?;
        plan::check_abandoned(now_ms.saturating_sub(timeline.last_written_ms()))
            .map_err(refused)?;
    }
    target.with_half_reserve().repository(id).purge(&timeline).await.map_err(failed)?;
    backups.record_listing(name, id).await;
    cluster.events.record(format!("backup target {name}: {what} was purged"));
    Ok(described)
}
