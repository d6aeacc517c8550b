//! Creates clones. Their first replicas are on the source's disks, and the repair controller then
//! adds and moves replicas until the clone's own count and rules are met.

use super::{failed, find, propose, rejected};
use crate::{
    api::{creation, errors, placement_rules, stripes, volumes},
    cluster::Cluster,
    context::NodeContext,
    controllers::snapshots::{
        abandon::abandon,
        create,
        members::{choose_members, fresh, snapshot_view_of, with_members},
    },
};
use holdfast_api::types::{CreateVolume, ErrorBody, ErrorCode, Reason, VolumeSource, ZoneRule};
use holdfast_meta::{
    COPY_LABEL, Catalogue, FeatureLevel, NewClone, PlacementRules, Snapshot, SnapshotChange,
    SnapshotLabel, SnapshotRejection, Volume, VolumeName, VolumeSummary, ZonePolicy, placement,
};
use holdfast_types::{NodeId, SnapshotId};

/// Creates a clone, and returns a notice for the caller.
pub(in crate::api) async fn create(
    context: &NodeContext,
    create: CreateVolume,
    source: VolumeSource,
) -> Result<Option<String>, ErrorBody> {
    let name: VolumeName = errors::parse(&create.name)?;
    errors::catch_up(&context.cluster).await?;
    errors::require_level(&context.cluster, FeatureLevel::V4).await?;
    let mut created = None;
    if context.cluster.catalogue().by_name(&name).is_none() {
        match create_new(context, &name, &create, &source).await {
            // A concurrent request has taken the name, perhaps for the same clone.
            Err(error) if error.reason == Reason::Exists => {}
            result => created = Some(result?),
        }
    }
    let held = errors::volume(&context.cluster, name.as_str())?;
    check_same(&context.cluster.catalogue(), &held, create, &source)?;
    match created {
        Some(notice) => Ok(notice),
        None => volumes::wait_ready(&context.cluster, held.id).await,
    }
}

async fn create_new(
    context: &NodeContext,
    name: &VolumeName,
    create: &CreateVolume,
    source: &VolumeSource,
) -> Result<Option<String>, ErrorBody> {
    let (snapshot, volume) = match source {
        VolumeSource::Snapshot(text) => {
            find(&context.cluster.catalogue(), text).map(|(it, volume)| (Some(it), volume))?
        }
        VolumeSource::Volume(name) => (None, errors::volume(&context.cluster, name)?),
    };
    let source_bytes = snapshot.as_ref().map_or(volume.size_bytes, |it| it.size_bytes);
    let (mut wanted, rules) = build_spec(&context.cluster, name, create, &volume, source_bytes)?;
    let claims_twice = snapshot.is_none()
        && create.reserve
        && context.cluster.catalogue().trash().next().is_some();
    if create.stripes.is_some_and(|count| count != volume.id.stripe_count()) {
        if claims_twice {
            require_room(&context.cluster, &volume, wanted.size_bytes).await?;
        }
        let create = CreateVolume {
            size_bytes: wanted.size_bytes,
            logical_block_bytes: Some(wanted.logical_block_bytes),
            replicas: Some(wanted.replicas),
            // As with any new volume, only the counts that the user has given must be met at once.
            allow_degraded: create.allow_degraded
                || create.replicas.is_none() && create.min_replicas.is_none(),
            min_replicas: create
                .min_replicas
                .or((!volume.settings.min_replicas.is_none()).then_some(wanted.min_replicas)),
            encrypted: volume.wrapped_key.is_some(),
            tags: rules.tags.iter().map(ToString::to_string).collect(),
            zones: (rules.zones == ZonePolicy::Hard).then_some(ZoneRule::Hard),
            ..create.clone()
        };
        return Box::pin(create_copy(context, create, &volume, snapshot)).await;
    }
    let group = crate::api::provisioning::group(create.spread_group.as_deref())?;
    let settings = crate::api::provisioning::initial(&context.cluster, create).await?;
    // The trash may give way to the snapshot and to the clone's replicas, so a refusal must come first.
    let catalogue = context.cluster.catalogue();
    if catalogue.trash().next().is_some() {
        let fits = catalogue.check_overcommit_of_clone(&volume, &wanted);
        fits.map_err(|rejected| errors::refused(&context.cluster, rejected.into()))?;
        // A clone with fewer replicas avoids the drives that are short.
        if claims_twice && wanted.replicas >= volume.settings.replicas {
            require_room(&context.cluster, &volume, wanted.size_bytes).await?;
        }
    }
    drop(catalogue);
    let snapshot = match snapshot {
        Some(snapshot) => snapshot,
        None => take_snapshot(&context.cluster, &volume, &SnapshotLabel::default()).await?,
    };
    let near =
        create.near.as_deref().and_then(|near| errors::node(&context.cluster, Some(near)).ok());
    let wishes = placement::Wishes { near, group: group.as_ref(), reserve: false };
    let (replicas, is_hidden) = (wanted.replicas, snapshot.label.name.is_none());
    let has_default_minimum =
        create.min_replicas.is_none() && volume.settings.min_replicas.is_none();
    let created = async {
        let members =
            choose_members(&context.cluster, &snapshot, &volume, &rules, wishes, replicas).await;
        let members = members.map_err(|error| failed(&context.cluster, error))?;
        let count = members.len();
        if has_default_minimum {
            wanted.min_replicas = holdfast_meta::default_minimum(replicas, count);
        }
        let new = NewClone { snapshot: snapshot.id, volume: with_members(wanted, members), rules };
        let mut new = new.creation();
        new.settings.extend(settings);
        new.settings
            .extend(has_default_minimum.then_some(holdfast_meta::InitialSetting::DefaultMinimum));
        new.settings.extend(crate::api::qos::initial(create.qos));
        let created = creation::propose(&context.cluster, new).await;
        created.map(|()| count).map_err(|error| errors::refused(&context.cluster, error))
    };
    let created = created.await;
    if created.is_err() && is_hidden {
        abandon(&context.cluster, vec![snapshot.id]).await;
    }
    let count = created?;

    let from = snapshot.full_name().unwrap_or(volume.name);
    context.cluster.events.record(format!("volume {name}: cloned from {from}"));
    let degraded = (count < usize::from(replicas)).then(|| {
        format!("the clone starts with {count} of {replicas} replicas, and the rest is built in the background")
    });
    let id = errors::volume(&context.cluster, name.as_str())?.id;
    Ok(volumes::both(degraded, volumes::wait_ready(&context.cluster, id).await?))
}

