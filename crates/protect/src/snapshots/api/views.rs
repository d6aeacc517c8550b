//! The read-only clone that serves a snapshot as `VOLUME@SNAPSHOT`. It exists only while it is
//! attached, and the operations on volumes do the rest.

use super::{clones, current, find, status};
use holdfast_api::types::{AttachVolume, ErrorBody, Expect, Reason};
use holdfast_cluster::{Cluster, api::errors};
use holdfast_meta::{Catalogue, CloneOrigin, Command, Snapshot, Volume, VolumeName, VolumeRole};

/// The snapshot and the volume that `name` refers to, if that is the expected snapshot and has no view.
fn without_view(catalogue: &Catalogue, name: &str, expect: &Expect) -> Option<(Snapshot, Volume)> {
    let is_candidate = name.contains('@') && catalogue.find_volume(name).is_none();
    let found = is_candidate.then(|| find(catalogue, name).ok()).flatten();
    found.filter(|(it, _)| expect.if_id.as_ref().is_none_or(|id| *id == it.id.to_string()))
}

/// Whether a detach has failed only because the snapshot `name` was not attached.
fn was_detached(catalogue: &Catalogue, name: &str, expect: &Expect, error: &ErrorBody) -> bool {
    error.reason == Reason::NoVolume && without_view(catalogue, name, expect).is_some()
}

/// The name of a snapshot's view, and conditions that rule out a later snapshot of that name.
pub async fn resolve(
    cluster: &Cluster,
    text: &str,
    mut expect: Expect,
) -> Result<(String, Expect), ErrorBody> {
    let (snapshot, _) = current(cluster, text).await?;
    expect.if_id.get_or_insert_with(|| snapshot.id.to_string());
    Ok((status::full_name(&snapshot), expect))
}

/// A detached volume on the source's replicas, which describes a snapshot that has no view.
pub fn placeholder(catalogue: &Catalogue, name: &str) -> Option<Volume> {
    let (snapshot, source) = without_view(catalogue, name, &Expect::default())?;
    let (name, size_bytes) = (snapshot.full_name()?, snapshot.size_bytes);
    let origin = CloneOrigin {
        snapshot: snapshot.id,
        name: snapshot.label.name,
        volume: source.id,
        volume_name: snapshot.volume_name,
        size_bytes,
    };
    Some(Volume {
        name,
        size_bytes,
        attached: None,
        role: VolumeRole::SnapshotView,
        origin: Some(origin),
        ..source.reduced()
    })
}

/// If `name` is a snapshot, creates its view and makes the request read-only.
pub async fn prepare(
    cluster: &Cluster,
    name: &str,
    expect: &Expect,
    attach: AttachVolume,
) -> Result<AttachVolume, ErrorBody> {
    let Some(view) = VolumeName::parse_with_snapshot(name).filter(VolumeName::is_snapshot_view)
    else {
        return Ok(attach);
    };
    errors::catch_up(cluster).await?;
    let node = errors::node(cluster, attach.node.as_deref())?;
    let missing = without_view(&cluster.catalogue(), name, expect);
    if let Some((snapshot, source)) = missing {
        let node = holdfast_volumes::attach::engine_node(cluster, &source, node).await?;
        clones::create_view(cluster, view, &snapshot, &source, node).await?;
    }
    Ok(AttachVolume { read_only: true, ..attach })
}

/// Takes the result of a detach or release of `name`, and deletes the view if it is idle now.
pub async fn clean_up(
    cluster: &Cluster,
    name: &str,
    expect: &Expect,
    detached: Result<Option<String>, ErrorBody>,
) -> Result<Option<String>, ErrorBody> {
    let catalogue = cluster.catalogue();
    if detached.as_ref().is_err_and(|error| was_detached(&catalogue, name, expect, error)) {
        return Ok(Some(format!("snapshot {name} was not attached")));
    }
    let notice = detached?;
    if let Some(idle) = catalogue.find_volume(name).filter(|it| it.is_internal()) {
        // The deletion is rejected if the view was attached again. After any other failure, the
        // leader deletes the view.
        let _ = cluster.propose(Command::DeleteVolume { volume: idle.id }).await;
    }
    Ok(notice)
}
