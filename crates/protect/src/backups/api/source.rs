//! Chooses the stored volume and the state that a restore means.

use super::{
    Opened, conflict, failed, lines,
    stored::{self, Stored},
    transfers,
};
use crate::backups::protect::is_protected_in;
use holdfast_api::types::{ErrorBody, ErrorCode, Reason, RestoreVolume, StoredVolume};
use holdfast_backup::{Point, Timeline, is_future};
use holdfast_cluster::{
    peer::{BackupQuery, TransferReport, TransferRole},
    runner::Retry,
};
use holdfast_local::clock::{format_time, now_ms};
use holdfast_meta::{TargetName, Volume};
use holdfast_types::VolumeId;
use holdfast_volumes::creation;
use std::time::Duration;
use tokio::time::timeout;

/// How long a restore waits for a running volume's log to reach the requested time.
const FLUSH_MAX: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The most recent spans that an error lists.
const SPANS_SHOWN: usize = 5;

/// Returns the stored volume, and a warning if the choice is in doubt.
pub(super) async fn choose(
    opened: &Opened<'_>,
    request: &RestoreVolume,
) -> Result<(Stored, Option<String>), ErrorBody> {
    let RestoreVolume { backup, at_ms, standby, .. } = request;
    if backup.is_none() && !standby {
        lines::separate(opened, &request.source).await?;
        flush(opened, &request.source, at_ms.unwrap_or_else(now_ms)).await;
    }
    let has = |timeline: &Timeline| match (backup, at_ms) {
        (Some(name), _) => timeline.root.backup(name).is_some(),
        (_, Some(at_ms)) => effective_time(opened, timeline, *at_ms).is_some(),
        _ => true,
    };
    let stored = opened.find(&request.source, has).await?;
    opened.check_rename(&request.source, &stored, backup.as_deref(), *at_ms).await?;
    let doubts = creation::both(lines::check(opened, &stored, request).await?, doubts(&stored));
    if at_ms.is_some() && !is_own(opened, &request.source, stored.timeline.id()) {
        check_cluster(&stored::list(opened, Some(request.source.clone())).await?, *at_ms)?;
    }
    Ok((stored, doubts))
}

/// A warning, if the target may have a state or a namesake that could not be read.
fn doubts(stored: &Stored) -> Option<String> {
    let damage = |it| format!("the target may have had a newer state: {it}");
    let unread = |id| format!("stored volume {id} cannot be read, and may have the same name");
    creation::both(stored.timeline.uncertainty().map(damage), stored.unread.map(unread))
}

/// Whether this cluster's volume `source` writes to the stored volume `id`, or is copied from it.
fn is_own(opened: &Opened<'_>, source: &str, id: VolumeId) -> bool {
    opened.cluster.catalogue().find_volume(source).is_some_and(|it| {
        it.repository(&opened.name) == id
            || it.stored_inflow().is_some_and(|it| it.repository == id)
    })
}

/// Refuses a point-in-time restore by name if several clusters had a volume of that name at that
/// time. It might otherwise restore the copy from a disaster recovery test.
fn check_cluster(namesakes: &[StoredVolume], at_ms: Option<u64>) -> Result<(), ErrorBody> {
    let lines = StoredVolume::divergence(namesakes, None, at_ms);
    let doubt = StoredVolume::ambiguity(namesakes, None, at_ms).or(lines);
    doubt.map_or(Ok(()), |it| Err(conflict(it, "give one of these ids instead of the name")))
}

