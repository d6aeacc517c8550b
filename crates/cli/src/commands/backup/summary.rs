//! What `status`, `volume list` and `volume show` say about backups.

use super::tables::{lag, progress};
use crate::{
    args::{Output, time},
    commands::duration,
    table::fields,
};
use holdfast_api::{
    client::Client,
    types::{Cause, Transfer, TransferKind, VolumeBackups, VolumeFilter, VolumeStatus},
};

pub(super) fn now_ms() -> u64 {
    jiff::Timestamp::now().as_millisecond().try_into().unwrap_or(0)
}

/// The transfers that a table of `volumes` shows. A caller whose role cannot list them gets none.
pub(crate) async fn transfers(
    client: &Client,
    volumes: &[VolumeStatus],
    output: Output,
) -> Vec<Transfer> {
    if output == Output::Json || volumes.iter().all(|it| it.backups == VolumeBackups::default()) {
        return Vec::new();
    }
    client.transfers(VolumeFilter::default()).await.unwrap_or_default()
}

fn find<'a>(
    all: &'a [Transfer],
    volume: &VolumeStatus,
    kind: TransferKind,
) -> Option<&'a Transfer> {
    all.iter().find(|it| it.volume == volume.name && it.kind == kind)
}

fn age(at_ms: u64) -> String {
    duration(now_ms().saturating_sub(at_ms) / 1000)
}

/// Returns a short summary of a volume's backup state for a table cell.
pub(crate) fn cell(volume: &VolumeStatus, all: &[Transfer]) -> String {
    let (backups, mut parts) = (&volume.backups, Vec::new());
    let with_lag = |word: &str, kind| match find(all, volume, kind).and_then(|it| it.lag_ms) {
        Some(lag_ms) => format!("{word} (lag {})", lag(lag_ms)),
        None => word.to_owned(),
    };
    if backups.restoring {
        parts.push("restoring".to_owned());
    } else if backups.standby {
        parts.push(with_lag("standby", TransferKind::Standby));
    } else if backups.protected_to.is_some() {
        parts.push(with_lag("protected", TransferKind::Protection));
    }
    parts.extend(
        backups.last_ms.values().max().map(|last_ms| format!("backup {} ago", age(*last_ms))),
    );
    let has = |cause| volume.conditions.iter().any(|it| it.cause == cause);
    if has(Cause::BackupDamage) {
        parts.push("DAMAGED".to_owned());
    } else if has(Cause::BackupTransfer) || has(Cause::Drill) {
        parts.push("FAILING".to_owned());
    } else if has(Cause::BackupDiverged) {
        parts.push("DIVERGED".to_owned());
    }
    parts.join(", ")
}

/// The lines of `volume show`.
pub(crate) fn lines(volume: &VolumeStatus, all: &[Transfer]) -> String {
    let (backups, mut lines) = (&volume.backups, Vec::new());
    let state = |kind| find(all, volume, kind).map(|it| format!(": {}", progress(it)));
    let state = |kind| state(kind).unwrap_or_default();
    let source = backups.restored_from.as_deref().unwrap_or("a backup target");
    // A backup's name is never a number, so a numeric suffix is a timestamp.
    let timed = source.split_once('@').and_then(|(volume, at)| Some((volume, at.parse().ok()?)));
    let source = match timed {
        Some((volume, at_ms)) => format!("{volume} as of {}", time::show_exact(at_ms)),
        None => source.to_owned(),
    };
    if backups.restoring {
        lines.push(("restoring", format!("from {source}{}", state(TransferKind::Restore))));
    } else if backups.standby {
        lines.push(("standby", format!("of {source}{}", state(TransferKind::Standby))));
    } else if backups.restored_from.is_some() {
        lines.push(("restored", format!("from {source}")));
    }
    if let Some(target) = &backups.protected_to {
        lines.push(("protected", format!("to {target}{}", state(TransferKind::Protection))));
    }
    for (target, error) in &backups.drill_errors {
        lines.push(("drill", format!("FAILED in {target}: {error}")));
    }
    for (target, &at_ms) in &backups.last_ms {
        let (time, age) = (time::show(at_ms), age(at_ms));
        lines.push(("backup", format!("the newest in {target} is of {time}, {age} ago")));
    }
    for (target, error) in &backups.errors {
        lines.push(("backup", format!("FAILING in {target}: {error}")));
    }
    for (target, damage) in &backups.damage {
        lines.push(("backup", format!("DAMAGED in {target}: {damage}")));
    }
    for (target, ids) in &backups.other_lines {
        let ids = ids.join(", ");
        lines.push(("backup", format!("DIVERGED in {target}: another copy has written {ids}")));
    }
    for transfer in all.iter().filter(|it| it.volume == volume.name) {
        let error = transfer.error.as_ref().filter(|it| backups.errors.values().all(|e| e != *it));
        lines.extend(error.map(|error| ("error", error.clone())));
    }
    fields(&lines)
}
