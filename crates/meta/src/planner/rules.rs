//! Which of the places that the hard rules allow is best ([`Rule`]).

use super::{
    Admission, DriveIndex, Fellows, NodeIndex, PartAt, Planner, StripeAt, VolumeIndex, ZoneIndex,
};
use std::{cmp::Reverse, collections::BTreeSet, ops};

/// The rules that rank layouts. Each one outweighs all that follow it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rule {
    /// Tags and hard zones hold. They can be broken because settings change under existing replicas.
    Constraints,
    /// The replicas of a stripe are in different zones.
    Zones,
    /// The members of a spread group that are in use are on different nodes.
    UsedNodes,
    /// They are also in different zones.
    UsedZones,
    /// All members of a spread group are on different nodes.
    GroupNodes,
    /// All members of a spread group are in different zones.
    GroupZones,
    /// Each drive is large enough for its stripes of a striped volume when they are full.
    StripeCapacity,
    /// Each drive also has the free space for them.
    StripeSpace,
    /// Each stripe has a replica on the volume's local node.
    Locality,
    /// Clones store their shared data once.
    Sharing,
    /// The volume can be filled.
    FreeSpace,
    /// The volume can be filled even if all its neighbours are.
    Provisioning,
    /// The volume can be filled without reaching a fill limit.
    FillLimit,
    /// The volume is on few nodes, because each further node is another way to lose it.
    Nodes,
    /// Its stripes are on different parts, and so on different threads.
    Parts,
    /// Its stripes are on different drives.
    Drives,
}

impl Rule {
    /// The rules that do not depend on what volumes hold. Only these justify a correction, so
    /// writes and other volumes' moves cannot make a replica go back and forth.
    pub(super) const STABLE: [Self; 11] = [
        Self::Constraints,
        Self::Zones,
        Self::UsedNodes,
        Self::UsedZones,
        Self::GroupNodes,
        Self::GroupZones,
        Self::StripeCapacity,
        Self::Locality,
        Self::Nodes,
        Self::Parts,
        Self::Drives,
    ];
}

/// A penalty for each [`Rule`]. The cost of a layout is the sum of what each replica adds to it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Cost([i64; Rule::Drives as usize + 1]);

impl Cost {
    pub(super) fn stable(self) -> Self {
        let mut stable = Self::default();
        Rule::STABLE.into_iter().for_each(|rule| stable[rule] = self[rule]);
        stable
    }

    /// Whether this change of cost justifies moving data.
    pub(super) fn is_gain(self) -> bool {
        self < Self::default() && self.stable() < Self::default()
    }

    /// Whether a move that only balances load may have this change of cost.
    pub(super) fn is_harmless(self) -> bool {
        self.stable() <= Self::default()
            && [Rule::StripeSpace, Rule::Locality, Rule::Sharing].iter().all(|it| self[*it] <= 0)
    }
}

impl ops::Index<Rule> for Cost {
    type Output = i64;

    fn index(&self, rule: Rule) -> &i64 {
        &self.0[rule as usize]
    }
}

impl ops::IndexMut<Rule> for Cost {
    fn index_mut(&mut self, rule: Rule) -> &mut i64 {
        &mut self.0[rule as usize]
    }
}

impl ops::Add for Cost {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self(std::array::from_fn(|rule| self.0[rule].saturating_add(other.0[rule])))
    }
}

impl ops::Sub for Cost {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self(std::array::from_fn(|rule| self.0[rule].saturating_sub(other.0[rule])))
    }
}

/// A place for one more replica. The order of the fields ranks it, the best lowest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Offer {
    pub(super) cost: Cost,
    /// See [`Planner::outlook`].
    pub(super) outlook: [usize; 4],
    spare_bytes: Reverse<i128>,
    drive: DriveIndex,
    replicas: i64,
    pub(super) part: PartAt,
}

/// How much more data a drive can take by the rules of the same names. It may be negative.
struct Room {
    free_space: i128,
    provisioning: i128,
    fill_limit: i128,
}

