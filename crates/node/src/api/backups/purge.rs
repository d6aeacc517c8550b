//! Deletes a whole stored volume, unless something suggests that it is in use (ADR 0068).

use super::{Opened, failed, invalid, stored};
use holdfast_api::types::{ErrorBody, ErrorCode, PurgeStoredVolume, Reason, StoredVolume};
use holdfast_meta::Volume;
use holdfast_types::VolumeId;

/// An owner counts as alive for this long after a write, which covers a weekly schedule.
const ALIVE_DAYS: u64 = 8;

pub(super) async fn purge(
    opened: &Opened<'_>,
    purge: PurgeStoredVolume,
) -> Result<StoredVolume, ErrorBody> {
    let Opened { context, name, target } = opened;
    opened.writable()?;
    let Ok(id) = purge.id.parse::<VolumeId>() else {
        let found = stored::list(opened, Some(purge.id.clone())).await?;
        let found = found.iter().filter(|it| it.error.is_none());
        let ids: String =
            found.map(|it| format!("; {} is of cluster {}", it.id, it.owner)).collect();
        return Err(invalid(format!("give the stored volume's id instead of a name{ids}")));
    };
    let timeline = opened.read(id).await.map_err(failed)?.timeline;
    let owner =
        timeline.root.owner.ok_or_else(|| stored::not_found(name, &format!("volume {id}")))?;
    let described = stored::stored_volume(name.as_str(), id, Ok(&timeline));
    let what = format!("stored volume {} ({id})", described.settings.name);
    let refuse = |cause: String, remedy: &str| {
        Err(ErrorBody::new(ErrorCode::Conflict, format!("{what} {cause}"), remedy)
            .because(Reason::InUse))
    };

    let (catalogue, is_ours) =
        (context.cluster.catalogue(), owner == context.backups.owner(owner.volume));
    let uses_it = |volume: &&Volume| {
        let writes = volume.backups.protection.as_ref().is_some_and(|it| it.target == *name)
            || !catalogue.backup_jobs(volume.id, name).is_empty();
        writes && volume.repository(name) == id
            || volume.stored_inflow().is_some_and(|it| it.repository == id)
    };
    if let Some(user) = catalogue.volumes_with_backups().find(uses_it) {
        let remedy = "end its backup, protection, restore or standby first";
        return refuse(format!("is in use by volume {}", user.name), remedy);
    }
    let needs_it = |it: &&Volume| it.unfinished_restore().is_some_and(|it| it.repository == id);
    if let Some(user) = catalogue.trash().find(needs_it) {
        let remedy = "undelete that volume to finish its restore, or purge it from the trash";
        return refuse(format!("is in use by volume {}", user.described_name()), remedy);
    }
    if purge.cluster.map_or(!is_ours, |given| given != described.owner) {
        let remedy = "if that cluster no longer needs it, give the cluster's id with --cluster";
        return refuse(format!("belongs to cluster {}", described.owner), remedy);
    }
    if !purge.force {
        let remedy = "give --force to delete all its backups anyway";
        if let Some(volume) = catalogue.volume(owner.volume).filter(|_| is_ours) {
            let cause = match volume.other_lines(name).contains(&id) {
                true => format!("is the line of another copy of volume {}", volume.name),
                false => format!("belongs to volume {}, which exists", volume.name),
            };
            return refuse(cause, remedy);
        }
        let now_ms = target.with_half_reserve().confirmed_ms().await.map_err(failed)?;
        if now_ms.saturating_sub(timeline.last_written_ms()) < ALIVE_DAYS * 86_400_000 {
            return refuse(
                format!("was written in the last {ALIVE_DAYS} days, and may be in use"),
                remedy,
            );
        }
    }
    target.with_half_reserve().repository(id).purge(&timeline).await.map_err(failed)?;
    context.backups.record_listing(name, id).await;
    context.cluster.events.record(format!("backup target {name}: {what} was purged"));
    Ok(described)
}
