//! Replica placement. Replicas go to distinct nodes that satisfy the volume's rules, preferring
//! distinct zones and then free space. All cluster state is passed in as arguments.

use crate::{
    Catalogue, Disk, Fullness, PlacementRules, Rejected, ReplicaMember, SchedulingState, Volume,
    ZonePolicy, tag::listed,
};
use holdfast_types::{DiskId, NodeId, ReplicaId, VolumeId};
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

/// Returns the members of each stripe of a new volume, with fresh replica ids and not yet ready.
/// It considers only `usable` disks, such as those of reachable nodes, and places one member on
/// `near` if possible. The size in `request` is that of one stripe.
///
/// # Errors
/// Too few nodes or zones have a suitable disk.
pub fn choose_stripes(
    catalogue: &Catalogue,
    request: PlacementRequest<'_>,
    count: u8,
    near: Option<NodeId>,
    usable: &dyn Fn(&Disk) -> bool,
) -> Result<Vec<Vec<ReplicaMember>>, Rejected> {
    let member =
        |(node, disk)| ReplicaMember { replica: ReplicaId::random(), node, disk, ready: false };
    let mut siblings = Siblings { replicas: Vec::new(), unlisted_bytes: request.size_bytes };
    let place = |index| {
        let selected =
            select_disks_near(catalogue, request, &siblings, near.filter(|_| index == 0), usable)?;
        siblings.replicas.extend(&selected);
        Ok(selected.into_iter().map(member).collect())
    };
    (0..count).map(place).collect()
}

/// The replicas of a volume's other stripes.
#[derive(Default)]
pub(crate) struct Siblings {
    replicas: Vec<(NodeId, DiskId)>,
    /// The size of each, if the catalogue does not count them yet.
    unlisted_bytes: u64,
}

impl Siblings {
    pub(crate) fn of(catalogue: &Catalogue, stripe: VolumeId) -> Self {
        let others =
            catalogue.stripes(stripe).filter(|it| it.id != stripe).flat_map(|it| it.set.all());
        Self { replicas: others.map(|it| (it.node, it.disk)).collect(), unlisted_bytes: 0 }
    }

    fn on_disk(&self, disk: &Disk) -> usize {
        self.replicas.iter().filter(|(_, it)| *it == disk.id).count()
    }

    fn on_drive(&self, disk: &Disk) -> usize {
        self.replicas.iter().filter(|(_, it)| it.drive() == disk.id.drive()).count()
    }

    /// Ranks a disk for a stripe, the best lowest. Stripes keep to the same nodes, because each further
    /// node is another way to lose the volume. Within those they take different disks, and so threads.
    pub(crate) fn distance(&self, disk: &Disk) -> (bool, usize, usize) {
        (
            self.replicas.iter().all(|(node, _)| *node != disk.node),
            self.on_disk(disk),
            self.on_drive(disk),
        )
    }
}

/// The disks on which [`choose_stripes`] would place a volume, best first. The result is deterministic.
///
/// # Errors
/// Too few nodes or zones have a suitable disk.
pub fn select_disks(
    catalogue: &Catalogue,
    request: PlacementRequest<'_>,
    usable: &dyn Fn(&Disk) -> bool,
) -> Result<Vec<(NodeId, DiskId)>, Rejected> {
    select_disks_near(catalogue, request, &Siblings::default(), None, usable)
}

fn select_disks_near(
    catalogue: &Catalogue,
    request: PlacementRequest<'_>,
    siblings: &Siblings,
    near: Option<NodeId>,
    usable: &dyn Fn(&Disk) -> bool,
) -> Result<Vec<(NodeId, DiskId)>, Rejected> {
    check(catalogue, request, usable)?;
    let wanted = usize::from(request.replicas);
    let mut around =
        PlacementContext { catalogue, rules: request.rules, beside: Vec::with_capacity(wanted) };
    let mut chosen: Vec<(NodeId, DiskId)> = Vec::with_capacity(wanted);
    while chosen.len() < wanted {
        let taken = |disk: &Disk| chosen.iter().any(|(node, _)| *node == disk.node);
        let free_space = |_| None;
        let best = |on: Option<NodeId>| {
            let fits =
                |disk: &Disk| usable(disk) && !taken(disk) && on.is_none_or(|on| on == disk.node);
            around.best(request.size_bytes, siblings, free_space, |_| 0, fits)
        };
        let best = best(near).or_else(|| best(None));
        let Some(best) = best else {
            unreachable!("there are enough eligible disks for all replicas")
        };
        around.beside.push(best.0);
        chosen.push(best);
    }
    Ok(chosen)
}

