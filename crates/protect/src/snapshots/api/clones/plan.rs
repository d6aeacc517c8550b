//! Decides what a clone inherits, and whether it shares or copies its source's data.

use holdfast_api::types::{CreateVolume, VolumeSource};
use holdfast_cluster::volume_settings::resolve;
use holdfast_meta::{
    COPY_LABEL, Catalogue, CopyKind, Creation, FeatureLevel, MEMBERS_MAX, Rejected, SettingsPatch,
    Snapshot, SnapshotLabel, SnapshotRejection, Volume, VolumeName, VolumeSettings,
    placement::{Need, PlacementRequest, Wishes},
};
use holdfast_types::SnapshotId;
use holdfast_volumes::creation::{
    Difference, Refusal, Request, check_placement, check_size, check_stripes, compare,
    required_level,
};

/// The volume that is cloned, and its snapshot unless the clone must take one.
pub(crate) struct Source {
    pub(crate) volume: Volume,
    pub(crate) snapshot: Option<Snapshot>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Plan {
    pub(crate) method: Method,
    pub(crate) size_bytes: u64,
    /// The feature level that the clone needs.
    pub(crate) level: FeatureLevel,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Method {
    /// The clone starts on the source's disks with these settings, and shares its blocks.
    Share(VolumeSettings),
    /// The clone has other stripes, so it is a new volume that copies the data.
    Copy(Box<Request>),
}

pub(crate) fn plan(
    catalogue: &Catalogue,
    name: &VolumeName,
    create: &CreateVolume,
    Source { volume: source, snapshot }: &Source,
) -> Result<Plan, Refusal> {
    let source_bytes = snapshot.as_ref().map_or(source.size_bytes, |it| it.size_bytes);
    let size_bytes = if create.size_bytes == 0 { source_bytes } else { create.size_bytes };
    check_size(size_bytes)?;
    if size_bytes < source_bytes {
        return Err(Rejected::from(SnapshotRejection::TooSmall(source_bytes)).into());
    }
    if create.logical_block_bytes.is_some_and(|bytes| bytes != source.logical_block_bytes) {
        return Err(Refusal::CloneBlockSize(source.logical_block_bytes));
    }
    if create.encrypted && source.wrapped_key.is_none() {
        return Err(Refusal::CloneEncryption);
    }
    let settings = settings(catalogue, create, source, size_bytes)?;
    let stripes = create.stripes.unwrap_or(source.id.stripe_count());
    check_stripes(stripes)?;
    let level = required_level(&settings, stripes);
    if stripes != source.id.stripe_count() {
        let create = CreateVolume {
            size_bytes,
            logical_block_bytes: Some(source.logical_block_bytes),
            encrypted: source.wrapped_key.is_some(),
            // As with any new volume, only the counts that the user has given must be met at once.
            allow_degraded: create.allow_degraded
                || create.settings.replicas.or(create.settings.min_replicas).is_none(),
            ..create.clone()
        };
        let request = Request { inherited: Some(settings), ..Request::empty(name.clone(), create) };
        return Ok(Plan { method: Method::Copy(Box::new(request)), size_bytes, level });
    }
    Ok(Plan { method: Method::Share(settings), size_bytes, level })
}

/// The source's settings that a clone inherits, with those of the request.
fn settings(
    catalogue: &Catalogue,
    create: &CreateVolume,
    source: &Volume,
    size_bytes: u64,
) -> Result<VolumeSettings, Refusal> {
    let inherited = source.settings.inherited_by(CopyKind::Clone);
    let mut settings = resolve(&create.settings, &inherited)?;
    settings.check()?;
    if !(1..=MEMBERS_MAX).contains(&usize::from(settings.replicas)) {
        return Err(Refusal::Replicas);
    }
    if create.allow_degraded {
        // With a minimum above the number of nodes, writes would block until the cluster grows.
        let nodes = u8::try_from(catalogue.replica_node_count()).unwrap_or(u8::MAX);
        let valid = settings.min_replicas.filter(|it| *it <= settings.replicas);
        settings.min_replicas = valid.map(|it| it.min(nodes)).or(settings.min_replicas);
    } else if settings.replicas > inherited.replicas || settings.rules != inherited.rules {
        check_placement(catalogue, source, &settings, size_bytes)?;
    }
    Ok(settings)
}

/// The notice for a sharing clone that has found only `count` disks with its snapshot.
pub(super) fn degraded_notice(count: usize, replicas: u8) -> Option<String> {
    (count < usize::from(replicas)).then(|| {
        format!("the clone starts with {count} of {replicas} replicas, and the rest is built in the background")
    })
}

/// How a copying clone gets the snapshot that it reads.
pub(super) enum Basis {
    Take(SnapshotLabel),
    /// Another copy reads the snapshot, so its view exists.
    Use(Snapshot),
    /// The snapshot needs a view. If none could be made, the clone's clients would wait.
    CheckView(Snapshot),
}

pub(super) fn basis_of_copy(
    catalogue: &Catalogue,
    given: Option<Snapshot>,
    clone: &VolumeName,
) -> Basis {
    match given {
        Some(snapshot) if catalogue.copied_view(snapshot.id).is_some() => Basis::Use(snapshot),
        Some(snapshot) => Basis::CheckView(snapshot),
        None => {
            let name = format!("clone-{:.8}", SnapshotId::random().to_string()).parse().ok();
            let labels = [(COPY_LABEL.to_owned(), clone.to_string())].into();
            Basis::Take(SnapshotLabel { name, labels, ..SnapshotLabel::default() })
        }
    }
}

/// The room that a copying clone needs, which the rehearsal of `request` has described as `new`.
pub(super) fn need_of_copy<'a>(new: &'a Creation, request: &Request) -> Need<'a> {
    let (stripes, replicas) = (new.volume.id.stripe_count(), new.volume.members.len() as u8);
    let size_bytes = new.volume.size_bytes.div_ceil(stripes.into());
    let reserve = request.inherited.as_ref().is_some_and(|it| it.reserve);
    let request = PlacementRequest { replicas, size_bytes, rules: &new.rules };
    Need::Volume { request, stripes, wishes: Wishes { reserve, ..Wishes::default() } }
}

/// Checks that `held` is the requested clone, and returns the settings that it still lacks. Its source
/// may be gone by now. `named` is the snapshot that `source` names today, if any.
pub(crate) fn repeat(
    held: &Volume,
    create: &CreateVolume,
    (source, named): (&VolumeSource, Option<&Snapshot>),
) -> Result<SettingsPatch, Refusal> {
    let is_same = held.cloned_from().is_some_and(|origin| match (source, &origin.name) {
        (VolumeSource::Volume(name), None) => origin.volume_name.as_str() == name,
        (VolumeSource::Snapshot(text), Some(name)) => {
            *text == origin.snapshot.to_string()
                || text == origin.volume_name.at(name).as_str()
                    && named.is_none_or(|it| it.id == origin.snapshot)
        }
        _ => false,
    });
    if !is_same {
        return Err(Refusal::Exists(held.name.clone(), Difference::Source));
    }
    let create = CreateVolume {
        size_bytes: if create.size_bytes == 0 { held.size_bytes } else { create.size_bytes },
        encrypted: create.encrypted || held.wrapped_key.is_some(),
        ..create.clone()
    };
    compare(held, &create, &held.settings)
}