/// Refuses a reserved clone whose snapshot would take from the trash without leaving space for the clone.
async fn require_room(
    cluster: &Cluster,
    source: &Volume,
    size_bytes: u64,
) -> Result<(), ErrorBody> {
    let purpose = holdfast_replica::ClaimPurpose::Snapshot;
    let stripe_bytes = size_bytes.div_ceil(source.id.stripe_count().into());
    if Box::pin(cluster.could_claim_all(std::slice::from_ref(source), purpose, stripe_bytes)).await
    {
        return Ok(());
    }
    let cause = format!(
        "the available disks of volume {} cannot reserve space for both a snapshot and a clone",
        source.name
    );
    Err(failed(cluster, create::CreateError::Reserved(cause)))
}

/// Creates a clone with other stripes than its source. It cannot share the data, and so copies it.
async fn create_copy(
    context: &NodeContext,
    create: CreateVolume,
    source: &Volume,
    snapshot: Option<Snapshot>,
) -> Result<Option<String>, ErrorBody> {
    let (cluster, name, is_own) = (&context.cluster, create.name.clone(), snapshot.is_none());
    stripes::count(cluster, create.stripes).await?;
    let from =
        snapshot.as_ref().and_then(Snapshot::full_name).unwrap_or_else(|| source.name.clone());
    let label = SnapshotLabel {
        name: format!("clone-{:.8}", SnapshotId::random().to_string()).parse().ok(),
        labels: [(COPY_LABEL.to_owned(), name.clone())].into(),
        ..SnapshotLabel::default()
    };
    let snapshot = match snapshot {
        Some(snapshot) => {
            // The copy reads a view of the snapshot. If none can be made, its clients would wait.
            if cluster.catalogue().copied_view(snapshot.id).is_none() {
                let view = snapshot_view_of(cluster, &snapshot, source, cluster.me.id).await;
                view.map_err(|error| failed(cluster, error))?;
            }
            snapshot
        }
        None => {
            // The trash may give way to the snapshot, so a refusal must come first.
            let empty = holdfast_meta::VolumeSource::Empty;
            Box::pin(volumes::rehearse(context, create.clone(), empty, Vec::new())).await?;
            take_snapshot(cluster, source, &label).await?
        }
    };
    let source = holdfast_meta::VolumeSource::Copy(snapshot.volume, snapshot.id, from.to_string());
    let created = volumes::create_from(context, create, source, Vec::new()).await;
    if is_own {
        // The catalogue refuses this if the clone has been created and still needs the snapshot.
        let _ = propose(context, SnapshotChange::Delete(vec![snapshot.id])).await;
    }
    let notice = created?;
    cluster.events.record(format!("volume {name}: cloned from {from}"));
    Ok(volumes::both(
        Some("the clone is usable, and copies its data in the background".to_owned()),
        notice,
    ))
}

