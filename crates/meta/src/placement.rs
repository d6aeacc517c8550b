//! The placement of new volumes by the [planner], and the questions about placement
//! that the catalogue can answer alone.

use crate::{
    Catalogue, FillLimits, Fullness, PartRef, PlacementRules, Rejected, ReplicaMember,
    SchedulingState, StripeRef, Tag, Volume, ZonePolicy,
    catalogue::check_numbers,
    planner::{self, PartAt, Planner, Rule, Stage},
    repair_controller::{Adapter, ObservedState},
    tag::listed,
};
use holdfast_types::{DiskId, NodeId, ReplicaId};
use std::collections::BTreeSet;

/// The maximum number of zones that an error message lists.
const NAMED_MAX: usize = 5;

/// The placement requirements of a volume.
#[derive(Clone, Copy, Debug)]
pub struct PlacementRequest<'a> {
    /// The number of replicas, each on a different node.
    pub replicas: u8,
    /// The size of each replica when the volume is full.
    pub size_bytes: u64,
    /// The constraints on the replicas' disks.
    pub rules: &'a PlacementRules,
}

/// What a volume asks for beyond its [`PlacementRules`].
#[derive(Clone, Copy, Debug, Default)]
pub struct Wishes<'a> {
    /// The node that should get one replica of each stripe.
    pub near: Option<NodeId>,
    /// The volume's spread group.
    pub group: Option<&'a Tag>,
    /// Whether its disks must have the free space for all of it.
    pub reserve: bool,
}