/// Checks that enough nodes and zones have a suitable disk. The error names a remedy.
fn check(
    catalogue: &Catalogue,
    request: PlacementRequest<'_>,
    usable: &dyn Fn(&Disk) -> bool,
) -> Result<(), Rejected> {
    let PlacementRequest { replicas, rules, .. } = request;
    let fits = |disk: &&Disk| usable(disk) && is_tagged(catalogue, rules, disk.id);
    let nodes: BTreeSet<NodeId> = catalogue.disks().filter(fits).map(|disk| disk.node).collect();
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
pub(crate) fn is_tagged(catalogue: &Catalogue, rules: &PlacementRules, disk: DiskId) -> bool {
    rules.tags.is_empty() || rules.tags.is_subset(&catalogue.disk_tags(disk))
}

/// A node's zone. All nodes without one share the empty zone.
pub(crate) fn zone(catalogue: &Catalogue, node: NodeId) -> &str {
    catalogue.node(node).map_or("", |node| node.zone.as_str())
}

/// Whether the replicas of a volume are where its rules allow them.
#[must_use]
pub fn satisfies_rules(catalogue: &Catalogue, volume: &Volume) -> bool {
    let rules = catalogue.placement_rules(volume.id);
    volume.set.members.iter().all(|copy| {
        let others = volume.set.members.iter().filter(|other| other.replica != copy.replica);
        let beside = others.map(|other| other.node).collect();
        let around = PlacementContext { catalogue, rules, beside };
        catalogue.disk(copy.disk).is_some_and(|disk| around.allows(disk))
    })
}

/// Whether a disk accepts a new replica, as far as the catalogue knows. A cordoned node keeps the
/// replicas that it has, so it accepts one that moves `within_node`.
#[must_use]
pub fn accepts(catalogue: &Catalogue, disk: &Disk, within_node: bool) -> bool {
    let scheduling_state = catalogue.scheduling_state(disk.node);
    (scheduling_state == SchedulingState::Full
        || within_node && scheduling_state == SchedulingState::Cordoned)
        && !disk.draining
        && disk.fullness == Fullness::Normal
}

/// Whether a disk can keep or receive one of the volume's replicas, as far as the catalogue knows.
#[must_use]
pub fn is_open(catalogue: &Catalogue, volume: &Volume, disk: &Disk) -> bool {
    match volume.set.members.iter().find(|copy| copy.node == disk.node) {
        Some(copy) if copy.disk == disk.id => {
            catalogue.scheduling_state(disk.node) != SchedulingState::Draining
                && !catalogue.is_draining(disk.id)
        }
        on_node => accepts(catalogue, disk, on_node.is_some()),
    }
}

/// Explains why the volume's placement rules cannot be satisfied, with a remedy. Returns `None` if
/// they can.
#[must_use]
pub fn obstacle(catalogue: &Catalogue, volume: &Volume) -> Option<String> {
    let rules = catalogue.placement_rules(volume.id);
    let open = |disk: &Disk| is_open(catalogue, volume, disk);
    let request =
        PlacementRequest { replicas: volume.replicas, size_bytes: volume.size_bytes, rules };
    let refused = check(catalogue, request, &open).err()?;
    let full = catalogue.drives().filter(|disk| catalogue.fullness(disk.id) != Fullness::Normal);
    let full = full.filter(|disk| !open(disk)).count();
    Some(match full {
        0 => refused.to_string(),
        full => format!("{refused}; {full} disks are too full for a new replica"),
    })
}

/// The replicas that should leave the volume: those being replaced and, if there are too many, the
/// worst placed. The engine chooses among equally placed ones.
#[must_use]
pub fn leaving(catalogue: &Catalogue, volume: &Volume) -> BTreeSet<ReplicaId> {
    let rules = catalogue.placement_rules(volume.id);
    let goes = |copy: &&ReplicaMember| catalogue.is_leaving(copy);
    let mut leaving: BTreeSet<_> = volume.set.all().filter(goes).map(|copy| copy.replica).collect();
    loop {
        let stay = volume.set.members.iter().filter(|copy| !leaving.contains(&copy.replica));
        let stay: Vec<&ReplicaMember> = stay.collect();
        if stay.len() <= usize::from(volume.replicas) {
            return leaving;
        }
        let flaws = |copy: &&ReplicaMember| {
            let others = stay.iter().filter(|other| other.replica != copy.replica);
            let beside = others.map(|other| other.node).collect();
            let crowd = PlacementContext { catalogue, rules, beside }.replicas_in_zone(copy.node);
            (!is_tagged(catalogue, rules, copy.disk), crowd, catalogue.fullness(copy.disk))
        };
        let worst = stay.iter().copied().max_by_key(flaws);
        match worst.filter(|worst| stay.iter().any(|copy| flaws(copy) < flaws(worst))) {
            Some(worst) => leaving.insert(worst.replica),
            None => return leaving,
        };
    }
}

/// The rules and existing replicas that constrain the placement of one more replica.
pub(crate) struct PlacementContext<'a> {
    pub(crate) catalogue: &'a Catalogue,
    pub(crate) rules: &'a PlacementRules,
    /// The nodes of the other replicas, whose zones should or must be avoided.
    pub(crate) beside: Vec<NodeId>,
}

