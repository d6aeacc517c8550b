//! Puts questions about placement to the [planner], and words its answers in the catalogue's terms.

mod fit;
mod obstacle;
#[cfg(test)]
mod tests;

pub use fit::{Capacity, Fit, Need, Room, margin_bytes, reservable_share};
pub use obstacle::Obstacle;

use crate::{
    Catalogue, FillLimits, Fullness, Node, PartRef, PlacementRules, Rejected, ReplicaMember,
    SchedulingState, StripeRef, Tag, Volume, ZonePolicy,
    catalogue::check_numbers,
    planner::{self, Admission, Blocked, PartAt, Planner, Refusal, Replica, ReplicaState, Rule},
    repair_controller::{Adapter, ObservedState},
};
use fit::new_volume;
use holdfast_types::{DiskId, NodeId, ReplicaId};
use std::collections::BTreeSet;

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
    let (mut adapter, cluster) = Adapter::new(catalogue, observed, limits, &unless(usable));
    plan_volume(catalogue, &mut adapter, cluster, (request, count), wishes).map_err(|blocked| {
        Obstacle::new(catalogue, &adapter, (request.replicas, request.rules), blocked).into()
    })
}

fn plan_volume<'a>(
    catalogue: &'a Catalogue,
    adapter: &mut Adapter<'a>,
    mut cluster: planner::Cluster,
    (request, count): (PlacementRequest<'_>, u8),
    wishes: Wishes<'_>,
) -> Result<Vec<Vec<ReplicaMember>>, Blocked> {
    let settings = adapter.settings(request.replicas, request.size_bytes, request.rules, wishes);
    adapter.add_groups(&mut cluster, catalogue);
    let (index, local) = (cluster.volumes.len(), settings.local);
    cluster.volumes.push(new_volume(settings, count));
    let mut layout = Planner::new(cluster.clone()).create(index)?;
    // Rebalancing would take the stripes off a node that has room for only some of them.
    let near = layout.iter().flatten().filter(|it| Some(cluster.drives[it.drive].node) == local);
    if (1..layout.len()).contains(&near.count()) {
        cluster.volumes[index].local = None;
        layout = Planner::new(cluster).create(index)?;
    }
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
    // Each engine gives up its last member if the count is lowered, which must not scatter the stripes.
    for members in &mut stripes {
        members.sort_by_key(|copy| nodes.iter().position(|node| *node == copy.node));
    }
    Ok(stripes)
}

/// The rules of spread groups and of locality that the volumes' replicas do not meet. Each comes with
/// whether the volume shares a node although another node could keep it further from its group.
#[must_use]
pub fn unmet(catalogue: &Catalogue) -> Vec<(&Volume, Rule, bool)> {
    let has_wishes = |it: &&Volume| {
        it.is_provisioned() && (it.settings.keep_local || it.settings.spread_group.is_some())
    };
    let volumes = Vec::from_iter(catalogue.volumes().filter(has_wishes));
    let (mut adapter, mut cluster) =
        Adapter::new(catalogue, &ObservedState::default(), FillLimits::default(), &|_| None);
    for &volume in &volumes {
        adapter.add_fixed(&mut cluster, catalogue, volume);
    }
    let (mut planner, mut found) = (Planner::new(cluster), Vec::new());
    for (index, volume) in volumes.into_iter().enumerate() {
        for rule in planner.unmet(index) {
            found.push((volume, rule, rule == Rule::GroupNodes && planner.could_spread(index)));
        }
    }
    found
}