/// Returns the members of each stripe of a new volume, with fresh replica ids and not yet ready.
/// It considers only `usable` disks, such as those of reachable nodes.
/// The size in `request` is that of one stripe. A disk whose space has not been
/// `observed` counts as empty, and `limits` apply to disks without their own.
///
/// # Errors
/// Too few nodes or zones have a suitable disk.
pub fn place_volume(
    catalogue: &Catalogue,
    (observed, limits): (&ObservedState, FillLimits),
    request: PlacementRequest<'_>,
    count: u8,
    wishes: Wishes<'_>,
    usable: &dyn Fn(PartRef<'_>) -> bool,
) -> Result<Vec<Vec<ReplicaMember>>, Rejected> {
    check(catalogue, request, usable)?;
    check_numbers(request.replicas, 1)?;
    let (mut adapter, mut cluster) = Adapter::new(catalogue, observed, limits, usable);
    let settings = adapter.settings(request.replicas, request.size_bytes, request.rules, wishes);
    adapter.add_groups(&mut cluster, catalogue);
    let index = cluster.volumes.len();
    cluster.volumes.push(planner::Volume {
        stage: Stage::New,
        // Until the volume is attached, its group would move such a replica away again.
        is_local_exempt: false,
        stripes: vec![planner::Stripe::default(); count.into()],
        ..settings
    });
    let layout = Planner::new(cluster).create(index).map_err(|refusal| {
        Rejected::NoPlacement(format!("{refusal}; add a disk, or delete volumes"))
    })?;
    let member = |part: &PartAt| {
        let disk = adapter.disk(*part);
        ReplicaMember {
            replica: ReplicaId::random(),
            node: disk.drive.node,
            disk: disk.id,
            ready: false,
        }
    };
    let mut stripes: Vec<Vec<ReplicaMember>> =
        layout.iter().map(|parts| parts.iter().map(member).collect()).collect();
    let nodes = Vec::from_iter(stripes.iter().flatten().map(|it| it.node));
    // Rebalancing would take the stripes off a node that has room for only some of them.
    let near_stripes = nodes.iter().filter(|it| Some(**it) == wishes.near).count();
    if (1..stripes.len()).contains(&near_stripes) {
        let wishes = Wishes { near: None, ..wishes };
        return place_volume(catalogue, (observed, limits), request, count, wishes, usable);
    }
    // Each engine gives up its last member if the count is lowered, which must not scatter the stripes.
    for members in &mut stripes {
        members.sort_by_key(|copy| nodes.iter().position(|node| *node == copy.node));
    }
    Ok(stripes)
}

/// The rules of spread groups and of locality that the volumes' replicas do not meet.
#[must_use]
pub fn unmet(catalogue: &Catalogue) -> Vec<(&Volume, Rule)> {
    let has_wishes = |it: &&Volume| {
        it.is_provisioned() && (it.settings.keep_local || it.settings.spread_group.is_some())
    };
    let volumes = Vec::from_iter(catalogue.volumes().filter(has_wishes));
    let (mut adapter, mut cluster) =
        Adapter::new(catalogue, &ObservedState::default(), FillLimits::default(), &|_| true);
    for &volume in &volumes {
        adapter.add_fixed(&mut cluster, catalogue, volume);
    }
    let (planner, mut found) = (Planner::new(cluster), Vec::new());
    for (index, volume) in volumes.into_iter().enumerate() {
        found.extend(planner.unmet(index).into_iter().map(|rule| (volume, rule)));
    }
    found
}

/// Checks that enough nodes and zones have a `usable` disk with the requested tags.
///
/// # Errors
/// There are too few. The error names a remedy.
pub fn check(
    catalogue: &Catalogue,
    request: PlacementRequest<'_>,
    usable: &dyn Fn(PartRef<'_>) -> bool,
) -> Result<(), Rejected> {
    let PlacementRequest { replicas, rules, .. } = request;
    let fits = |disk: &PartRef<'_>| usable(*disk) && is_tagged(catalogue, rules, disk.id);
    let nodes: BTreeSet<NodeId> =
        catalogue.parts().filter(fits).map(|disk| disk.drive.node).collect();
    let zones: BTreeSet<&str> = nodes.iter().map(|node| zone(catalogue, *node)).collect();
    let wanted = usize::from(replicas);
    let tagged = match rules.tags.is_empty() {
        true => String::new(),
        false => format!(" that is tagged {}", listed(&rules.tags)),
    };
    let have = nodes.len();
    if rules.zones == ZonePolicy::Hard && zones.len() < wanted {
        let named: Vec<&str> =
            zones.iter().map(|zone| if zone.is_empty() { "none" } else { zone }).collect();
        let more = if named.len() > NAMED_MAX { " …" } else { "" };
        let named = named[..named.len().min(NAMED_MAX)].join(", ");
        return Err(Rejected::NoPlacement(format!(
            "{wanted} replicas in separate zones need {wanted} zones with a usable disk{tagged}, \
             but the cluster has {} ({named}{more}); start nodes in other zones (--zone), ask for fewer \
             replicas, or use soft zones",
            zones.len()
        )));
    }
    if have >= wanted {
        return Ok(());
    }
    if tagged.is_empty() {
        return Err(Rejected::TooFewNodes { have, wanted });
    }
    Err(Rejected::NoPlacement(format!(
        "{wanted} replicas need {wanted} nodes with a usable disk{tagged}, but the cluster has {have} \
         such nodes; tag others (holdfast disk tag, holdfast node tag), or ask for fewer replicas or other \
         tags"
    )))
}

/// Whether a disk has the tags that `rules` ask for.
fn is_tagged(catalogue: &Catalogue, rules: &PlacementRules, disk: DiskId) -> bool {
    rules.tags.is_empty() || rules.tags.is_subset(&catalogue.disk_tags(disk))
}

/// A node's zone. All nodes without one share the empty zone.
fn zone(catalogue: &Catalogue, node: NodeId) -> &str {
    catalogue.node(node).map_or("", |node| node.zone.as_str())
}

/// Whether the replicas of a volume are where its rules allow them.
#[must_use]
pub fn satisfies_rules(catalogue: &Catalogue, stripe: StripeRef<'_>) -> bool {
    let rules = &stripe.volume.settings.rules;
    stripe.set.members.iter().all(|copy| {
        is_tagged(catalogue, rules, copy.disk)
            && (rules.zones == ZonePolicy::Soft
                || in_zone(catalogue, &stripe.set.members, copy) == 1)
    })
}

/// Whether a disk accepts a new replica, as far as the catalogue knows. A cordoned node keeps the
/// replicas that it has, so it accepts one that moves `within_node`.
#[must_use]
pub fn accepts(catalogue: &Catalogue, disk: PartRef<'_>, within_node: bool) -> bool {
    let scheduling_state = catalogue.scheduling_state(disk.drive.node);
    (scheduling_state == SchedulingState::Full
        || within_node && scheduling_state == SchedulingState::Cordoned)
        && !disk.drive.draining
        && disk.fullness == Fullness::Normal
}

/// Whether a disk can keep or receive one of the volume's replicas, as far as the catalogue knows.
#[must_use]
pub fn is_open(catalogue: &Catalogue, stripe: StripeRef<'_>, disk: PartRef<'_>) -> bool {
    match stripe.set.members.iter().find(|copy| copy.node == disk.drive.node) {
        Some(copy) if copy.disk == disk.id => {
            catalogue.scheduling_state(disk.drive.node) != SchedulingState::Draining
                && !catalogue.is_draining(disk.id)
        }
        on_node => accepts(catalogue, disk, on_node.is_some()),
    }
}

/// Explains why the volume's placement rules cannot be satisfied, with a remedy. Returns `None` if
/// they can.
#[must_use]
pub fn obstacle(catalogue: &Catalogue, stripe: StripeRef<'_>) -> Option<String> {
    let rules = &stripe.volume.settings.rules;
    let open = |disk: PartRef<'_>| is_open(catalogue, stripe, disk);
    let request = PlacementRequest {
        replicas: stripe.wanted_replicas(),
        size_bytes: stripe.volume.size_bytes,
        rules,
    };
    let Err(refused) = check(catalogue, request, &open) else {
        return limit_obstacle(catalogue, stripe, &|_| false);
    };
    let full = catalogue.drives().filter(|it| catalogue.drive_fullness(it.id) != Fullness::Normal);
    let full = full.filter(|drive| !drive.parts().any(open)).count();
    Some(match full {
        0 => refused.to_string(),
        full => format!("{refused}; {full} disks are too full for a new replica"),
    })
}

/// Explains that only the limit on overcommitment keeps a stripe from having all its replicas, if
/// those that are down do not return.
#[must_use]
pub fn limit_obstacle(
    catalogue: &Catalogue,
    stripe: StripeRef<'_>,
    is_down: &dyn Fn(&ReplicaMember) -> bool,
) -> Option<String> {
    let volume = stripe.volume;
    let percent = catalogue.overcommit_percent().filter(|_| volume.is_provisioned())?;
    let size_bytes = volume.replica_bytes();
    let request = PlacementRequest {
        replicas: stripe.wanted_replicas(),
        size_bytes,
        rules: &volume.settings.rules,
    };
    let open = |disk: PartRef<'_>| {
        is_open(catalogue, stripe, disk)
            && !stripe.set.all().any(|it| it.node == disk.drive.node && is_down(it))
    };
    let allowed = |disk: PartRef<'_>| {
        open(disk)
            && (stripe.set.all().any(|it| it.disk.drive() == disk.id.drive())
                || catalogue.provisionable_bytes(disk.drive).is_none_or(|it| it >= size_bytes))
    };
    check(catalogue, request, &allowed).err()?;
    check(catalogue, request, &open).ok()?;
    Some(format!(
        "the limit on overcommitment of {percent} % lets no further disk take a replica of {}; add \
         a disk, delete volumes, or raise the limit",
        holdfast_types::size::show(size_bytes)
    ))
}