/// If `source` is a protected volume of this cluster, asks its shipper to upload all writes up to
/// `at_ms`. This is best effort.
async fn flush(opened: &Opened<'_>, source: &str, at_ms: u64) {
    let volume = opened.cluster.catalogue().find_volume(source).cloned();
    let Some(volume) = volume.filter(|it| is_protected_in(it, &opened.name)) else { return };
    let (cluster, role) = (opened.cluster, TransferRole::Shipper);
    let ask = || transfers::report(cluster, &volume, role, BackupQuery::Flush(volume.id));
    let shipped = async {
        let mut poll = Retry::every(POLL_INTERVAL);
        while ask().await.is_some_and(|report| is_shipping_up_to(&report, at_ms)) {
            poll.again().await;
        }
        let needs_base = |it: &Volume| awaits_base(it, &opened.name);
        let mut catalogues = opened.cluster.meta.catalogue();
        let _ = catalogues.wait_for(|it| !it.volume(volume.id).is_some_and(needs_base)).await;
    };
    let _ = timeout(FLUSH_MAX, shipped).await;
}

/// Whether a shipper works, and has yet to reach `at_ms`.
fn is_shipping_up_to(report: &TransferReport, at_ms: u64) -> bool {
    (report.until_ms < at_ms || is_future(report.until_ms, now_ms())) && report.error.is_none()
}

/// Whether another copy of the cluster has interrupted the log, so that the last writes need a new base.
fn awaits_base(volume: &Volume, target: &TargetName) -> bool {
    !volume.other_lines(target).is_empty()
        && volume.backups.protection.as_ref().is_some_and(|it| it.needs_base)
}

/// Maps `at_ms` to a restorable time with the same contents. If a volume of this cluster has had no
/// engine since its log ended, any later time maps to the end of the log.
fn effective_time(opened: &Opened<'_>, timeline: &Timeline, at_ms: u64) -> Option<u64> {
    let owner = opened.backups.own_volume(&timeline.root).and_then(|it| opened.cluster.volume(it));
    let epoch = owner.map(|it| it.backups.stored_epoch(it.epoch));
    let stopped =
        timeline.stopped().filter(|(_, last)| Some(*last) == epoch && timeline.ends_by(at_ms));
    let (end_ms, spans) = (stopped.map(|(stopped_ms, _)| at_ms.min(stopped_ms)), timeline.spans());
    [at_ms].into_iter().chain(end_ms).find(|ms| spans.iter().any(|span| span.contains(ms)))
}

/// The state of `stored` that `request` names.
pub(super) async fn point(
    opened: &Opened<'_>,
    stored: &Stored,
    request: &RestoreVolume,
) -> Result<Point, ErrorBody> {
    let (timeline, volume) = (&stored.timeline, &request.source);
    if let Some(name) = &request.backup {
        let missing = || stored::not_found(&opened.name, &format!("backup {volume}@{name}"));
        return timeline.root.backup(name).map(Point::from).ok_or_else(missing);
    }
    let Some(at_ms) = request.at_ms else { return timeline.newest().await.map_err(failed) };
    match effective_time(opened, timeline, at_ms) {
        Some(at_ms) => timeline.at(at_ms).await.map_err(failed),
        None => Err(unrestorable(timeline, volume, at_ms)),
    }
}

/// The refusal of a time that the log does not cover. It lists the nearest spans.
fn unrestorable(timeline: &Timeline, volume: &str, at_ms: u64) -> ErrorBody {
    let mut spans = timeline.spans();
    spans.sort_by_key(|span| span.start().abs_diff(at_ms).min(span.end().abs_diff(at_ms)));
    spans.truncate(SPANS_SHOWN);
    spans.sort_by_key(|span| *span.start());
    let show = |from_ms, until_ms| format!("{} to {}", format_time(from_ms), format_time(until_ms));
    let shown = Vec::from_iter(spans.iter().map(|it| show(*it.start(), *it.end())));
    let remedy = match shown.is_empty() {
        true => "it has no log; restore one of its backups".to_owned(),
        false => format!("the nearest restorable times are {}", shown.join(", and ")),
    };
    let message = format!("volume {volume} cannot be restored to {}", format_time(at_ms));
    ErrorBody::new(ErrorCode::NotFound, message, remedy).because(Reason::NoBackup)
}