/// Completes the request with the source's settings, and validates the result.
fn build_spec(
    cluster: &Cluster,
    name: &VolumeName,
    create: &CreateVolume,
    source: &Volume,
    source_bytes: u64,
) -> Result<(VolumeSummary, PlacementRules), ErrorBody> {
    let invalid = |message: String| Err(ErrorBody::new(ErrorCode::Invalid, message, ""));
    let size_bytes = if create.size_bytes == 0 { source_bytes } else { create.size_bytes };
    volumes::check_size(size_bytes)?;
    if size_bytes < source_bytes {
        return Err(rejected(cluster, SnapshotRejection::TooSmall(source_bytes)));
    }
    if create.logical_block_bytes.is_some_and(|bytes| bytes != source.logical_block_bytes) {
        return invalid(format!(
            "a clone has its source's logical block size of {} bytes",
            source.logical_block_bytes
        ));
    }
    if create.encrypted && source.wrapped_key.is_none() {
        return invalid("a clone of an unencrypted volume cannot be encrypted".to_owned());
    }
    let replicas = create.replicas.unwrap_or(source.settings.replicas);
    let mut min_replicas = create.min_replicas.unwrap_or(source.min_replicas().min(replicas));
    // Cap the minimum at the number of nodes, or writes would block until the cluster grows.
    if create.allow_degraded && min_replicas <= replicas {
        let nodes = u8::try_from(cluster.catalogue().storage_nodes().count()).unwrap_or(u8::MAX);
        min_replicas = min_replicas.min(nodes);
    }
    if !(1..=holdfast_meta::MEMBERS_MAX).contains(&usize::from(replicas)) {
        return invalid(format!("a volume must have 1 to {} replicas", holdfast_meta::MEMBERS_MAX));
    }
    let rules = rules(create, &source.settings.rules)?;
    // A higher replica count or different rules must be satisfiable.
    if (replicas > source.settings.replicas || rules != source.settings.rules)
        && !create.allow_degraded
    {
        let catalogue = cluster.catalogue();
        let request = placement::PlacementRequest { replicas, size_bytes, rules: &rules };
        let checked = placement::check(&catalogue, request, &|disk| {
            source.stripes().any(|it| placement::is_open(&catalogue, it, disk))
        });
        checked.map_err(|rejected| errors::refused(cluster, rejected.into()))?;
    }
    Ok((VolumeSummary { size_bytes, replicas, min_replicas, ..fresh(name.clone(), source) }, rules))
}

fn rules(create: &CreateVolume, default: &PlacementRules) -> Result<PlacementRules, ErrorBody> {
    let tags = placement_rules::tags(&create.tags)?;
    Ok(PlacementRules {
        tags: if tags.is_empty() { default.tags.clone() } else { tags },
        zones: create.zones.map_or(default.zones, placement_rules::zones),
    })
}

/// Checks that the volume of that name is the requested clone. Its source may be gone by now.
fn check_same(
    catalogue: &Catalogue,
    held: &Volume,
    mut create: CreateVolume,
    source: &VolumeSource,
) -> Result<(), ErrorBody> {
    let is_same = held.cloned_from().is_some_and(|origin| match (source, &origin.name) {
        (VolumeSource::Volume(name), None) => origin.volume_name.as_str() == name,
        (VolumeSource::Snapshot(text), Some(name)) => {
            *text == origin.snapshot.to_string()
                || text == origin.volume_name.at(name).as_str()
                    && find(catalogue, text).ok().is_none_or(|(now, _)| now.id == origin.snapshot)
        }
        _ => false,
    });
    if !is_same {
        let message = format!("a volume named {} exists, and has a different source", held.name);
        return Err(ErrorBody::new(ErrorCode::Conflict, message, "choose another name")
            .because(Reason::Exists));
    }
    if create.size_bytes == 0 {
        create.size_bytes = held.size_bytes;
    }
    create.encrypted |= held.wrapped_key.is_some();
    volumes::check_same(held, &create, &rules(&create, &held.settings.rules)?, catalogue)
}

/// Creates the read-only clone that is the view of `snapshot`, and waits for a quorum of its
/// replicas.
pub(super) async fn create_view(
    context: &NodeContext,
    name: VolumeName,
    snapshot: &Snapshot,
    source: &Volume,
    near: NodeId,
) -> Result<(), ErrorBody> {
    let new = snapshot_view_of(&context.cluster, snapshot, source, near)
        .await
        .map_err(|error| failed(&context.cluster, error))?;
    let created = creation::propose(&context.cluster, new.creation()).await;
    match created.map_err(|error| errors::refused(&context.cluster, error)) {
        Err(error) if error.reason != Reason::Exists => Err(error),
        _ => volumes::wait_ready(
            &context.cluster,
            errors::volume(&context.cluster, name.as_str())?.id,
        )
        .await
        .map(drop),
    }
}

async fn take_snapshot(
    cluster: &Cluster,
    volume: &Volume,
    label: &SnapshotLabel,
) -> Result<Snapshot, ErrorBody> {
    let created = create::create(cluster, &[volume.id], label).await;
    let (ids, catalogue) = (created.map_err(|error| failed(cluster, error))?, cluster.catalogue());
    let snapshot = ids.first().and_then(|id| catalogue.snapshot(*id)).cloned();
    snapshot.ok_or_else(|| rejected(cluster, SnapshotRejection::Busy(volume.name.clone())))
}
