//! Keeps a request on the line that it means, if two copies of a cluster have written (ADR 0123).

use super::{Opened, conflict, failed, stored::Stored};
use holdfast_api::types::{ErrorBody, RestoreVolume};
use holdfast_backup::Root;
use holdfast_types::VolumeId;

/// Separates the line of this cluster's volume `source` from any other, before a state is chosen.
pub(super) async fn separate(opened: &Opened<'_>, source: &str) -> Result<(), ErrorBody> {
    let catalogue = opened.cluster.catalogue();
    let by_id = || {
        let id = source.parse().ok()?;
        catalogue.volumes_with_backups().find(|it| it.repository(&opened.name) == id)
    };
    let Some(volume) = catalogue.find_volume(source).or_else(by_id) else { return Ok(()) };
    opened.backups.compare_lines(volume.id, &opened.name).await.map(drop).map_err(failed)
}

/// Refuses to substitute another line for the requested one. Returns a warning if there are others.
pub(super) async fn check(
    opened: &Opened<'_>,
    stored: &Stored,
    request: &RestoreVolume,
) -> Result<Option<String>, ErrorBody> {
    let meant = request.source.parse().ok().or_else(|| opened.local_repository(&request.source));
    let is_other = is_other_line(opened, stored, meant).await?;
    if let Some(name) = &request.backup {
        let id = stored.timeline.id();
        return Ok(is_other.then(|| {
            format!("another copy of the cluster has made backup {name}, in stored volume {id}")
        }));
    }
    check_state(stored, request, is_other)?;
    let (others, _) = others(opened, &stored.timeline.root).await;
    let others = (!others.is_empty()).then(|| {
        format!("another copy of its cluster has stored other states as {}", others.join(", "))
    });
    Ok(others.or_else(|| unknown_backup(opened, stored).filter(|_| request.at_ms.is_none())))
}

/// Decides for a request that names no backup. `is_other` says that `stored` is not the line it means.
fn check_state(stored: &Stored, request: &RestoreVolume, is_other: bool) -> Result<(), ErrorBody> {
    let (source, id) = (&request.source, stored.timeline.id());
    if is_other {
        let message = format!(
            "only stored volume {id}, which another copy of the cluster continues, has that state \
             of volume {source}"
        );
        let remedy = "choose another time, or give that id instead; see `holdfast backup list`";
        return Err(conflict(message, remedy));
    }
    if request.standby && stored.timeline.repository().id() != id {
        let message = format!("stored volume {id} has had no backup since it left another line");
        let remedy = "make a backup in its cluster first, or restore it without a standby";
        return Err(conflict(message, remedy));
    }
    Ok(())
}

/// The other lines of `root` that have a state, and when any was last written. One that cannot be read
/// counts as the latest.
pub(super) async fn others(opened: &Opened<'_>, root: &Root) -> (Vec<String>, u64) {
    let (mut ids, mut written_ms) = (Vec::new(), 0);
    for other in root.other_lines() {
        let line = opened.read(other).await.ok().map(|it| it.timeline);
        if !line.as_ref().is_some_and(|it| it.root.is_empty()) {
            ids.push(other.to_string());
            written_ms = written_ms.max(line.map_or(u64::MAX, |it| it.last_written_ms()));
        }
    }
    (ids, written_ms)
}

/// A warning, if the newest backup follows one of this cluster's volume, which has not begun it. A copy
/// that wrote while this cluster was off cannot be told from a future that a rollback has lost.
fn unknown_backup(opened: &Opened<'_>, stored: &Stored) -> Option<String> {
    let catalogue = opened.cluster.catalogue();
    let volume = catalogue.find_volume(&stored.name())?;
    let (recent, backups) =
        (volume.recent_backup_jobs(&opened.name), stored.timeline.root.listed());
    let (newest, earlier) = backups.split_last()?;
    (!recent.contains(&newest.id) && earlier.iter().any(|it| recent.contains(&it.id))).then(|| {
        format!(
            "this cluster has no record of the newest backup, {}; a copy of its machines may have made it",
            newest.name
        )
    })
}

/// The refusal to delete a backup of the other line `id` by the name of this cluster's volume.
pub(super) fn undeletable(id: VolumeId, name: &str) -> ErrorBody {
    let message =
        format!("backup {name} belongs to {id}, which another copy of the cluster continues");
    let remedy = format!("check `holdfast backup list`; to delete it, name it as {id}@{name}");
    conflict(message, remedy)
}

/// Whether `stored` and `meant` are different lines of one volume.
pub(super) async fn is_other_line(
    opened: &Opened<'_>,
    stored: &Stored,
    meant: Option<VolumeId>,
) -> Result<bool, ErrorBody> {
    let first = stored.timeline.root.first_line();
    let Some(meant) = meant.filter(|it| first.is_some() && *it != stored.timeline.id()) else {
        return Ok(false);
    };
    Ok(opened.read(meant).await.map_err(failed)?.timeline.root.first_line() == first)
}
