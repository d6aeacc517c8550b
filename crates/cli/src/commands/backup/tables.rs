//! Formats targets, backups, transfers and protection for a terminal.

use super::Listed;
use crate::{
    args::time,
    commands::{duration, failing},
    table::{Table, fields, or_blank},
};
use holdfast_api::types::{
    BackupStatus, BackupTargetStatus, ProtectionState, ProtectionStatus, TimeSpan, Transfer,
    TransferKind,
};
use holdfast_types::size;
use std::time::Duration;

fn interval(seconds: u64) -> String {
    humantime::format_duration(Duration::from_secs(seconds)).to_string()
}

pub(super) fn lag(lag_ms: u64) -> String {
    match lag_ms {
        0..10_000 => format!("{}.{} s", lag_ms / 1000, lag_ms % 1000 / 100),
        _ => duration(lag_ms / 1000),
    }
}

pub(super) fn span(span: &TimeSpan) -> String {
    format!("{} to {}", time::show_exact(span.from_ms), time::show_exact(span.until_ms))
}

pub(super) fn full_name(backup: &BackupStatus) -> String {
    format!("{}@{}", backup.volume, backup.name)
}

pub(super) fn targets(targets: &[BackupTargetStatus]) -> String {
    Table::of(targets)
        .text("TARGET", |it| &it.name)
        .text("URL", |it| &it.url)
        .text("ENDPOINT", |it| or_blank(&it.endpoint))
        .text("ACCESS", |it| if it.read_only { "read-only" } else { "read-write" })
        .number("RATE", |it| or_blank(it.rate_bytes.map(|rate| format!("{}/s", size::show(rate)))))
        .text("GRACE", |it| interval(it.grace_s))
        .text("KEY", |it| &it.key_id)
        .text("WRAPPED BY", |it| or_blank(&it.wrapped_by))
        .to_string()
}

fn state(backup: &BackupStatus) -> String {
    let uploaded = if backup.damaged { "DAMAGED" } else { "complete" };
    if backup.complete { uploaded } else { "uploading" }.to_owned()
}

/// A row for each backup. The ids appear if a name stands for several stored volumes.
pub(super) fn backups<'a>(backups: impl Iterator<Item = &'a BackupStatus> + Clone) -> String {
    let mut ids = std::collections::BTreeMap::new();
    let is_ambiguous = backups
        .clone()
        .any(|it| *ids.entry((&it.target, &it.volume)).or_insert(&it.volume_id) != &it.volume_id);
    Table::of(backups)
        .text("BACKUP", full_name)
        .text("TARGET", |it| &it.target)
        .text("TAKEN", |it| time::show(it.taken_ms))
        .text("STATE", state)
        .size("SIZE", |it| it.size_bytes)
        .size("DATA", |it| it.complete.then_some(it.data_bytes))
        .size("UPLOADED", |it| it.complete.then_some(it.uploaded_bytes))
        .text("VOLUME ID", |it| &it.volume_id)
        .only_if(is_ambiguous)
        .to_string()
}

/// The backups, and below them the times that continuous protection can restore.
pub(super) fn listing(found: &[Listed]) -> String {
    let backups = backups(found.iter().flat_map(|it| &it.volume.backups));
    let spans = found.iter().flat_map(|it| it.volume.restorable.iter().map(move |span| (it, span)));
    let spans: Vec<_> = spans.collect();
    let table = Table::of(&spans)
        .text("VOLUME", |(it, _)| &it.volume.settings.name)
        .text("TARGET", |(it, _)| &it.target)
        .text("RESTORABLE FROM", |(_, span)| time::show_exact(span.from_ms))
        .text("UNTIL", |(_, span)| time::show_exact(span.until_ms))
        .text("VOLUME ID", |(it, _)| &it.volume.id);
    if spans.is_empty() { backups } else { format!("{backups}\n{table}") }
}

pub(super) fn backup(backup: &BackupStatus) -> String {
    let mut lines = vec![
        ("backup", format!("{} ({}@{})", full_name(backup), backup.volume_id, backup.name)),
        ("target", backup.target.clone()),
        ("state", state(backup)),
        ("taken", time::show(backup.taken_ms)),
        ("size", format!("{} ({} bytes)", size::show(backup.size_bytes), backup.size_bytes)),
    ];
    if let Some(completed_ms) = backup.completed_ms {
        lines.extend([
            ("data", size::show(backup.data_bytes)),
            ("uploaded", size::show(backup.uploaded_bytes)),
            ("completed", time::show(completed_ms)),
        ]);
    }
    lines.extend((!backup.group.is_empty()).then(|| ("group", backup.group.join(", "))));
    lines.extend(backup.schedule.clone().map(|schedule| ("schedule", schedule)));
    fields(&lines)
}

/// A transfer's lag if it has one, and otherwise its bytes.
pub(super) fn progress(transfer: &Transfer) -> String {
    let done = size::show(transfer.done_bytes);
    match (transfer.lag_ms, transfer.total_bytes) {
        (Some(lag_ms), _) => format!("lag {}", lag(lag_ms)),
        (None, Some(total)) => format!("{done} of {}", size::show(total)),
        _ if transfer.kind == TransferKind::Protection && transfer.node.is_none() => "idle".into(),
        _ => "starting".to_owned(),
    }
}

pub(super) fn transfers(transfers: &[Transfer]) -> String {
    let kind = |transfer: &Transfer| match transfer.kind {
        TransferKind::Backup => format!("backup {}", or_blank(&transfer.backup)),
        TransferKind::Restore => "restore".to_owned(),
        TransferKind::Standby => "standby".to_owned(),
        TransferKind::Protection => "protection".to_owned(),
    };
    let table = Table::of(transfers)
        .text("VOLUME", |it| &it.volume)
        .text("TRANSFER", kind)
        .text("TARGET", |it| &it.target)
        .text("NODE", |it| or_blank(&it.node))
        .text("PROGRESS", progress);
    let errors = transfers.iter().filter_map(|it| Some(failing(&it.volume, it.error.as_ref()?)));
    table.to_string() + &String::from_iter(errors)
}

pub(super) fn protection(status: &ProtectionStatus) -> String {
    let meaning = match status.state {
        ProtectionState::Starting => ": times become restorable when its base backup is complete",
        ProtectionState::Idle => ": the volume is detached",
        ProtectionState::Superseded => {
            ": a standby in another cluster was promoted, so nothing is shipped"
        }
        ProtectionState::Unknown => ": the node of the volume's engine does not answer",
        _ => "",
    };
    let mut lines = vec![
        ("target", status.target.clone()),
        ("keep", interval(status.keep_s)),
        ("state", format!("{}{meaning}", status.state)),
    ];
    lines.extend(status.lag_ms.map(|lag_ms| ("lag", lag(lag_ms))));
    lines.extend(status.error.clone().map(|error| ("error", error)));
    let restorable = status.restorable.iter().map(|it| (it.from_ms, ("restorable", span(it))));
    let gap = |it: &TimeSpan| {
        let length = lag(it.until_ms.saturating_sub(it.from_ms));
        (it.from_ms, ("GAP", format!("{} ({length} cannot be restored)", span(it))))
    };
    let mut spans: Vec<_> = restorable.chain(status.gaps.iter().map(gap)).collect();
    spans.sort();
    lines.extend(spans.into_iter().map(|(_, line)| line));
    fields(&lines)
}
