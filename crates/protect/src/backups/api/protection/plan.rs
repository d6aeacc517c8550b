//! Decides what a change of protection entails, and what state a protection has. This module performs
//! no I/O.

use crate::backups::{api::stored, detached};
use holdfast_api::types::{ProtectionState as State, ProtectionStatus, TimeSpan};
use holdfast_backup::{Owner, Timeline};
use holdfast_cluster::peer::TransferReport;
use holdfast_meta::{Catalogue, Protection, TargetName, Volume};
use holdfast_types::VolumeId;

/// What follows the command.
pub(super) struct Consequences {
    /// The targets whose stored settings change, each with its new retention.
    pub(super) notes: Vec<(TargetName, Option<u64>)>,
    pub(super) event: Option<String>,
}

/// `protection` is the wanted target and retention.
pub(super) fn change(volume: &Volume, protection: Option<&(TargetName, u64)>) -> Consequences {
    let event = match (protection, &volume.backups.protection) {
        (Some((target, _)), None) => {
            Some(format!("its writes are shipped to {target} from now on"))
        }
        (None, Some(_)) => Some("its protection is turned off".to_owned()),
        _ => None,
    };
    let is_abandoned = |old: &&TargetName| protection.is_none_or(|(new, _)| new != *old);
    let old_target = volume.backups.protection.as_ref().map(|it| &it.target).filter(is_abandoned);
    let is_new = old_target.is_some() || volume.backups.protection.is_none();
    let begun = protection.filter(|_| is_new && volume.inflow().is_none());
    let notes =
        [old_target.map(|it| (it.clone(), None)), begun.map(|it| (it.0.clone(), Some(it.1)))];
    Consequences { notes: notes.into_iter().flatten().collect(), event }
}

/// What the shipper and the target have answered.
pub(super) struct Facts {
    pub(super) report: Option<TransferReport>,
    pub(super) timeline: Result<Timeline, String>,
    /// The volume, as its stored volume should name it.
    pub(super) owner: Owner,
    /// Whether the comparison with the lines of other copies has just interrupted the log.
    pub(super) has_changed: bool,
    pub(super) other_lines: Vec<VolumeId>,
}

pub(super) fn status(
    catalogue: &Catalogue,
    volume: &Volume,
    protection: &Protection,
    Facts { report, timeline, owner, has_changed, other_lines }: Facts,
) -> ProtectionStatus {
    let restorable = timeline.as_ref().map(stored::spans).unwrap_or_default();
    let has_other_owner = timeline.as_ref().is_ok_and(|it| it.root.check_owner(owner).is_err());
    // The error of a base that is being retried is recorded with the volume.
    let base_error = catalogue.backup_failure(volume, &protection.target).map(str::to_owned);
    let base_error = base_error.filter(|_| protection.needs_base);
    let error = report.as_ref().and_then(|it| it.error.clone()).or(base_error);
    let is_superseded = has_other_owner || report.as_ref().is_some_and(|it| it.superseded);
    let lacks_base = timeline.as_ref().is_ok_and(|it| !it.is_last_run_restorable());
    let state = match &report {
        _ if is_superseded => State::Superseded,
        _ if error.is_some() => State::Behind,
        _ if protection.needs_base => State::Starting,
        Some(report) if report.needs_base || lacks_base => State::Starting,
        Some(report) if report.lag_ms > Some(ProtectionStatus::CURRENT_LAG_MS) => State::Behind,
        Some(_) if has_changed => State::Starting,
        Some(_) if !other_lines.is_empty() => State::Diverged,
        Some(_) => State::Current,
        None if catalogue.engine_node(volume).is_some() => State::Unknown,
        // A planned switch waits for `idle`, so only a target that answers can justify it.
        None if timeline.as_ref().is_ok_and(|it| detached::is_shipped(volume, it)) => State::Idle,
        None => State::Behind,
    };
    let problem = timeline.map_or_else(Some, |it| it.problems().first().map(ToString::to_string));
    let gap = |pair: &[TimeSpan]| TimeSpan {
        from_ms: pair[0].until_ms + 1,
        until_ms: pair[1].from_ms.saturating_sub(1),
    };
    let diverged = other_lines
        .first()
        .map(|line| format!("another copy of this cluster has stored other states as {line}"));
    ProtectionStatus {
        target: protection.target.to_string(),
        keep_s: protection.keep_s,
        state,
        lag_ms: report.and_then(|it| it.lag_ms),
        error: error.or(problem).or(diverged),
        gaps: restorable.windows(2).map(gap).filter(|gap| gap.from_ms <= gap.until_ms).collect(),
        restorable,
    }
}