impl Planner {
    /// What one more replica of a stripe adds to the cost of the layout.
    pub(super) fn cost(&self, at: StripeAt, to: PartAt) -> Cost {
        let (volume, drive) = (&self.cluster.volumes[at.volume], &self.cluster.drives[to.drive]);
        let (needed, size) = (self.needed_bytes(at, to), volume.stripe_bytes);
        let (mut cost, mut on_node) = (Cost::default(), 0);
        // The data that the drive gains if the volume is filled.
        let mut growth = i128::from(needed.max(size));
        for stripe in &volume.stripes {
            for part in stripe.places().filter(|part| self.node(*part) == drive.node) {
                on_node += 1;
                cost[Rule::Parts] += i64::from(part == to);
                if part.drive == to.drive {
                    cost[Rule::Drives] += 1;
                    let counted = stripe.own_bytes.max(volume.reserved_bytes);
                    growth += i128::from(size.saturating_sub(counted));
                }
            }
        }
        let (room, stacked) = (self.room(to.drive), cost[Rule::Drives].unsigned_abs() + 1);
        cost[Rule::Zones] = self.replicas_in_zone(at, self.zone(to));
        cost[Rule::Constraints] = i64::from(!self.pool(at.volume).contains[to.drive])
            + i64::from(volume.has_hard_zones) * cost[Rule::Zones];
        let is_local = volume.local == Some(drive.node);
        if let Some(group) = volume.group.filter(|_| !(is_local && volume.is_local_exempt)) {
            let node = self.others(at.volume, self.group_nodes.get(&(group, drive.node)), on_node);
            let zone = self.fellows_in_zone(at.volume, self.zone(to));
            (cost[Rule::UsedNodes], cost[Rule::UsedZones]) = (node.in_use, zone.in_use);
            // Idle members keep no volume from the node that uses it. They move away instead.
            (cost[Rule::GroupNodes], cost[Rule::GroupZones]) = match is_local && volume.is_in_use {
                true => (node.in_use, zone.in_use),
                false => (node.all, zone.all),
            };
        }
        if volume.is_striped() {
            cost[Rule::StripeCapacity] =
                (size.saturating_mul(stacked) > drive.bytes_at(drive.full_percent)).into();
            cost[Rule::StripeSpace] = (growth > room.free_space).into();
        }
        cost[Rule::Locality] = volume.local.is_some_and(|it| it != drive.node).into();
        cost[Rule::Sharing] = (needed - self.stripe(at).own_bytes).try_into().unwrap_or(i64::MAX);
        cost[Rule::FreeSpace] = (growth > room.free_space).into();
        cost[Rule::Provisioning] = (i128::from(size) > room.provisioning).into();
        cost[Rule::FillLimit] = (growth > room.fill_limit).into();
        cost[Rule::Nodes] = (on_node == 0).into();
        cost
    }

    /// Ranks a place for one more replica of a stripe.
    pub(super) fn offer(&self, at: StripeAt, part: PartAt) -> Offer {
        let (cost, room) = (self.cost(at, part), self.room(part.drive));
        let leads = cost[Rule::Nodes] > 0 && self.cluster.volumes[at.volume].is_striped();
        Offer {
            cost,
            outlook: if leads { self.outlook(at.volume, self.node(part)) } else { [0; 4] },
            spare_bytes: Reverse(room.free_space.min(room.provisioning)),
            drive: part.drive,
            replicas: self.part(part).replicas,
            part,
        }
    }

    /// The places on a drive that the hard rules allow.
    pub(super) fn offers_of(&self, at: StripeAt, drive: DriveIndex) -> impl Iterator<Item = Offer> {
        let allowed = self.parts(drive).filter(move |part| self.admits(at, *part).is_ok());
        allowed.map(move |part| self.offer(at, part))
    }

    /// The places on `nodes` that the hard rules allow.
    pub(super) fn offers_on(
        &self,
        at: StripeAt,
        nodes: impl IntoIterator<Item = NodeIndex>,
    ) -> impl Iterator<Item = Offer> {
        let drives = nodes.into_iter().flat_map(|node| &self.drives_of[node]);
        drives.flat_map(move |drive| self.offers_of(at, *drive))
    }

    /// All places that the hard rules allow.
    pub(super) fn offers(&self, at: StripeAt) -> impl Iterator<Item = Offer> {
        self.offers_on(at, self.open_nodes(at, |_| true))
    }

    /// The nodes in the `wanted` zones that may have a place for a stripe.
    pub(super) fn open_nodes(
        &self,
        at: StripeAt,
        wanted: impl Fn(ZoneIndex) -> bool,
    ) -> impl Iterator<Item = NodeIndex> {
        let zones = self.pool(at.volume).zones.iter();
        let zones = zones.filter(move |(zone, _)| self.allows_zone(at, **zone) && wanted(**zone));
        zones.flat_map(|(_, nodes)| nodes).copied()
    }

    /// The stripes that could not follow the first one to a node: without breaking any rule on
    /// space, without reaching a fill limit, without sharing a part, and without sharing a drive.
    fn outlook(&self, volume: VolumeIndex, node: NodeIndex) -> [usize; 4] {
        let (pool, volume) = (self.pool(volume), &self.cluster.volumes[volume]);
        let fitting = |bytes: i128| (bytes.max(0) as u64 / volume.stripe_bytes.max(1)) as usize;
        let mut left = [volume.stripes.len(); 4];
        for &index in &self.drives_of[node] {
            let (drive, room) = (&self.cluster.drives[index], self.room(index));
            if pool.contains[index] && drive.is_open() {
                let fits = fitting(room.fill_limit);
                let taken =
                    [fitting(room.provisioning), fits, drive.parts.len(), 1].map(|it| it.min(fits));
                left = std::array::from_fn(|nth| left[nth].saturating_sub(taken[nth]));
            }
        }
        left
    }