impl PlacementContext<'_> {
    /// The number of other replicas in the zone of `node`.
    pub(crate) fn replicas_in_zone(&self, node: NodeId) -> usize {
        let here = zone(self.catalogue, node);
        self.beside.iter().filter(|other| zone(self.catalogue, **other) == here).count()
    }

    /// Whether the volume's rules allow a replica on this disk.
    pub(crate) fn allows(&self, disk: &Disk) -> bool {
        let free = self.rules.zones == ZonePolicy::Soft || self.replicas_in_zone(disk.node) == 0;
        free && is_tagged(self.catalogue, self.rules, disk.id)
    }

    /// The best disk for one more replica of a volume of `size_bytes`. `free_space` returns a
    /// disk's free bytes, if known. A clone prefers the disk on which it needs the fewest bytes.
    pub(crate) fn best(
        &self,
        size_bytes: u64,
        siblings: &Siblings,
        free_space: impl Fn(DiskId) -> Option<u64>,
        needed_bytes: impl Fn(DiskId) -> u64,
        usable: impl Fn(&Disk) -> bool,
    ) -> Option<(NodeId, DiskId)> {
        let fits = |disk: &&Disk| usable(disk) && self.allows(disk);
        let best = self.catalogue.disks().filter(fits).min_by_key(|disk| {
            // The space that is left when every volume on the disk fills up; it may be negative.
            let provisioned = disk
                .id
                .parts()
                .map(|it| self.catalogue.disk_totals(it).size_bytes.cast_signed())
                .sum::<i128>();
            let promised = i128::from(disk.capacity_bytes)
                - provisioned
                - i128::from(siblings.unlisted_bytes) * siblings.on_drive(disk) as i128;
            let free = disk
                .id
                .parts()
                .filter_map(&free_space)
                .max()
                .map_or(promised, |free_space| promised.min(i128::from(free_space)));
            // Volumes are thin, so a disk that is too small is ranked lower but not excluded. Ties
            // are broken by node and path, so that the choice does not depend on random disk ids.
            // Within a drive, the part with the fewest replicas has the least busy shard.
            let location =
                (disk.node, disk.path.as_str(), self.catalogue.disk_totals(disk.id).volumes);
            (
                self.replicas_in_zone(disk.node),
                needed_bytes(disk.id),
                free < i128::from(size_bytes),
                siblings.distance(disk),
                -free,
                location,
            )
        });
        best.map(|disk| (disk.node, disk.id))
    }
}
