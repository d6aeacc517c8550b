//! Chooses replica moves that satisfy placement rules, relieve full disks, provide a local replica,
//! or balance utilisation.
//!
//! Only volumes with all their replicas are considered, and a move names only the replica and the
//! target disk. It then proceeds like a drain: the old replica stays until the new one is in sync.
//!
//! Balancing does not oscillate. A replica moves only from a disk above the average utilisation to
//! one that does not exceed the average afterwards, and is then clearly emptier than the source
//! was. The reverse move therefore never qualifies, and balancing terminates. Each disk takes part
//! in one move at a time, because its utilisation is known only once that move has finished.

use super::{
    ObservedState, RepairPolicy,
    space::{DiskUtilization, fullness, has_free_space, limits},
};
use crate::{
    Catalogue, Disk, Fullness, LifecyclePhase, PlacementRules, ReplicaMember, Tags, Volume,
    placement::{PlacementContext, Siblings, is_tagged},
};
use holdfast_types::{
    DiskId, NodeId, ReplicaId, VolumeId,
    mutant::{self, Mutant},
};
use std::collections::{BTreeMap, BTreeSet};

/// The margin in millionths by which the target must end up emptier than the source was, for
/// automatic balancing. Ten percent justifies copying a replica.
const MARGIN: u32 = 100_000;
/// The margin for a manual rebalance.
const MARGIN_REQUESTED: u32 = 20_000;
/// A replica that is smaller than its disk divided by this number is not worth moving.
const NEGLIGIBLE_DIVISOR: u64 = 1000;

/// Why a replica is to move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MoveReason {
    /// The replica's node is being drained.
    Drained,
    /// The replica's disk is being drained.
    DiskDrained,
    /// The replica's disk lacks a tag that the volume asks for, or another replica is in its zone.
    Rules,
    /// The replica's disk is full.
    Full,
    /// The target disk is in a zone with fewer of the volume's replicas.
    Zone,
    /// The target disk is on the node that uses the volume.
    Near,
    /// The target disk is clearly emptier.
    Even,
}

/// A planned move of a replica to another disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProposedMove {
    /// The replica's volume.
    pub volume: VolumeId,
    /// The replica to move.
    pub replica: ReplicaId,
    /// The source disk.
    pub from: DiskId,
    /// The target disk.
    pub to: DiskId,
    /// The estimated bytes to copy.
    pub bytes: u64,
    /// The space freed on the source disk. It is less than `bytes` if clones there keep shared
    /// data.
    pub freed_bytes: u64,
    /// The reason for the move.
    pub why: MoveReason,
}

/// Replica locations and disk utilisation, including the effects of the moves planned so far.
pub(super) struct MovePlanner<'a> {
    catalogue: &'a Catalogue,
    observed: ObservedState,
    rules: RepairPolicy,
    /// The volumes that are eligible for a move.
    volumes: BTreeMap<VolumeId, PlacedVolume<'a>>,
    /// A node of each zone.
    zones: Vec<NodeId>,
    /// The disks whose replicas are already changing.
    pub(super) busy: BTreeSet<DiskId>,
}

struct PlacedVolume<'a> {
    volume: &'a Volume,
    copies: Vec<ReplicaMember>,
}

