//! The planner, which chooses the place of every new or moved replica (ADR 0110).
//!
//! It performs no I/O and does not know the catalogue. `refusal` says where a replica may go, and `rules` ranks
//! those places. Every decision is entered in the planner's copy of the [`Cluster`], so each later
//! decision counts it, like the rebuilds that were in flight before.
//!
//! | To | Call |
//! |---|---|
//! | Create a volume | [`Planner::create`] |
//! | Repair or drain | [`Planner::book`], then [`Planner::destination`] and [`Planner::begin`] |
//! | Correct layouts and balance drives | [`Planner::improve`], or [`Planner::settle`] for a preview |
//! | Report the rules that cannot be met | [`Planner::settle`], then [`Planner::unmet`] |
//! | Say why a replica has no place | [`Planner::explain`] or [`Planner::complete`] |
//! | Try a resize or a clone | [`Planner::grow`] or [`Planner::put_beside`] |

mod balance;
mod correct;
mod input;
mod place;
mod refusal;
mod rules;
mod space;
#[cfg(test)]
pub(crate) mod tests;
mod trial;
mod vacancies;

pub use correct::{Move, MoveReason};
pub use input::*;
pub use place::Booking;
pub use refusal::{Blocked, PART_REPLICAS_MAX, Refusal};
pub use rules::Rule;
pub use space::DiskUtilization;

use std::collections::{BTreeMap, BTreeSet};

/// The most replicas that a pass plans ahead, which bounds its cost. It is twice the number of
/// rebuilds that 256 nodes run at once.
pub const LOOKAHEAD_MAX: usize = 1024;

/// A cluster as it will be when the moves that are planned or in flight have ended.
#[derive(Clone, Debug)]
pub struct Planner {
    cluster: Cluster,
    /// The drives of each node.
    drives_of: Vec<Vec<DriveIndex>>,
    /// The data that each drive will gain or lose, beyond its measurement.
    added_bytes: Vec<i128>,
    /// One pool for each set of tags that a volume requires.
    pools: Vec<Pool>,
    /// The index of each volume's pool.
    pool_of: Vec<usize>,
    group_nodes: BTreeMap<(GroupIndex, NodeIndex), Fellows>,
    group_zones: BTreeMap<(GroupIndex, ZoneIndex), Fellows>,
    bookings: BTreeMap<StripeAt, Booking>,
    /// The stripes that have begun a move in this pass.
    moving: BTreeSet<StripeAt>,
}

/// The replicas of a spread group on a node or in a zone.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Fellows {
    /// Those of the members that are in use.
    in_use: i64,
    all: i64,
}

/// The drives that have a set of tags.
#[derive(Clone, Debug, Default)]
struct Pool {
    contains: Vec<bool>,
    /// The nodes on which one of them is open, so that a search can skip whole zones.
    zones: BTreeMap<ZoneIndex, BTreeSet<NodeIndex>>,
    /// Their combined utilisation.
    space: DiskUtilization,
    /// The most data that an open one can hold.
    largest_bytes: u64,
}

impl Pool {
    fn new(cluster: &Cluster, tags: &BTreeSet<String>) -> Self {
        let mut pool = Self::default();
        for drive in &cluster.drives {
            let (is_tagged, node) = (tags.is_subset(&drive.tags), &cluster.nodes[drive.node]);
            pool.contains.push(is_tagged);
            if let Some(space) = drive.space().filter(|_| is_tagged) {
                pool.space.used_bytes = pool.space.used_bytes.saturating_add(space.used_bytes);
                pool.space.free_bytes = pool.space.free_bytes.saturating_add(space.free_bytes);
            }
            if is_tagged && drive.is_open() && node.admission.accepts(true) {
                pool.zones.entry(node.zone).or_default().insert(drive.node);
                pool.largest_bytes = pool.largest_bytes.max(drive.bytes_at(drive.full_percent));
            }
        }
        pool
    }
}