/// The replicas that should leave the volume: those being replaced and, if there are too many, the
/// worst placed. The engine chooses among equally placed ones.
#[must_use]
pub fn leaving(catalogue: &Catalogue, stripe: StripeRef<'_>) -> BTreeSet<ReplicaId> {
    let rules = &stripe.volume.settings.rules;
    let goes = |copy: &&ReplicaMember| catalogue.is_leaving(copy);
    let mut leaving: BTreeSet<_> = stripe.set.all().filter(goes).map(|copy| copy.replica).collect();
    loop {
        let stay = stripe.set.members.iter().filter(|copy| !leaving.contains(&copy.replica));
        let stay: Vec<&ReplicaMember> = stay.collect();
        if stay.len() <= usize::from(stripe.wanted_replicas()) {
            return leaving;
        }
        let flaws = |copy: &&ReplicaMember| {
            let crowd = in_zone(catalogue, stay.iter().copied(), copy);
            (!is_tagged(catalogue, rules, copy.disk), crowd, catalogue.fullness(copy.disk))
        };
        let worst = stay.iter().copied().max_by_key(flaws);
        match worst.filter(|worst| stay.iter().any(|copy| flaws(copy) < flaws(worst))) {
            Some(worst) => leaving.insert(worst.replica),
            None => return leaving,
        };
    }
}

/// How many of `replicas` are in the zone of `copy`.
fn in_zone<'a>(
    catalogue: &Catalogue,
    replicas: impl IntoIterator<Item = &'a ReplicaMember>,
    copy: &ReplicaMember,
) -> usize {
    let here = zone(catalogue, copy.node);
    replicas.into_iter().filter(|it| zone(catalogue, it.node) == here).count()
}

/// [`place_volume`] without measurements.
#[cfg(test)]
pub(crate) fn choose_stripes(
    catalogue: &Catalogue,
    request: PlacementRequest<'_>,
    count: u8,
    near: Option<NodeId>,
    usable: &dyn Fn(PartRef<'_>) -> bool,
) -> Result<Vec<Vec<ReplicaMember>>, Rejected> {
    place_volume(
        catalogue,
        (&ObservedState::default(), FillLimits::default()),
        request,
        count,
        Wishes { near, ..Wishes::default() },
        usable,
    )
}

/// The places of a new ordinary volume, the best first.
#[cfg(test)]
pub(crate) fn select_disks(
    catalogue: &Catalogue,
    request: PlacementRequest<'_>,
    usable: &dyn Fn(PartRef<'_>) -> bool,
) -> Result<Vec<(NodeId, DiskId)>, Rejected> {
    let members = choose_stripes(catalogue, request, 1, None, usable)?.concat();
    Ok(members.iter().map(|it| (it.node, it.disk)).collect())
}