impl<'a> MovePlanner<'a> {
    /// Creates a planner for the volumes that are `settled`: healthy, with no change in progress.
    pub(super) fn new(
        catalogue: &'a Catalogue,
        observed: &'a ObservedState,
        rules: RepairPolicy,
        all: &[&'a Volume],
        settled: impl Fn(&Volume) -> bool,
    ) -> Self {
        let active = all.iter().copied().filter(|volume| volume.phase == LifecyclePhase::Active);
        let volumes = active.filter(|volume| settled(volume));
        let volumes = volumes
            .map(|volume| (volume.id, PlacedVolume { volume, copies: volume.set.members.clone() }));
        let changing = all.iter().copied().flat_map(|volume| {
            let deleted =
                volume.set.members.iter().filter(|_| volume.phase == LifecyclePhase::Deleting);
            // A stalled learner must not keep other replicas from leaving its full disk.
            volume.set.learners.iter().filter(|copy| !observed.is_missing(copy)).chain(deleted)
        });
        let changing = changing.chain(catalogue.dropped().map(|dropped| &dropped.copy));
        let marked = catalogue.replica_moves().flat_map(|(replica, wanted)| {
            let volume = catalogue.volume(wanted.volume);
            let copies = volume.into_iter().flat_map(|volume| volume.set.all());
            copies
                .filter(move |copy| copy.replica == replica)
                .map(|copy| copy.disk)
                .chain([wanted.to])
        });
        let busy = changing.map(|copy| copy.disk).chain(marked).flat_map(DiskId::parts);
        // Unreachable disks do not count as busy, because they report nothing and may never return.
        let busy = busy.filter(|disk| observed.disks.contains_key(disk)).collect();
        let zones: BTreeMap<&str, NodeId> =
            catalogue.storage_nodes().map(|node| (node.zone.as_str(), node.id)).collect();
        let volumes = volumes.collect();
        Self {
            catalogue,
            observed: observed.clone(),
            rules,
            volumes,
            zones: zones.into_values().collect(),
            busy,
        }
    }

    /// The move with the highest priority, if there is one.
    pub(super) fn next(&self, is_idle: &dyn Fn(NodeId) -> bool) -> Option<ProposedMove> {
        let by_rules = self.by_rules(is_idle, &self.busy);
        // Balancing waits for the moves that rules require, because those change the utilisation.
        let rules_hold = || self.by_rules(&|_| true, &BTreeSet::new()).is_none();
        by_rules
            .or_else(|| self.by_locality(is_idle))
            .or_else(|| self.by_utilization(is_idle, rules_hold()))
    }

    /// Updates the planner's state as if `step` had completed.
    pub(super) fn take(&mut self, step: &ProposedMove) {
        self.observed.change_space(step.from, |space| space.without(step.freed_bytes));
        self.observed.change_space(step.to, |space| space.with(step.bytes));
        self.observed.sharing.relocate(step.replica, step.from, step.to);
        let node = self.catalogue.disk(step.to).map(|disk| disk.node);
        let placed = self.volumes.get_mut(&step.volume);
        let copies = placed.into_iter().flat_map(|placed| placed.copies.iter_mut());
        for copy in copies.filter(|copy| copy.replica == step.replica) {
            (copy.disk, copy.node) = (step.to, node.unwrap_or(copy.node));
        }
    }

    /// Excludes a volume from further moves, so that it has only one at a time.
    pub(super) fn set_aside(&mut self, volume: VolumeId) {
        self.volumes.remove(&volume);
    }

    /// Finds a move that fixes a violated placement rule or spreads replicas across zones.
    fn by_rules(
        &self,
        is_idle: &dyn Fn(NodeId) -> bool,
        busy: &BTreeSet<DiskId>,
    ) -> Option<ProposedMove> {
        self.volumes.values().find_map(|placed| {
            // The replica on the engine's node moves last, because it serves the fastest reads.
            let engine = self.catalogue.engine_node(placed.volume);
            let mut copies: Vec<&ReplicaMember> = placed.copies.iter().rev().collect();
            copies.sort_by_key(|copy| engine == Some(copy.node));
            copies.into_iter().find_map(|copy| {
                let around = self.placement_context(placed, copy);
                let is_wrong = !around.allows(self.catalogue.disk(copy.disk)?);
                let crowd = around.replicas_in_zone(copy.node);
                let is_crowded = || {
                    let emptier = |node: &NodeId| around.replicas_in_zone(*node) < crowd;
                    self.is_balancing_enabled(placed.volume.id)
                        && !self.is_near(placed, copy)
                        && self.zones.iter().any(emptier)
                };
                if !is_idle(copy.node) || !is_wrong && !is_crowded() {
                    return None;
                }
                let better = |to: &Disk| {
                    (is_wrong || around.replicas_in_zone(to.node) < crowd)
                        && is_idle(to.node)
                        && !busy.contains(&to.id)
                        && self.accepts_replica(placed, Some(copy), to)
                };
                // Checking that any candidate exists is cheaper than ranking the disks.
                self.catalogue.disks().find(|to| around.allows(to) && better(to))?;
                let free_space =
                    |disk| self.observed.spaces.get(&disk).map(|space| space.free_bytes);
                let (_, to) = around.best(
                    placed.volume.replica_bytes(),
                    &Siblings::of(self.catalogue, placed.volume.id),
                    free_space,
                    |to| self.needed_bytes(placed, to),
                    better,
                )?;
                let why = if is_wrong { MoveReason::Rules } else { MoveReason::Zone };
                Some(self.step(placed, copy, to, why))
            })
        })
    }

    /// Finds a move to the node that uses a volume, without worsening the spread across zones.
    fn by_locality(&self, is_idle: &dyn Fn(NodeId) -> bool) -> Option<ProposedMove> {
        self.volumes.values().find_map(|placed| {
            let user =
                self.catalogue.local_replica_node(placed.volume).filter(|user| is_idle(*user))?;
            let takes = |to: &Disk| {
                to.node == user
                    && !self.busy.contains(&to.id)
                    && self.accepts_replica(placed, None, to)
            };
            self.catalogue.disks().find(|to| takes(to))?;
            let steps = placed.copies.iter().filter(|copy| is_idle(copy.node)).filter_map(|copy| {
                let around = self.placement_context(placed, copy);
                let free_space =
                    |disk| self.observed.spaces.get(&disk).map(|space| space.free_bytes);
                let (_, to) = around.best(
                    placed.volume.replica_bytes(),
                    &Siblings::of(self.catalogue, placed.volume.id),
                    free_space,
                    |to| self.needed_bytes(placed, to),
                    takes,
                )?;
                let step = self.step(placed, copy, to, MoveReason::Near);
                (around.replicas_in_zone(user) <= around.replicas_in_zone(copy.node))
                    .then_some(step)
            });
            steps.max_by_key(|step| self.with(step.from, 0))
        })
    }

    /// Whether this is the local replica that [`Self::by_locality`] wants. It moves only if it
    /// must.
    fn is_near(&self, placed: &PlacedVolume<'_>, copy: &ReplicaMember) -> bool {
        self.catalogue.local_replica_node(placed.volume) == Some(copy.node)
    }

    /// Finds a move off a full disk or, if `all` is set, off one that is much fuller than another.
    fn by_utilization(&self, is_idle: &dyn Fn(NodeId) -> bool, all: bool) -> Option<ProposedMove> {
        let known = |disk: &&Disk| {
            self.observed.spaces.contains_key(&disk.id) && !self.busy.contains(&disk.id)
        };
        let taken = |disk: &Disk| {
            self.observed.spaces.get(&disk.id).copied().unwrap_or_default().millionths()
        };
        let mut disks: Vec<&Disk> = self.catalogue.disks().filter(known).collect();
        // Ties are broken by node and path, so that the choice does not depend on random disk ids.
        disks.sort_by_key(|disk| (taken(disk), disk.node, disk.path.as_str()));
        let emptiest = disks.first().map(|disk| taken(disk))?;
        let mut on: BTreeMap<DiskId, Vec<(&PlacedVolume<'_>, &ReplicaMember)>> = BTreeMap::new();
        for placed in self.volumes.values() {
            for copy in &placed.copies {
                on.entry(copy.disk).or_default().push((placed, copy));
            }
        }
        let full = |disk: &Disk| self.is_full(disk.id);
        let sources = disks.iter().rev().filter(|disk| is_idle(disk.node));
        let mut sources: Vec<&&Disk> = sources
            .filter(|disk| {
                full(disk) || all && taken(disk) >= emptiest.saturating_add(MARGIN_REQUESTED)
            })
            .collect();
        sources.sort_by_key(|disk| !full(disk));
        let mut means: BTreeMap<&Tags, u32> = BTreeMap::new();
        sources.into_iter().find_map(|from| {
            // Ignore unattributed space: logged writes would move with their replica, and deleted
            // data is freed without a move.
            let unattributed = self.observed.unattributed_on_drive(from.id);
            let before = self.observed.spaces.get(&from.id)?.without(unattributed).millionths();
            let is_full = full(from);
            let must = is_full || mutant::active(Mutant::MovesForNothing);
            let steps = on.get(&from.id)?.iter().filter_map(|(placed, copy)| {
                let most = match must {
                    true => u32::MAX,
                    false => before.saturating_sub(self.margin(placed.volume.id)?),
                };
                let freed = self.observed.freed_bytes(placed.volume, copy);
                let needed = |to: &Disk| self.needed_bytes(placed, to.id);
                let least = self.observed.spaces.get(&from.id)?.used_bytes / NEGLIGIBLE_DIVISOR;
                let around = self.placement_context(placed, copy);
                let (rules, crowd) = (around.rules, around.replicas_in_zone(copy.node));
                let mean =
                    *means.entry(&rules.tags).or_insert_with(|| self.mean_utilization(rules));
                if freed <= least || !must && (before <= mean || self.is_near(placed, copy)) {
                    return None;
                }
                let siblings = Siblings::of(self.catalogue, placed.volume.id);
                // Find the emptiest disk that can take the replica.
                let to = |most: u32| {
                    disks.iter().take_while(|to| taken(to) <= most).find(|to| {
                        is_idle(to.node)
                            && around.allows(to)
                            && (is_full || around.replicas_in_zone(to.node) <= crowd)
                            && self.accepts_replica(placed, Some(copy), to)
                            && (!is_full
                                || self.has_space(to, needed(to) + self.logged_bytes(copy, freed)))
                            && (must || needed(to) <= freed && to.id.drive() != from.id.drive())
                            && (must || siblings.distance(to) <= siblings.distance(from))
                            && self.with(to.id, needed(to)) <= most
                    })
                };
                // A replica on a full disk may move to a disk above the average utilisation, but
                // only while no disk is busy.
                let any = || to(most).filter(|_| must && self.busy.is_empty());
                let to = to(mean.min(most)).or_else(any)?;
                let left = self.observed.spaces.get(&from.id)?.without(freed).millionths();
                let why = if is_full { MoveReason::Full } else { MoveReason::Even };
                let fuller = left.max(self.with(to.id, needed(to)));
                let beside = self.catalogue.engine_node(placed.volume) == Some(from.node);
                let key = (beside, fuller, needed(to), copy.replica);
                Some((key, self.step(placed, copy, to.id, why)))
            });
            steps.min_by_key(|(key, _)| *key).map(|(_, step)| step)
        })
    }

    /// Whether a disk is recorded as full, and still is after the planned moves.
    fn is_full(&self, disk: DiskId) -> bool {
        let before = self.catalogue.fullness(disk);
        let space = self.observed.spaces.get(&disk).copied().unwrap_or_default();
        let limits = limits(self.catalogue, self.rules, disk);
        before == Fullness::Full && fullness(space, limits, before) == Fullness::Full
    }

    fn step(
        &self,
        placed: &PlacedVolume<'_>,
        copy: &ReplicaMember,
        to: DiskId,
        why: MoveReason,
    ) -> ProposedMove {
        let (volume, replica, from) = (placed.volume.id, copy.replica, copy.disk);
        let (bytes, freed_bytes) =
            (self.needed_bytes(placed, to), self.observed.freed_bytes(placed.volume, copy));
        ProposedMove { volume, replica, from, to, bytes, freed_bytes, why }
    }

    /// The combined utilisation, in millionths, of the disks that have the tags of `rules`.
    fn mean_utilization(&self, rules: &PlacementRules) -> u32 {
        let tagged = |disk: &DiskId| is_tagged(self.catalogue, rules, *disk);
        let spaces =
            self.observed.spaces.iter().filter(|(disk, _)| disk.is_drive() && tagged(disk));
        let add = |sum: DiskUtilization, (_, space): (&DiskId, &DiskUtilization)| DiskUtilization {
            used_bytes: sum.used_bytes.saturating_add(space.used_bytes),
            free_bytes: sum.free_bytes.saturating_add(space.free_bytes),
        };
        spaces.fold(DiskUtilization::default(), add).millionths()
    }

    /// A disk's utilisation in millionths after adding `bytes`.
    fn with(&self, disk: DiskId, bytes: u64) -> u32 {
        self.observed.spaces.get(&disk).copied().unwrap_or_default().with(bytes).millionths()
    }

    /// Whether automatic or manual balancing may move this volume's replicas.
    fn is_balancing_enabled(&self, volume: VolumeId) -> bool {
        self.rules.balance || self.is_asked(volume)
    }

    fn is_asked(&self, volume: VolumeId) -> bool {
        let asked = self.catalogue.rebalance();
        asked.all || asked.volumes.contains(&volume.whole())
    }

    /// The balancing margin for a volume, or `None` if it is not being balanced.
    fn margin(&self, volume: VolumeId) -> Option<u32> {
        match self.is_asked(volume) {
            true => Some(MARGIN_REQUESTED),
            false => self.rules.balance.then_some(MARGIN),
        }
    }

    fn needed_bytes(&self, placed: &PlacedVolume<'_>, to: DiskId) -> u64 {
        self.observed.needed_bytes(self.catalogue, placed.volume, to)
    }

    fn placement_context(
        &self,
        placed: &PlacedVolume<'_>,
        copy: &ReplicaMember,
    ) -> PlacementContext<'a> {
        let rules = self.catalogue.placement_rules(placed.volume.id);
        let others = placed.copies.iter().filter(|other| other.replica != copy.replica);
        let beside = others.map(|other| other.node).collect();
        PlacementContext { catalogue: self.catalogue, rules, beside }
    }

    /// Whether a disk can have one more replica of the volume. The disk's node may hold no replica
    /// other than the one that `moves`.
    fn accepts_replica(
        &self,
        placed: &PlacedVolume<'_>,
        moves: Option<&ReplicaMember>,
        to: &Disk,
    ) -> bool {
        let on_node = placed.copies.iter().find(|other| other.node == to.node);
        // While a replica lags for lack of space, only a move off a full disk can finish.
        let in_sync = self.observed.served.get(&placed.volume.id);
        let is_in_sync =
            |copy: &ReplicaMember| in_sync.is_none_or(|in_sync| in_sync.contains(&copy.replica));
        let relieves = |copy: &ReplicaMember| self.catalogue.fullness(copy.disk) == Fullness::Full;
        (placed.copies.iter().all(is_in_sync) || moves.is_some_and(relieves))
            && on_node.is_none_or(|other| Some(other) == moves && other.disk != to.id)
            && self.observed.is_open(self.catalogue, to, on_node.is_some())
            && self.has_space(to, self.needed_bytes(placed, to.id))
    }

    fn has_space(&self, to: &Disk, bytes: u64) -> bool {
        has_free_space(self.catalogue, self.rules, to.id, self.observed.spaces.get(&to.id), bytes)
    }

    /// Estimates the logged writes of a replica of `bytes` from its share of its disk's data.
    fn logged_bytes(&self, copy: &ReplicaMember, bytes: u64) -> u64 {
        let logged = self.observed.unattributed_on_drive(copy.disk);
        let used = self.observed.spaces.get(&copy.disk).map_or(0, |space| space.used_bytes);
        let data = used.saturating_sub(logged).max(bytes).max(1);
        (u128::from(logged) * u128::from(bytes) / u128::from(data)) as u64
    }
}
