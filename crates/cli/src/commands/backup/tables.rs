//! Formats targets, backups, transfers and protection for a terminal.

use super::Listed;
use crate::{args::time, commands::duration, table::Table};
use holdfast_api::types::{
    BackupStatus, BackupTargetStatus, ProtectionState, ProtectionStatus, TimeSpan, Transfer,
    TransferKind,
};
use holdfast_types::{size, text::printable};
use std::time::Duration;

fn interval(seconds: u64) -> String {
    humantime::format_duration(Duration::from_secs(seconds)).to_string()
}

fn fields(lines: &[(&str, String)]) -> String {
    lines.iter().map(|(name, value)| format!("{name:<10} {}\n", printable(value))).collect()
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
    let headings = ["TARGET", "URL", "ENDPOINT", "ACCESS", "RATE", "GRACE", "KEY", "WRAPPED BY"];
    let mut table = Table::new(&headings, &[4]);
    for target in targets {
        table.row([
            target.name.clone(),
            target.url.clone(),
            target.endpoint.clone().unwrap_or_default(),
            if target.read_only { "read-only" } else { "read-write" }.to_owned(),
            target.rate_bytes.map(|rate| format!("{}/s", size::show(rate))).unwrap_or_default(),
            interval(target.grace_s),
            target.key_id.clone(),
            target.wrapped_by.clone().unwrap_or_default(),
        ]);
    }
    table.to_string()
}

fn state(backup: &BackupStatus) -> String {
    let uploaded = if backup.damaged { "DAMAGED" } else { "complete" };
    if backup.complete { uploaded } else { "uploading" }.to_owned()
}

/// A row for each backup. The ids appear if a name stands for several stored volumes.
pub(super) fn backups<'a>(backups: impl Iterator<Item = &'a BackupStatus> + Clone) -> String {
    let headings = ["BACKUP", "TARGET", "TAKEN", "STATE", "SIZE", "DATA", "UPLOADED", "VOLUME ID"];
    let mut table = Table::new(&headings, &[4, 5, 6]);
    let mut ids = std::collections::BTreeMap::new();
    let is_ambiguous = backups
        .clone()
        .any(|it| *ids.entry((&it.target, &it.volume)).or_insert(&it.volume_id) != &it.volume_id);
    for backup in backups {
        let known = |bytes| if backup.complete { size::show(bytes) } else { String::new() };
        table.row([
            full_name(backup),
            backup.target.clone(),
            time::show(backup.taken_ms),
            state(backup),
            size::show(backup.size_bytes),
            known(backup.data_bytes),
            known(backup.uploaded_bytes),
            backup.volume_id.clone(),
        ]);
    }
    table.drop_last_columns(usize::from(!is_ambiguous));
    table.to_string()
}

/// The backups, and below them the times that continuous protection can restore.
pub(super) fn listing(found: &[Listed]) -> String {
    let mut out = backups(found.iter().flat_map(|it| &it.volume.backups));
    let mut table = Table::new(&["VOLUME", "TARGET", "RESTORABLE FROM", "UNTIL", "VOLUME ID"], &[]);
    for Listed { target, volume } in found {
        for span in &volume.restorable {
            let (from, until) = (time::show_exact(span.from_ms), time::show_exact(span.until_ms));
            let name = volume.settings.name.clone();
            table.row([name, target.clone(), from, until, volume.id.clone()]);
        }
    }
    if found.iter().any(|it| !it.volume.restorable.is_empty()) {
        out += &format!("\n{table}");
    }
    out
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

pub(super) fn failing(volume: &str, error: &str) -> String {
    format!("FAILING: {}: {}\n", printable(volume), printable(error))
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
    let headings = ["VOLUME", "TRANSFER", "TARGET", "NODE", "PROGRESS"];
    let (mut table, mut errors) = (Table::new(&headings, &[]), String::new());
    for transfer in transfers {
        let kind = match transfer.kind {
            TransferKind::Backup => format!("backup {}", transfer.backup.as_deref().unwrap_or("")),
            TransferKind::Restore => "restore".to_owned(),
            TransferKind::Standby => "standby".to_owned(),
            TransferKind::Protection => "protection".to_owned(),
        };
        let node = transfer.node.clone().unwrap_or_default();
        table.row([
            transfer.volume.clone(),
            kind,
            transfer.target.clone(),
            node,
            progress(transfer),
        ]);
        errors.extend(transfer.error.iter().map(|error| failing(&transfer.volume, error)));
    }
    table.to_string() + &errors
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
