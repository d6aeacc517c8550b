//! Creates clones. This module gathers the facts and applies the result, and `plan` decides.
//!
//! A clone's first replicas are on the source's disks. The repair controller then adds and moves
//! replicas until the clone's own count and rules are met.

pub(crate) mod plan;

use super::{failed, find};
use crate::snapshots::{
    abandon::abandon,
    create,
    members::{choose_members, fresh, snapshot_view_of, with_members},
    propose,
};
use holdfast_api::types::{CreateVolume, ErrorBody, Reason, VolumeSource};
use holdfast_cluster::{Cluster, api::errors, security::Security};
use holdfast_meta::{
    FeatureLevel, NewClone, Rejected, Snapshot, SnapshotChange, SnapshotLabel, SnapshotRejection,
    Volume, VolumeName, VolumeSettings, VolumeSummary,
    placement::{Need, Wishes},
};
use holdfast_types::NodeId;
use holdfast_volumes::{
    creation::{self, Request, proposal},
    trash::room,
};
use plan::{Basis, Method, Plan, Source};

/// Creates a clone unless it exists, and returns a notice for the caller.
pub async fn create(
    cluster: &Cluster,
    security: &Security,
    mut create: CreateVolume,
    source: VolumeSource,
) -> Result<Option<String>, ErrorBody> {
    let name: VolumeName = errors::parse(&create.name)?;
    // An empty list asks for the source's tags.
    create.settings.tags.take_if(|tags| tags.is_empty());
    errors::catch_up(cluster).await?;
    errors::require_level(cluster, FeatureLevel::V4).await?;
    let mut created = None;
    if cluster.catalogue().by_name(&name).is_none() {
        match Box::pin(create_new(cluster, security, &name, &create, &source)).await {
            // A concurrent request has taken the name, perhaps for the same clone.
            Err(error) if error.reason == Reason::Exists => {}
            result => created = Some(result?),
        }
    }
    let held = errors::volume(cluster, name.as_str())?;
    let named = observe(cluster, &source).ok().and_then(|it| it.snapshot);
    let lacking = plan::repeat(&held, &create, (&source, named.as_ref()));
    let lacking = lacking.map_err(|refusal| refusal.answer(cluster))?;
    match created {
        Some(notice) => Ok(notice),
        None => creation::complete(cluster, &held, lacking).await,
    }
}

fn observe(cluster: &Cluster, source: &VolumeSource) -> Result<Source, ErrorBody> {
    match source {
        VolumeSource::Snapshot(text) => find(&cluster.catalogue(), text)
            .map(|(snapshot, volume)| Source { volume, snapshot: Some(snapshot) }),
        VolumeSource::Volume(name) => {
            errors::volume(cluster, name).map(|volume| Source { volume, snapshot: None })
        }
    }
}

async fn create_new(
    cluster: &Cluster,
    security: &Security,
    name: &VolumeName,
    create: &CreateVolume,
    source: &VolumeSource,
) -> Result<Option<String>, ErrorBody> {
    let source = observe(cluster, source)?;
    let planned = plan::plan(&cluster.catalogue(), name, create, &source);
    let Plan { method, size_bytes, level } = planned.map_err(|refusal| refusal.answer(cluster))?;
    errors::require_level(cluster, level).await?;
    match method {
        Method::Share(settings) => {
            let near = create.near.as_deref().and_then(|it| errors::node(cluster, Some(it)).ok());
            let clone = VolumeSummary { size_bytes, ..fresh(name.clone(), &source.volume) };
            share(cluster, clone, &settings, near, source).await
        }
        Method::Copy(request) => copy(cluster, security, *request, source).await,
    }
}