impl Planner {
    /// Begins a pass.
    ///
    /// # Panics
    /// An index in `cluster` is out of range.
    #[must_use]
    pub fn new(cluster: Cluster) -> Self {
        let mut drives_of = vec![Vec::new(); cluster.nodes.len()];
        for (index, drive) in cluster.drives.iter().enumerate() {
            drives_of[drive.node].push(index);
        }
        let (mut pools, mut pool_of, mut known) = (Vec::new(), Vec::new(), BTreeMap::new());
        for volume in &cluster.volumes {
            pool_of.push(*known.entry(&volume.tags).or_insert_with(|| {
                pools.push(Pool::new(&cluster, &volume.tags));
                pools.len() - 1
            }));
        }
        let mut planner = Self {
            added_bytes: vec![0; cluster.drives.len()],
            cluster,
            drives_of,
            pools,
            pool_of,
            group_nodes: BTreeMap::new(),
            group_zones: BTreeMap::new(),
            bookings: BTreeMap::new(),
            moving: BTreeSet::new(),
        };
        planner.count_input();
        planner
    }

    fn count_input(&mut self) {
        let mut building = Vec::new();
        for volume in 0..self.cluster.volumes.len() {
            for at in self.stripes(volume) {
                // Only measurements cancel a move, so the rebuilds in flight are counted afterwards.
                let mut targets = std::mem::take(&mut self.stripe_mut(at).targets);
                targets.retain(|to| self.admits(at, *to).is_ok());
                self.stripe_mut(at).targets = targets;
                for nth in 0..self.stripe(at).replicas.len() {
                    let replica = self.stripe(at).replicas[nth];
                    self.count_in_group(volume, replica.part, replica.stays().into());
                    if let ReplicaState::Building { held_bytes } = replica.state {
                        building.push((at, replica.part, held_bytes));
                    }
                }
            }
        }
        for (at, part, held_bytes) in building {
            let missing = self.needed_bytes(at, part).saturating_sub(held_bytes);
            self.added_bytes[part.drive] += i128::from(missing);
            self.count_layers(at, part, 1);
        }
    }

    fn stripes(&self, volume: VolumeIndex) -> impl Iterator<Item = StripeAt> + use<> {
        (0..self.cluster.volumes[volume].stripes.len())
            .map(move |stripe| StripeAt { volume, stripe })
    }

    fn stripe(&self, at: StripeAt) -> &Stripe {
        &self.cluster.volumes[at.volume].stripes[at.stripe]
    }

    fn stripe_mut(&mut self, at: StripeAt) -> &mut Stripe {
        &mut self.cluster.volumes[at.volume].stripes[at.stripe]
    }

    /// The places of a volume's replicas, without those that leave.
    fn layout(&self, volume: VolumeIndex) -> impl Iterator<Item = (StripeAt, PartAt)> {
        self.stripes(volume).flat_map(|at| self.stripe(at).places().map(move |part| (at, part)))
    }

    fn nodes_of(&self, volume: VolumeIndex) -> BTreeSet<NodeIndex> {
        self.layout(volume).map(|(_, part)| self.node(part)).collect()
    }

    fn pool(&self, volume: VolumeIndex) -> &Pool {
        &self.pools[self.pool_of[volume]]
    }

    fn parts(&self, drive: DriveIndex) -> impl Iterator<Item = PartAt> + use<> {
        (0..self.cluster.drives[drive].parts.len()).map(move |part| PartAt { drive, part })
    }

    fn part(&self, at: PartAt) -> &Part {
        &self.cluster.drives[at.drive].parts[at.part]
    }

    fn node(&self, part: PartAt) -> NodeIndex {
        self.cluster.drives[part.drive].node
    }

    fn zone(&self, part: PartAt) -> ZoneIndex {
        self.cluster.nodes[self.node(part)].zone
    }

    /// A drive's utilisation after the planned moves. An unmeasured drive counts as empty.
    fn space(&self, drive: DriveIndex) -> DiskUtilization {
        self.cluster.drives[drive].assumed_space().changed(self.added_bytes[drive])
    }

    fn part_space(&self, part: PartAt) -> Option<DiskUtilization> {
        Some(self.part(part).space?.changed(self.added_bytes[part.drive]))
    }

    /// Whether no drive takes part in a rebuild, a move or a deletion.
    #[must_use]
    pub fn is_quiet(&self) -> bool {
        self.cluster.drives.iter().all(|it| !it.is_busy)
    }

