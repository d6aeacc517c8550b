//! Decides how many replicas a new volume starts with, and on which disks.
//!
//! Asking nodes is slow in a large cluster, so a plan starts from the catalogue alone, and names each
//! further fact that it needs.

use super::{Refusal, Request, default_replicas};
use holdfast_cluster::{BrokenPaths, RoomFacts};
use holdfast_meta::{
    Catalogue, Command, Creation, Drive, FillLimits, MEMBERS_MAX, NewVolume, PartRef, Rejected,
    ReplicaMember, VolumeSettings,
    placement::{self, PlacementRequest, Wishes},
    repair_controller::{ObservedState, shortfall_bytes},
};
use holdfast_replica::REPLICAS_PER_DISK_MAX;
use holdfast_types::{DiskId, HistoryId, NodeId, VolumeId};
use std::collections::BTreeSet;

/// What is known for the placement of one volume.
pub(super) struct Facts<'a> {
    pub(super) catalogue: &'a Catalogue,
    /// The limits of the disks that have none of their own.
    pub(super) fill_limits: FillLimits,
    /// The node that should hold a replica.
    pub(super) near: Option<NodeId>,
    /// The random ids of the volume and of its history.
    pub(super) ids: (VolumeId, HistoryId),
    /// The answer to [`Need::WorkingDisks`].
    pub(super) working_disks: Option<BTreeSet<DiskId>>,
    /// The answers to [`Need::Survey`].
    pub(super) survey: Survey,
    /// The answer to [`Need::Room`].
    pub(super) room: Option<RoomFacts>,
    /// The answer to [`Need::Key`].
    pub(super) wrapped_key: Option<String>,
}

/// What some nodes have reported about their disks and their paths to other nodes.
#[derive(Default)]
pub(super) struct Survey {
    pub(super) asked: BTreeSet<NodeId>,
    pub(super) healthy: BTreeSet<DiskId>,
    pub(super) paths: BrokenPaths,
    pub(super) observed: ObservedState,
}

/// A fact that the plan cannot do without.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Need {
    /// The working disks of the whole cluster.
    WorkingDisks,
    /// The health, the free space and the paths of these nodes.
    Survey(Vec<NodeId>),
    /// What each drive could reserve, and what its trash holds.
    Room,
    /// A new key for the volume.
    Key,
}

/// Why there is no plan.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Unplanned {
    Needs(Need),
    Refused(Refusal),
}

/// The log entry that creates the volume with `settings`, at the newest feature level.
pub(super) fn plan(
    request: &Request,
    settings: &VolumeSettings,
    facts: &Facts<'_>,
) -> Result<Creation, Unplanned> {
    let (create, mut settings) = (&request.create, settings.clone());
    let count = first_count(request, &settings, facts)?;
    if may_degrade(request, &settings) {
        // Writes would block until the cluster has grown.
        settings.min_replicas = settings.min_replicas.map(|it| it.min(count));
    }
    let mut further = choose_disks(request, &settings, count, facts)?;
    if create.encrypted && facts.wrapped_key.is_none() {
        return Err(Unplanned::Needs(Need::Key));
    }
    let volume = NewVolume {
        id: facts.ids.0,
        name: request.name.clone(),
        size_bytes: create.size_bytes,
        logical_block_bytes: (create.logical_block_bytes)
            .unwrap_or(holdfast_local::VolumeConfig::LOGICAL_BLOCK_BYTES_DEFAULT),
        history: facts.ids.1,
        members: further.remove(0),
        replicas: count,
        min_replicas: 1,
    };
    let new = Creation {
        further,
        wrapped_key: facts.wrapped_key.clone(),
        source: request.source.clone(),
        settings: request.extras.clone(),
        ..volume.into()
    };
    let new = new.with_settings(&settings);
    let create = Command::CreateVolume(Box::new(new.clone()));
    facts.catalogue.clone().apply(&create).map_err(|it| Unplanned::Refused(it.into()))?;
    Ok(new)
}

/// Whether other volumes have got space since `before`, which a refused plan may have counted on.
pub(super) fn was_space_taken(before: &Catalogue, now: &Catalogue) -> bool {
    now.drives().any(|it| now.provisioned_bytes(it.id) > before.provisioned_bytes(it.id))
}

/// What each stripe needs if it has this many `replicas`.
pub(super) fn stripe<'a>(
    request: &Request,
    settings: &'a VolumeSettings,
    replicas: u8,
) -> PlacementRequest<'a> {
    let size_bytes = request.create.size_bytes.div_ceil(request.stripes().into());
    PlacementRequest { replicas, size_bytes, rules: &settings.rules }
}

/// The volume is refused if it cannot start with this many replicas.
pub(super) fn fewest_replicas(request: &Request, settings: &VolumeSettings) -> u8 {
    match may_degrade(request, settings) || request.has_default_count() {
        true => settings.min_replicas.unwrap_or(1),
        false => settings.replicas,
    }
}

/// Invalid counts are not adjusted, so that the catalogue refuses them.
fn may_degrade(request: &Request, settings: &VolumeSettings) -> bool {
    request.create.allow_degraded
        && (1..=settings.replicas).contains(&settings.min_replicas.unwrap_or(1))
        && usize::from(settings.replicas) <= MEMBERS_MAX
}