/// Checks that enough nodes and zones have a `usable` disk with the requested tags, whatever the volume's
/// size. A usable disk counts even on a cordoned node, where the volume may already have a replica.
///
/// # Errors
/// There are too few. The error names a remedy.
pub fn check(
    catalogue: &Catalogue,
    request: PlacementRequest<'_>,
    usable: &dyn Fn(PartRef<'_>) -> bool,
) -> Result<(), Rejected> {
    let PlacementRequest { replicas, rules, .. } = request;
    let unmeasured = ObservedState::default();
    let (mut adapter, mut cluster) =
        Adapter::new(catalogue, &unmeasured, FillLimits::default(), &unless(usable));
    for node in cluster.nodes.iter_mut().filter(|it| it.admission == Admission::Cordoned) {
        node.admission = Admission::Open;
    }
    cluster.volumes.push(new_volume(adapter.settings(replicas, 0, rules, Wishes::default()), 1));
    let created = Planner::new(cluster).create(0).map(drop);
    created.map_err(|blocked| Obstacle::new(catalogue, &adapter, (replicas, rules), blocked).into())
}

/// The replicas that a node accepts.
#[must_use]
pub fn admission(node: &Node) -> Admission {
    match node.scheduling_state {
        _ if node.is_tie_breaker => Admission::TieBreaker,
        SchedulingState::Full => Admission::Open,
        SchedulingState::Cordoned => Admission::Cordoned,
        SchedulingState::Draining => Admission::Closed,
    }
}

/// Why a disk takes no replica, as far as the catalogue knows and if it `works`.
pub(crate) fn closure(disk: PartRef<'_>, works: bool) -> Option<Refusal> {
    let findings = [
        (disk.drive.draining, Refusal::Draining),
        (!works, Refusal::Unavailable),
        (disk.fullness != Fullness::Normal, Refusal::Full),
    ];
    findings.into_iter().find(|it| it.0).map(|it| it.1)
}

/// Closes the disks that are not `usable`.
fn unless(usable: &dyn Fn(PartRef<'_>) -> bool) -> impl Fn(PartRef<'_>) -> Option<Refusal> {
    |disk| (!usable(disk)).then(|| closure(disk, true).unwrap_or(Refusal::Unavailable))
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
    catalogue.node(disk.drive.node).is_some_and(|node| admission(node).accepts(within_node))
        && closure(disk, true).is_none()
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

/// Why a stripe cannot have all its replicas where its rules allow them, as far as the catalogue knows.
#[must_use]
pub fn obstacle(catalogue: &Catalogue, stripe: StripeRef<'_>) -> Option<Obstacle> {
    let unmeasured = || (ObservedState::default(), FillLimits::default());
    observed_obstacle(catalogue, stripe, &|_| false, &|_| true, unmeasured)
}

/// Like [`obstacle`], for the disks that work and the space that `measure` returns. It also says what
/// would keep the replicas that are down from being replaced, if that is a lack of room.
#[must_use]
pub fn observed_obstacle(
    catalogue: &Catalogue,
    stripe: StripeRef<'_>,
    is_down: &dyn Fn(&ReplicaMember) -> bool,
    works: &dyn Fn(PartRef<'_>) -> bool,
    measure: impl FnOnce() -> (ObservedState, FillLimits),
) -> Option<Obstacle> {
    let staying = || stripe.set.all().filter(|it| !catalogue.is_leaving(it));
    let wanted = stripe.wanted_replicas();
    // Most volumes lack nothing, and a list of them must not cost a run of the planner for each.
    if stripe.set.members.len() == usize::from(wanted)
        && staying().filter(|it| !is_down(it)).count() == stripe.set.all().count()
        && satisfies_rules(catalogue, stripe)
    {
        return None;
    }
    let (observed, limits) = measure();
    let (mut adapter, mut cluster) =
        Adapter::new(catalogue, &observed, limits, &|disk| closure(disk, works(disk)));
    adapter.add_measured(&mut cluster, catalogue, &observed, stripe.volume);
    let at = adapter.stripe(stripe.id)?;
    (cluster.moves_within_nodes, cluster.volumes[0].replicas) = (true, wanted.into());
    let complete = |is_gone: &dyn Fn(&ReplicaMember) -> bool| {
        let replica = |copy: &ReplicaMember| {
            // A move that the planner has begun can be cancelled, unlike a drain.
            let stays = catalogue.part(copy.disk).is_some_and(|it| is_open(catalogue, stripe, it))
                || !catalogue.is_leaving(copy);
            let state = match stays && !is_gone(copy) {
                true => ReplicaState::Staying,
                false => ReplicaState::Leaving,
            };
            Some(Replica { part: adapter.part(copy.disk)?, state })
        };
        let mut cluster = cluster.clone();
        cluster.volumes[0].stripes[at.stripe].replicas =
            stripe.set.all().filter_map(replica).collect();
        let blocked = Planner::new(cluster).complete(at).err()?;
        Some(Obstacle::new(catalogue, &adapter, (wanted, &stripe.volume.settings.rules), blocked))
    };
    complete(&|_| false).or_else(|| {
        complete(is_down).filter(|it| it.nearest().is_some_and(Refusal::is_lack_of_room))
    })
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
