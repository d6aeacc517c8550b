//! Converts the catalogue's snapshots to the API's types.

use holdfast_api::types::{CloneOrigin, SnapshotState, SnapshotStatus};
use holdfast_local::clock::format_time;
use holdfast_meta::{Catalogue, Snapshot};

/// `VOLUME@NAME` of a listed snapshot.
pub(super) fn full_name(snapshot: &Snapshot) -> String {
    snapshot.full_name().map(String::from).unwrap_or_default()
}

pub(super) fn snapshot(catalogue: &Catalogue, snapshot: &Snapshot) -> SnapshotStatus {
    let (label, volume) = (&snapshot.label, catalogue.volume(snapshot.volume));
    let name = label.name.as_ref().map(ToString::to_string).unwrap_or_default();
    let attached = catalogue
        .snapshot_view_of(snapshot.id)
        .and_then(|view| Some(view.reported_node(view.attached?)));
    let mut clones: Vec<_> =
        catalogue.clones_of(snapshot.id).map(|it| it.name.to_string()).collect();
    clones.sort();
    SnapshotStatus {
        id: snapshot.id.to_string(),
        volume: snapshot.volume_name.to_string(),
        volume_id: snapshot.volume.to_string(),
        volume_deleted: volume.is_none_or(|volume| volume.is_retained()),
        state: snapshot.lsn().map_or(SnapshotState::Creating, |_| SnapshotState::Ready),
        created: format_time(label.created_ms),
        created_ms: label.created_ms,
        size_bytes: snapshot.size_bytes,
        lsn: snapshot.lsn().map(|lsn| lsn.get()),
        encrypted: volume.is_some_and(|volume| volume.wrapped_key.is_some()),
        labels: label.labels.clone(),
        group: label.group.map(|_| name.clone()),
        group_id: label.group.map(|id| id.to_string()),
        schedule: label.schedule.as_ref().map(ToString::to_string),
        clones,
        attached: attached.and_then(|node| Some(catalogue.node(node)?.name.clone())),
        exclusive_bytes: None,
        written_bytes: None,
        name,
    }
}

pub fn origin(origin: &holdfast_meta::CloneOrigin) -> CloneOrigin {
    CloneOrigin {
        volume: origin.volume_name.to_string(),
        volume_id: origin.volume.to_string(),
        snapshot: origin.name.as_ref().map(ToString::to_string),
        snapshot_id: origin.name.as_ref().map(|_| origin.snapshot.to_string()),
    }
}
