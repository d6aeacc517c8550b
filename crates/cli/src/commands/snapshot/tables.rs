//! Formats snapshots and their differences for a terminal.

use crate::{
    commands::counted,
    table::{Table, fields, or_blank},
};
use holdfast_api::types::{SnapshotDiff, SnapshotState, SnapshotStatus};
use holdfast_types::size;

/// A row for each snapshot; `usage` adds the space that it holds alone.
pub(super) fn snapshots(snapshots: &[SnapshotStatus], usage: bool) -> String {
    Table::of(snapshots)
        .text("SNAPSHOT", SnapshotStatus::full_name)
        .text("CREATED", |it| &it.created)
        .size("SIZE", |it| it.size_bytes)
        .text("STATE", state)
        .text("GROUP", |it| or_blank(&it.group))
        .text("LABELS", |it| labels(it).collect::<Vec<_>>().join(","))
        .size("WRITTEN", |it| it.written_bytes)
        .only_if(usage)
        .size("EXCLUSIVE", |it| it.exclusive_bytes)
        .only_if(usage)
        .to_string()
}

fn labels(snapshot: &SnapshotStatus) -> impl Iterator<Item = String> {
    snapshot.labels.iter().map(|(key, value)| format!("{key}={value}"))
}

fn state(snapshot: &SnapshotStatus) -> String {
    let state = match (snapshot.state, &snapshot.attached) {
        (SnapshotState::Creating, _) => "creating".to_owned(),
        (SnapshotState::Ready, None) => "ready".to_owned(),
        (SnapshotState::Ready, Some(node)) => format!("attached to {node}"),
    };
    if snapshot.volume_deleted { format!("{state}, volume deleted") } else { state }
}

pub(super) fn snapshot(snapshot: &SnapshotStatus) -> String {
    let exclusive = match snapshot.exclusive_bytes {
        Some(bytes) => format!("{} per replica", size::show(bytes)),
        None => "unknown, because no replica has answered".to_owned(),
    };
    let mut lines = vec![
        ("snapshot", format!("{} ({})", snapshot.full_name(), snapshot.id)),
        ("created", snapshot.created.clone()),
        ("state", state(snapshot)),
        ("size", format!("{} ({} bytes)", size::show(snapshot.size_bytes), snapshot.size_bytes)),
        ("exclusive", exclusive),
    ];
    let written = snapshot.written_bytes.map(size::show);
    lines.extend(written.map(|it| ("written", format!("{it} since the previous snapshot"))));
    lines.extend(snapshot.encrypted.then(|| ("encrypted", "with its volume's key".to_owned())));
    lines.extend(snapshot.group.clone().map(|group| ("group", group)));
    lines.extend(snapshot.schedule.clone().map(|schedule| ("schedule", schedule)));
    lines.extend(snapshot.clones.iter().map(|clone| ("clone", clone.clone())));
    lines.extend(labels(snapshot).map(|label| ("label", label)));
    fields(&lines)
}

pub(super) fn diff(diff: &SnapshotDiff) -> String {
    let table =
        Table::of(&diff.ranges).number("OFFSET", |it| it.offset).number("LENGTH", |it| it.length);
    format!(
        "{table}\n{} of {} in {}, at a granularity of {}\n",
        size::show(diff.ranges.iter().map(|range| range.length).sum()),
        size::show(diff.size_bytes),
        counted(diff.ranges.len() as u64, "range"),
        size::show(diff.granularity_bytes)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_cannot_forge_a_line_or_control_the_terminal() {
        let labels = [("note".to_owned(), "a\nstate      lost\x1b[2J".to_owned())].into();
        let status = SnapshotStatus { labels, ..SnapshotStatus::default() };
        for (text, lines) in [(snapshot(&status), 6), (snapshots(&[status], true), 2)] {
            assert!(text.lines().count() == lines && !text.contains('\x1b'), "{text}");
        }
    }
}