    fn is_idle(&self, node: NodeIndex) -> bool {
        self.cluster.nodes[node].rebuilds < self.cluster.rebuilds_max
    }

    /// Whether a drive can take part in a move that is not a repair or a drain.
    fn is_available(&self, drive: DriveIndex) -> bool {
        let drive = &self.cluster.drives[drive];
        !drive.is_busy && self.is_idle(drive.node)
    }

    /// The data that one more replica adds to a part.
    fn needed_bytes(&self, at: StripeAt, part: PartAt) -> u64 {
        let (stripe, stored) = (self.stripe(at), &self.part(part).layers);
        let missing = stripe.layers.iter().filter(|it| stored.get(&it.0).is_none_or(|n| *n <= 0));
        missing.fold(stripe.own_bytes, |sum, it| sum.saturating_add(it.1))
    }

    /// Adds a replica to the layout, and returns the data that it needs.
    fn put(&mut self, at: StripeAt, part: PartAt) -> u64 {
        self.stripe_mut(at).replicas.push(Replica { part, state: ReplicaState::Staying });
        self.charge(at, part)
    }

    /// Undoes [`Self::put`].
    fn take(&mut self, at: StripeAt, part: PartAt) {
        self.stripe_mut(at).replicas.retain(|it| it.part != part);
        self.release(at, part);
    }

    /// Takes a replica out of the layout, so that its place can be compared with others. Returns
    /// the data that this frees.
    fn lift(&mut self, at: StripeAt, part: PartAt) -> u64 {
        self.set_state(at, part, ReplicaState::Lifted);
        self.release(at, part)
    }

    /// Returns a lifted replica to the layout, and returns the data that it needs.
    fn lower(&mut self, at: StripeAt, from: PartAt, to: PartAt) -> u64 {
        self.replace(at, from, Replica { part: to, state: ReplicaState::Staying });
        self.charge(at, to)
    }

    fn set_state(&mut self, at: StripeAt, part: PartAt, state: ReplicaState) {
        self.replace(at, part, Replica { part, state });
    }

    fn replace(&mut self, at: StripeAt, part: PartAt, new: Replica) {
        match self.stripe_mut(at).replicas.iter_mut().find(|it| it.part == part) {
            Some(replica) => *replica = new,
            None => unreachable!("{at:?} has no replica on {part:?}"),
        }
    }

    fn charge(&mut self, at: StripeAt, part: PartAt) -> u64 {
        let bytes = self.needed_bytes(at, part);
        self.count_layers(at, part, 1);
        self.count(at, part, bytes, 1);
        bytes
    }

    fn release(&mut self, at: StripeAt, part: PartAt) -> u64 {
        self.count_layers(at, part, -1);
        let bytes = self.needed_bytes(at, part);
        self.count(at, part, bytes, -1);
        bytes
    }

    fn count(&mut self, at: StripeAt, part: PartAt, bytes: u64, sign: i64) {
        let volume = &self.cluster.volumes[at.volume];
        let drive = &mut self.cluster.drives[part.drive];
        let signed = |bytes: u64| i128::from(sign) * i128::from(bytes);
        self.added_bytes[part.drive] += signed(bytes);
        drive.provisioned_bytes += signed(volume.stripe_bytes);
        drive.reserved_bytes += signed(volume.unwritten_reserve(at.stripe));
        drive.parts[part.part].replicas += sign;
        self.count_in_group(at.volume, part, sign);
    }

    fn count_layers(&mut self, at: StripeAt, part: PartAt, sign: i64) {
        let stored = &mut self.cluster.drives[part.drive].parts[part.part].layers;
        for (layer, _) in &self.cluster.volumes[at.volume].stripes[at.stripe].layers {
            *stored.entry(*layer).or_default() += sign;
        }
    }

    fn count_in_group(&mut self, volume: VolumeIndex, part: PartAt, sign: i64) {
        let (node, zone, volume) =
            (self.node(part), self.zone(part), &self.cluster.volumes[volume]);
        let Some(group) = volume.group else { return };
        let on_node = self.group_nodes.entry((group, node)).or_default();
        for fellows in [on_node, self.group_zones.entry((group, zone)).or_default()] {
            fellows.all += sign;
            fellows.in_use += sign * i64::from(volume.is_in_use);
        }
    }
}
