//! Ranges of snapshots, and what deleting snapshots would free.

use crate::{commands::counted, failure::Failure, table::Table};
use holdfast_api::{
    client::{Client, ClientError},
    types::{DeletionPreview, DeletionQuery, SnapshotFilter, SnapshotRange, SnapshotStatus},
};
use holdfast_types::{size, text::printable};

/// Replaces each range with the ids of its snapshots.
pub(super) async fn expand(client: &Client, names: &[String]) -> Result<Vec<String>, Failure> {
    let mut all = Vec::new();
    for name in names {
        let Some(range) = SnapshotRange::parse(name) else {
            all.push(name.clone());
            continue;
        };
        let filter = SnapshotFilter { volume: Some(range.volume.to_owned()), ..Default::default() };
        let selected = range.select(client.all_snapshots(filter).await?);
        all.extend(selected.map_err(ClientError::Refused)?.into_iter().map(|it| it.id));
    }
    Ok(all)
}

pub(super) async fn preview(
    client: &Client,
    names: &[String],
) -> Result<DeletionPreview, ClientError> {
    client.preview_snapshot_deletion(DeletionQuery { snapshots: names.join(",") }).await
}

pub(super) fn describe(preview: &DeletionPreview) -> String {
    let mut lines: Vec<_> =
        preview.snapshots.iter().map(|it| format!("would delete {it}")).collect();
    let [each, total] = [preview.freed_bytes, preview.total_freed_bytes].map(size::show);
    let is_complete = preview.disks.iter().all(|it| it.freed_bytes.is_some());
    let scope = if is_complete { "in total" } else { "on the disks that answered" };
    lines.push(format!("would free {each} per replica, {total} {scope}"));
    if !preview.clones.is_empty() {
        lines.push(format!("clones keep the data that they share: {}", preview.clones.join(", ")));
    }
    lines.extend(preview.blocked.iter().map(|it| format!("blocked for now: {}", printable(it))));
    let table = Table::of(&preview.disks)
        .text("NODE", |it| &it.node)
        .text("PATH", |it| &it.path)
        .number("FREES", |it| it.freed_bytes.map_or_else(|| "unknown".to_owned(), size::show));
    format!("{}\n\n{table}", lines.join("\n"))
}

/// A line for each volume with what its listed snapshots hold together. `are_all` says that the list
/// omits none of a volume's snapshots.
pub(super) async fn totals(client: &Client, listed: &[SnapshotStatus], are_all: bool) -> String {
    let mut text = String::new();
    for snapshots in listed.chunk_by(|a, b| a.volume_id == b.volume_id).filter(|it| it.len() > 1) {
        let names: Vec<_> = match snapshots.iter().min_by_key(|it| it.lsn).filter(|_| are_all) {
            Some(oldest) => vec![format!("{}%", oldest.full_name())],
            None => snapshots.iter().map(SnapshotStatus::full_name).collect(),
        };
        // The list is still useful without its totals, which an older node cannot measure.
        let Ok(found) = preview(client, &names).await else { continue };
        let exclusive = snapshots.iter().filter_map(|it| it.exclusive_bytes).sum();
        text += &format!(
            "{}: deleting these {} would free {} per replica, of which several of them share {}\n",
            snapshots[0].volume,
            counted(found.snapshots.len() as u64, "snapshot"),
            size::show(found.freed_bytes),
            size::show(found.freed_bytes.saturating_sub(exclusive)),
        );
    }
    if text.is_empty() {
        return text;
    }
    format!(
        "\n{text}to measure a range, run `holdfast snapshot delete --dry-run VOLUME@FIRST%LAST`\n"
    )
}