    pub(super) fn unreserved_bytes(&self, drive: DriveIndex) -> i128 {
        self.room(drive).free_space.max(0)
    }

    /// The size that the limit on overcommitment still allows on a drive, if there is a limit.
    pub(super) fn provisionable_bytes(&self, drive: DriveIndex) -> Option<i128> {
        let (drive, percent) = (&self.cluster.drives[drive], self.cluster.overcommit_percent?);
        let limit = i128::from(drive.capacity_bytes) * i128::from(percent) / 100;
        Some((limit - drive.provisioned_bytes).max(0))
    }

    fn room(&self, index: DriveIndex) -> Room {
        let (drive, space) = (&self.cluster.drives[index], self.space(index));
        let taken = i128::from(space.used_bytes) + drive.reserved_bytes;
        Room {
            free_space: i128::from(space.free_bytes) - drive.reserved_bytes,
            provisioning: i128::from(drive.capacity_bytes) - drive.provisioned_bytes,
            fill_limit: i128::from(drive.bytes_at(drive.fill_percent)) - taken,
        }
    }

    /// Whether a part stays below its fill limit with `bytes` more, as far as is known.
    pub(super) fn has_space(&self, part: PartAt, bytes: u64) -> bool {
        let limit = self.cluster.drives[part.drive].fill_percent;
        limit == 100 || self.part_space(part).is_none_or(|it| !it.with(bytes).reaches(limit))
    }

    pub(super) fn allows_zone(&self, at: StripeAt, zone: ZoneIndex) -> bool {
        !self.cluster.volumes[at.volume].has_hard_zones || self.replicas_in_zone(at, zone) == 0
    }

    pub(super) fn replicas_in_zone(&self, at: StripeAt, zone: ZoneIndex) -> i64 {
        self.stripe(at).places().filter(|part| self.zone(*part) == zone).count() as i64
    }

    /// The replicas that the other members of a volume's spread group have in a zone.
    pub(super) fn fellows_in_zone(&self, volume: VolumeIndex, zone: ZoneIndex) -> Fellows {
        let Some(group) = self.cluster.volumes[volume].group else { return Fellows::default() };
        let own = self.layout(volume).filter(|(_, part)| self.zone(*part) == zone).count();
        self.others(volume, self.group_zones.get(&(group, zone)), own as i64)
    }

    /// The `counted` replicas without a volume's `own`. An idle volume treats all of them alike.
    fn others(&self, volume: VolumeIndex, counted: Option<&Fellows>, own: i64) -> Fellows {
        let Fellows { in_use, all } = counted.copied().unwrap_or_default();
        let in_use = if self.cluster.volumes[volume].is_in_use { in_use - own } else { 0 };
        Fellows { in_use, all: all - own }
    }

    /// Whether another node would keep a volume further from its group, if that node took replicas now.
    pub fn could_spread(&mut self, volume: VolumeIndex) -> bool {
        let crowd = |cost: Cost| (cost[Rule::UsedNodes], cost[Rule::GroupNodes]);
        Vec::from_iter(self.layout(volume)).into_iter().any(|(at, from)| {
            self.without(at, from, |it, now| {
                let drives = it.cluster.drives.iter().enumerate().filter(|(index, drive)| {
                    it.pool(volume).contains[*index]
                        && it.cluster.nodes[drive.node].admission != Admission::TieBreaker
                        && it.stripe(at).places().all(|part| it.node(part) != drive.node)
                });
                let mut costs = drives.map(|(drive, _)| it.cost(at, PartAt { drive, part: 0 }));
                costs.any(|cost| crowd(cost) < crowd(now))
            })
        })
    }

    /// The rules of a volume's spread group and locality that its planned layout does not meet.
    /// Zones count only if the volume could use several.
    #[must_use]
    pub fn unmet(&self, volume: VolumeIndex) -> BTreeSet<Rule> {
        let has_zones = self.pool(volume).zones.len() > 1;
        let breaks = |rule| self.layout(volume).any(|(at, part)| self.cost(at, part)[rule] > 0);
        let findings = [
            (Rule::GroupNodes, breaks(Rule::GroupNodes)),
            (Rule::GroupZones, has_zones && breaks(Rule::GroupZones)),
            (Rule::Locality, self.stripes(volume).any(|at| self.missing_local(at).is_some())),
        ];
        findings.into_iter().filter(|it| it.1).map(|it| it.0).collect()
    }

    /// The volume's local node, if the stripe has no replica there.
    pub(super) fn missing_local(&self, at: StripeAt) -> Option<NodeIndex> {
        let local = self.cluster.volumes[at.volume].local?;
        self.stripe(at).places().all(|part| self.node(part) != local).then_some(local)
    }
}