/// Creates a clone that shares the blocks of its source.
async fn share(
    cluster: &Cluster,
    clone: VolumeSummary,
    settings: &VolumeSettings,
    near: Option<NodeId>,
    Source { volume: source, snapshot }: Source,
) -> Result<Option<String>, ErrorBody> {
    let (replicas, reserve) = (settings.replicas, settings.reserve);
    let need = Need::Clone { source: &source, replicas, size_bytes: clone.size_bytes, reserve };
    let fit = room::require_for_clone(cluster, (&source, snapshot.is_none()), need).await?;
    let snapshot = match snapshot {
        Some(snapshot) => snapshot,
        None => take_snapshot(cluster, &source, &SnapshotLabel::default()).await?,
    };
    let (id, name) = (clone.id.volume(), clone.name.clone());
    let rules = settings.rules.clone();
    let wishes = Wishes { near, group: settings.spread_group.as_ref(), reserve: false };
    let wishes = (wishes, &fit.short_nodes);
    let created = async {
        let members = choose_members(cluster, &snapshot, &source, &rules, wishes, replicas).await;
        let members = members.map_err(|error| failed(cluster, error))?;
        let count = members.len();
        let new = NewClone { snapshot: snapshot.id, volume: with_members(clone, members), rules };
        proposal::propose(cluster, new.creation().with_settings(settings), false).await?;
        Ok::<_, ErrorBody>(count)
    };
    let created = created.await;
    if created.is_err() && snapshot.label.name.is_none() {
        abandon(cluster, vec![snapshot.id]).await;
    }
    let count = created?;

    let from = snapshot.full_name().unwrap_or(source.name);
    cluster.events.record(format!("volume {name}: cloned from {from}"));
    let degraded = plan::degraded_notice(count, replicas);
    Ok(creation::both(degraded, creation::wait_ready(cluster, id).await?))
}

/// Creates a clone that copies its data from a view of the snapshot.
async fn copy(
    cluster: &Cluster,
    security: &Security,
    mut request: Request,
    Source { volume: source, snapshot }: Source,
) -> Result<Option<String>, ErrorBody> {
    let is_own = snapshot.is_none();
    // The trash may give way to the snapshot or to its view, so a refusal must come first.
    let new = Box::pin(creation::rehearse(cluster, security, &request)).await?;
    room::require_for_clone(cluster, (&source, is_own), plan::need_of_copy(&new, &request)).await?;
    let from = snapshot.as_ref().and_then(Snapshot::full_name).unwrap_or(source.name.clone());
    let basis = plan::basis_of_copy(&cluster.catalogue(), snapshot, &request.name);
    let snapshot = match basis {
        Basis::Take(label) => take_snapshot(cluster, &source, &label).await?,
        Basis::Use(snapshot) => snapshot,
        Basis::CheckView(snapshot) => {
            let view = snapshot_view_of(cluster, &snapshot, &source, cluster.me.id).await;
            view.map(|_| snapshot).map_err(|error| failed(cluster, error))?
        }
    };
    request.source =
        holdfast_meta::VolumeSource::Copy(snapshot.volume, snapshot.id, from.to_string());
    let created = creation::create_from(cluster, security, &request).await;
    if is_own {
        // The catalogue refuses this if the clone has been created and still needs the snapshot.
        let _ = propose(cluster, SnapshotChange::Delete(vec![snapshot.id])).await;
    }
    let notice = created?;
    cluster.events.record(format!("volume {}: cloned from {from}", request.name));
    let copying = "the clone is usable, and copies its data in the background";
    Ok(creation::both(Some(copying.to_owned()), notice))
}

/// Creates the read-only clone that is the view of `snapshot`, and waits for a quorum of its
/// replicas.
pub(super) async fn create_view(
    cluster: &Cluster,
    name: VolumeName,
    snapshot: &Snapshot,
    source: &Volume,
    near: NodeId,
) -> Result<(), ErrorBody> {
    let new = snapshot_view_of(cluster, snapshot, source, near).await;
    let new = new.map_err(|error| failed(cluster, error))?;
    if let Err(error) = proposal::propose(cluster, new.creation(), false).await
        && error.reason != Reason::Exists
    {
        return Err(error);
    }
    creation::wait_ready(cluster, errors::volume(cluster, name.as_str())?.id).await.map(drop)
}

async fn take_snapshot(
    cluster: &Cluster,
    volume: &Volume,
    label: &SnapshotLabel,
) -> Result<Snapshot, ErrorBody> {
    let created = create::create(cluster, &[volume.id], label).await;
    let (ids, catalogue) = (created.map_err(|error| failed(cluster, error))?, cluster.catalogue());
    let snapshot = ids.first().and_then(|id| catalogue.snapshot(*id)).cloned();
    let busy = || Rejected::from(SnapshotRejection::Busy(volume.name.clone()));
    snapshot.ok_or_else(|| errors::refused(cluster, busy().into()))
}