/// The number of replicas that the volume starts with. The repair controller adds the others.
fn first_count(
    request: &Request,
    settings: &VolumeSettings,
    facts: &Facts<'_>,
) -> Result<u8, Unplanned> {
    let (catalogue, wanted) = (facts.catalogue, settings.replicas);
    if may_degrade(request, settings) {
        let working = facts.working_disks.as_ref().ok_or(Unplanned::Needs(Need::WorkingDisks))?;
        let usable = |disk: PartRef<'_>| working.contains(&disk.id) && facts.is_open(disk);
        let fits =
            |count| placement::check(catalogue, stripe(request, settings, count), &usable).is_ok();
        let (least, nodes) = (settings.min_replicas.unwrap_or(1), catalogue.replica_node_count());
        Ok(default_replicas::degraded(wanted, least, nodes, fits))
    } else if request.has_default_count() {
        Ok(default_replicas::available(catalogue).min(wanted))
    } else {
        Ok(wanted)
    }
}

/// The members of each stripe. Only the nodes of the first choice are surveyed, unless one of their
/// disks or paths fails, or a disk is short of space.
fn choose_disks(
    request: &Request,
    settings: &VolumeSettings,
    count: u8,
    facts: &Facts<'_>,
) -> Result<Vec<Vec<ReplicaMember>>, Unplanned> {
    let Facts { catalogue, survey, near, .. } = facts;
    let stripe = stripe(request, settings, count);
    let wishes = Wishes { near: *near, group: settings.spread_group.as_ref(), reserve: true };
    let place = |observed: &ObservedState, reserve, usable: &dyn Fn(PartRef<'_>) -> bool| {
        let wishes = Wishes { reserve, ..wishes };
        let space = (observed, facts.fill_limits);
        placement::place_volume(catalogue, space, stripe, request.stripes(), wishes, usable)
    };
    // Only the disks refuse a reservation, because they have the numbers and can purge their trash.
    let first = place(&ObservedState::default(), false, &|disk| facts.is_open(disk))
        .map_err(|cause| Unplanned::Refused(facts.blame_full_disks(cause)))?;
    if settings.reserve && catalogue.trash().next().is_some() {
        let room = facts.room.as_ref().ok_or(Unplanned::Needs(Need::Room))?.room();
        let need = placement::Need::Volume { request: stripe, stripes: request.stripes(), wishes };
        // The claims then go to the drives whose trash can meet them.
        if let Some(fit) = room.fit(need).ok().filter(|it| !it.gives_way.is_empty()) {
            return Ok(fit.layout);
        }
    }
    let members = first.concat();
    survey.require(members.iter().map(|it| it.node))?;
    if facts.are_sound(&members, stripe.size_bytes) {
        return Ok(first);
    }
    survey.require(catalogue.active_nodes().map(|it| it.id))?;
    let suspects = survey.paths.suspects();
    let healthy = |disk: PartRef<'_>| survey.healthy.contains(&disk.id) && facts.is_open(disk);
    let connected = |disk: PartRef<'_>| healthy(disk) && !suspects.contains(&disk.drive.node);
    let second = place(&survey.observed, settings.reserve, &connected)
        .or_else(|_| place(&survey.observed, settings.reserve, &healthy));
    // If too few disks are healthy, the first choice stands, because its disks may return.
    Ok(second.unwrap_or(first))
}

impl Survey {
    fn require(&self, nodes: impl Iterator<Item = NodeId>) -> Result<(), Unplanned> {
        let missing = Vec::from_iter(BTreeSet::from_iter(nodes).difference(&self.asked).copied());
        if missing.is_empty() { Ok(()) } else { Err(Unplanned::Needs(Need::Survey(missing))) }
    }
}

impl Facts<'_> {
    /// Whether the catalogue allows another replica on a disk.
    fn is_open(&self, disk: PartRef<'_>) -> bool {
        placement::accepts(self.catalogue, disk, false)
            && self.catalogue.disk_totals(disk.id).volumes < REPLICAS_PER_DISK_MAX
    }

    /// Whether the survey has found nothing against these replicas, of which each has `size_bytes`.
    fn are_sound(&self, members: &[ReplicaMember], size_bytes: u64) -> bool {
        let Self { catalogue, survey, .. } = self;
        // No other choice has room for a replica that is larger than every disk.
        let may_fit = catalogue.drives().any(|drive| size_bytes <= drive.capacity_bytes);
        let has_room = |disk: DiskId| {
            let here = members.iter().filter(|it| it.disk.drive() == disk.drive()).count();
            let bytes = size_bytes.saturating_mul(here as u64);
            let limits = catalogue.fill_limits(disk.drive()).unwrap_or(self.fill_limits);
            let space = survey.observed.spaces.get(&disk);
            space.is_none_or(|it| shortfall_bytes(*it, limits, bytes) == 0)
        };
        let is_sound = |it: &ReplicaMember| {
            survey.healthy.contains(&it.disk) && (!may_fit || has_room(it.disk))
        };
        survey.paths.0.is_empty() && members.iter().all(is_sound)
    }

    fn blame_full_disks(&self, cause: Rejected) -> Refusal {
        let is_full = |drive: &&Drive| {
            default_replicas::is_in_service(self.catalogue, drive)
                && !drive.parts().any(|disk| self.is_open(disk))
        };
        match self.catalogue.drives().filter(is_full).count() {
            0 => cause.into(),
            count => Refusal::FullDisks { cause, count },
        }
    }
}
