//! The repair controller, which decides which replicas to rebuild, where to put them, and which to
//! drop.
//!
//! [`plan`] is a stateless function from the observed cluster state to commands. Any node may run
//! it, even concurrently, because each command is conditional on the generation or epoch that it
//! was planned for. It leaves the removal of voters to the volume's engine, which knows each
//! replica's progress. A new replica is a learner until the engine promotes it, and a learner is
//! dropped once enough other replicas are in sync.
//!
//! A detached volume has no engine to bring a new replica in sync. It therefore gets a *maintenance
//! attachment*: an engine without clients, on a node that has a replica.
//!
//! `engines` plans engine moves. `moves` marks a few badly placed replicas at a time, which are
//! then treated like those on a draining node. A replica may also be replaced on another disk of
//! its own node (ADR 0040). `obstacles` handles the replicas that stand in the way of a repair.

mod engines;
mod first_members;
mod moves;
mod obstacles;
pub mod preview;
mod sharing;
mod space;
#[cfg(test)]
mod tests;
pub mod trash;

pub use moves::{MoveReason, ProposedMove};
pub use sharing::{Footprint, Sharing};
pub use space::{DiskUtilization, shortfall_bytes};

use crate::{
    Catalogue, Command, Disk, DroppedReplica, FillLimits, Fullness, LifecyclePhase,
    RebalanceRequest, ReplicaMember, Volume,
    placement::{self, PlacementContext, Siblings},
};
use holdfast_types::{
    DiskId, NodeId, ReplicaId, VolumeId,
    mutant::{self, Mutant},
};
use moves::MovePlanner;
use sharing::{LayersInTransit, clone_depth};
use space::has_free_space;
use std::collections::{BTreeMap, BTreeSet};

/// A disk with less space available is full or nearly so. A disk with free space allocates more
/// before it falls this low.
const SPARE_BYTES: u64 = 16 << 20;

/// A learner on a hung drive is replaced after this long without progress.
pub const HUNG_LEARNER_MS: u64 = 30_000;

/// The cluster's runtime state at one moment, which complements the catalogue.
#[derive(Clone, Debug, Default)]
pub struct ObservedState {
    /// The available bytes of each working disk on a reachable node.
    pub disks: BTreeMap<DiskId, u64>,
    /// The drives that complete no operation. They get no new replica.
    pub hung_drives: BTreeSet<DiskId>,
    /// How long each missing replica has been missing. It is unreachable, absent or too slow, or its
    /// rebuild has stalled.
    pub missing_ms: BTreeMap<ReplicaId, u64>,
    /// How long each clone has [awaited its first members](Volume::awaits_first_members).
    pub unstarted_ms: BTreeMap<VolumeId, u64>,
    /// The replicas that will not come back in sync, so that only a new replica can take their place.
    pub lost: BTreeSet<ReplicaId>,
    /// How long each replica of a volume without an engine has been damaged or behind.
    pub outdated_ms: BTreeMap<ReplicaId, u64>,
    /// How long each unresponsive node has been silent.
    pub silent_ms: BTreeMap<NodeId, u64>,
    /// The volumes whose engine must fail over although its node responds.
    pub stuck_engines: BTreeSet<VolumeId>,
    /// The in-sync replicas of each volume that is being served.
    pub served: BTreeMap<VolumeId, BTreeSet<ReplicaId>>,
    /// The utilisation of each disk, where known. A part has the used bytes of its whole drive.
    pub spaces: BTreeMap<DiskId, DiskUtilization>,
    /// The approximate space that each replica occupies, where known.
    pub held_bytes: BTreeMap<ReplicaId, u64>,
    /// The used bytes of each disk that no replica accounts for: logged writes, maps, and data that
    /// is being freed.
    pub unattributed_bytes: BTreeMap<DiskId, u64>,
    /// The data that clones share.
    pub sharing: Sharing,
    /// Nodes that were asked for the key of an encrypted volume, and cannot unwrap it.
    pub keyless: BTreeSet<(VolumeId, NodeId)>,
    /// Every node is known to support [`Command::MoveWithinNode`].
    pub disk_moves: bool,
}

/// The repair controller's settings.
#[derive(Clone, Copy, Debug)]
pub struct RepairPolicy {
    /// A replica that is missing for this long is rebuilt elsewhere.
    pub replace_after_ms: u64,
    /// The maximum number of concurrent rebuilds per node.
    pub rebuilds_max: usize,
    /// An engine whose node is silent for this long fails over, if clients on other nodes wait for
    /// it.
    pub take_over_after_ms: u64,
    /// The default fill limits, for disks without their own.
    pub fill_limits: FillLimits,
    /// Whether disks are balanced automatically.
    pub balance: bool,
}

/// Returns the next commands, at most one per volume and disk. Volumes with the fewest remaining
/// replicas come first. `new_id` generates the ids of new replicas.
pub fn plan(
    catalogue: &Catalogue,
    observed: &ObservedState,
    rules: RepairPolicy,
    new_id: impl FnMut() -> ReplicaId,
) -> Vec<Command> {
    plan_for(catalogue, observed, rules, &catalogue.volumes().collect::<Vec<_>>(), new_id)
}

/// The commands that start or end maintenance engines of `volumes`, which depend on no other
/// volume. Returns `None` if [`plan`] may have any other command for one of them or for a disk.
/// `observed` needs to cover only those volumes.
///
/// Because the rebuilds and moves of other volumes are ignored, this may return `None`
/// unnecessarily. It can overlook only a move that depends on another move in the same plan, and
/// that other move already causes `None`.
#[must_use]
pub fn plan_maintenance(
    catalogue: &Catalogue,
    observed: &ObservedState,
    rules: RepairPolicy,
    volumes: &[&Volume],
) -> Option<Vec<Command>> {
    let commands = plan_for(catalogue, observed, rules, volumes, || ReplicaId::from_u128(0));
    commands.iter().all(|it| matches!(it, Command::MaintenanceAttach { .. })).then_some(commands)
}

/// Whether a volume has all its replicas in sync where they may stay, and no change is under way.
#[must_use]
pub fn is_settled(
    catalogue: &Catalogue,
    observed: &ObservedState,
    rules: RepairPolicy,
    volume: &Volume,
) -> bool {
    VolumePlanner { catalogue, observed, rules, volume }.is_settled()
}

fn plan_for(
    catalogue: &Catalogue,
    observed: &ObservedState,
    rules: RepairPolicy,
    volumes: &[&Volume],
    mut new_id: impl FnMut() -> ReplicaId,
) -> Vec<Command> {
    let active = || volumes.iter().copied().filter(|volume| volume.phase == LifecyclePhase::Active);
    let mut building: BTreeMap<NodeId, usize> = BTreeMap::new();
    for copy in active().flat_map(|volume| &volume.set.learners) {
        *building.entry(copy.node).or_default() += usize::from(!observed.is_missing(copy));
    }
    let mut cases: Vec<VolumePlanner<'_>> =
        active().map(|volume| VolumePlanner { catalogue, observed, rules, volume }).collect();
    cases.sort_by_cached_key(|case| {
        (
            case.volume.is_in_trash(),
            case.present().count(),
            clone_depth(catalogue, case.volume),
            case.volume.id,
        )
    });
    let mut transit = LayersInTransit::new();
    for case in &cases {
        case.volume.set.learners.iter().for_each(|copy| case.note_transit(copy, &mut transit));
    }
    let mut commands = Vec::new();
    for case in cases {
        let next = case.next(&building, &transit, &mut new_id);
        if let Some(Command::AddReplica { member, .. } | Command::MoveWithinNode { member, .. }) =
            &next
        {
            *building.entry(member.node).or_default() += 1;
            case.note_transit(member, &mut transit);
        }
        commands.extend(next);
    }
    commands.extend(space::fullness_updates(catalogue, observed, rules));
    commands.extend(improvements(catalogue, observed, rules, volumes, building, &mut new_id));
    commands
}

/// Plans moves for healthy volumes. Each node takes part in no more concurrent moves than the
/// rebuild limit allows.
fn improvements(
    catalogue: &Catalogue,
    observed: &ObservedState,
    rules: RepairPolicy,
    volumes: &[&Volume],
    mut building: BTreeMap<NodeId, usize>,
    new_id: &mut dyn FnMut() -> ReplicaId,
) -> Vec<Command> {
    let settled = |volume: &Volume| is_settled(catalogue, observed, rules, volume);
    let mut mover = MovePlanner::new(catalogue, observed, rules, volumes, settled);
    let is_asked = *catalogue.rebalance() != RebalanceRequest::default();
    let is_quiet = mover.busy.is_empty();
    let mut commands = Vec::new();
    loop {
        let idle = |node| building.get(&node).copied().unwrap_or(0) < rules.rebuilds_max;
        let Some(step) = mover.next(&idle) else { break };
        let ProposedMove { volume, replica, from, to, .. } = step;
        let ends = [from, to].map(|disk| catalogue.disk(disk).map(|disk| disk.node));
        ends.into_iter().flatten().for_each(|node| *building.entry(node).or_default() += 1);
        mover.busy.extend(from.parts().chain(to.parts()));
        mover.take(&step);
        mover.set_aside(volume);
        if let Some(held) = catalogue.volume(volume) {
            let generation = held.set.generation;
            commands.push(match ends {
                [Some(node), other] if other == Some(node) => {
                    let member = ReplicaMember { replica: new_id(), node, disk: to, ready: false };
                    Command::MoveWithinNode { volume, generation, member }
                }
                _ => Command::MoveReplica { volume, generation, replica, to },
            });
        }
    }
    if is_asked && is_quiet && commands.is_empty() {
        commands.push(Command::Rebalance { volume: None, wanted: false });
    }
    commands
}

impl ObservedState {
    /// Whether a disk can get a new replica, or one that moves `within_node`.
    fn is_open(&self, catalogue: &Catalogue, disk: &Disk, within_node: bool) -> bool {
        let free = self.disks.get(&disk.id).copied().unwrap_or(0);
        placement::accepts(catalogue, disk, within_node)
            && (self.disk_moves || !within_node)
            && free >= SPARE_BYTES
            && !self.hung_drives.contains(&disk.id.drive())
    }

    /// Changes the utilisation of all parts of a drive.
    fn change_space(&mut self, disk: DiskId, change: impl Fn(DiskUtilization) -> DiskUtilization) {
        for part in disk.parts() {
            self.spaces.entry(part).and_modify(|space| *space = change(*space));
        }
    }

    fn unattributed_on_drive(&self, disk: DiskId) -> u64 {
        disk.parts().filter_map(|part| self.unattributed_bytes.get(&part)).sum()
    }

    fn is_missing(&self, copy: &ReplicaMember) -> bool {
        self.lost.contains(&copy.replica) || self.missing_ms.contains_key(&copy.replica)
    }
}

/// Plans the commands for one volume.
struct VolumePlanner<'a> {
    catalogue: &'a Catalogue,
    observed: &'a ObservedState,
    rules: RepairPolicy,
    volume: &'a Volume,
}

impl VolumePlanner<'_> {
    /// Members that can be reached.
    fn present(&self) -> impl Iterator<Item = &ReplicaMember> {
        self.volume.set.members.iter().filter(|copy| !self.observed.is_missing(copy))
    }

    fn is_leaving(&self, copy: &ReplicaMember) -> bool {
        self.catalogue.is_leaving(copy)
    }

    fn is_outdated(&self, copy: &ReplicaMember) -> bool {
        self.observed.outdated_ms.contains_key(&copy.replica)
    }

    /// Whether the volume has all its replicas in sync, and no change is in progress.
    fn is_settled(&self) -> bool {
        let (volume, set) = (self.volume, &self.volume.set);
        let in_sync = self.observed.served.get(&volume.id);
        let is_good = |copy: &ReplicaMember| {
            // A replica on a full disk may lag until it has moved.
            let is_in_sync = in_sync.is_none_or(|in_sync| in_sync.contains(&copy.replica))
                || self.catalogue.fullness(copy.disk) == Fullness::Full;
            let is_intact = !self.observed.is_missing(copy) && !self.is_outdated(copy);
            is_intact && !self.is_leaving(copy) && copy.ready && is_in_sync
        };
        set.learners.is_empty()
            && volume.doubts.is_empty()
            && set.members.len() == self.wanted()
            && set.members.iter().all(is_good)
            && (volume.attached.is_none() || in_sync.is_some())
            && self.catalogue.unconfirmed_volume(volume.id).is_none()
            && self.catalogue.maintenance_attachment(volume.id).is_none()
            && self.catalogue.moves_to(volume.id).is_none()
            && (volume.attached.is_some() || !self.has_snapshot_work())
            && !self.catalogue.dropped().any(|dropped| dropped.volume == volume.id)
    }

    /// Cancels a replica move whose target has become unusable.
    fn cancel_move(&self) -> Option<Command> {
        let (volume, set) = (self.volume, &self.volume.set);
        let is_stuck = |copy: &&ReplicaMember| {
            let Some(wanted) = self.catalogue.replica_move(copy.replica) else { return false };
            match set.all().find(|other| other.disk == wanted.to) {
                Some(new) => self.needs_replacement(new),
                None => {
                    let to = self.catalogue.disk(wanted.to);
                    to.is_none_or(|to| {
                        !self.placement_context().allows(to) || !self.accepts_replica(to)
                    })
                }
            }
        };
        let copy = set.all().find(is_stuck)?;
        let (volume, generation) = (volume.id, set.generation);
        Some(Command::MoveReplica { volume, generation, replica: copy.replica, to: copy.disk })
    }

    /// Whether a replica is leaving, lost, or has been missing for too long.
    fn needs_replacement(&self, copy: &ReplicaMember) -> bool {
        let missing_ms = self.observed.missing_ms.get(&copy.replica);
        self.is_leaving(copy)
            || self.observed.lost.contains(&copy.replica)
            || missing_ms.is_some_and(|ms| *ms >= self.rules.replace_after_ms)
            || missing_ms.is_some_and(|ms| *ms >= HUNG_LEARNER_MS)
                && self.observed.hung_drives.contains(&copy.disk.drive())
                && self.volume.set.learners.contains(copy)
    }

    /// Whether an engine has snapshot records to log, or may have to demote a clone's member whose
    /// disk has lost the origin. As a learner, that replica is created blank and catches up.
    fn has_snapshot_work(&self) -> bool {
        let members = &self.volume.set.members;
        let has_quorum = 2 * members.iter().filter(|copy| copy.ready).count() > members.len();
        self.catalogue.has_snapshot_work(self.volume)
            || has_quorum && self.volume.pinned_origin().is_some()
    }

    fn wanted(&self) -> usize {
        usize::from(self.volume.replicas)
    }

    fn next(
        &self,
        building: &BTreeMap<NodeId, usize>,
        transit: &LayersInTransit,
        new_id: &mut dyn FnMut() -> ReplicaId,
    ) -> Option<Command> {
        if self.volume.awaits_first_members() {
            return self.start_clone(new_id);
        }
        if self.volume.id.is_whole()
            && let Some(departure) = self.plan_engine_move()
        {
            return Some(departure);
        }
        if let Some(stays) = self.cancel_move() {
            return Some(stays);
        }
        let Some(in_sync) = self.observed.served.get(&self.volume.id) else {
            return self.attach_for_maintenance().or_else(|| self.unblock_start(new_id));
        };
        let set = &self.volume.set;
        let stays =
            |copy: &&ReplicaMember| !self.is_leaving(copy) && in_sync.contains(&copy.replica);
        if set.members.iter().filter(stays).count() >= self.wanted() {
            let wrong = set.members.first().filter(|_| mutant::active(Mutant::DropsWhatCounts));
            let spare = set.learners.first().or(wrong).map(|copy| self.drop(copy));
            return spare.or_else(|| self.end_maintenance());
        }
        if let Some(spare) = set.learners.iter().find(|copy| self.is_superseded(copy, in_sync)) {
            return Some(self.drop(spare));
        }
        let kept = set.all().filter(|copy| !self.needs_replacement(copy)).count();
        if kept >= self.wanted() {
            return None;
        }
        let idle =
            |node: NodeId| building.get(&node).copied().unwrap_or(0) < self.rules.rebuilds_max;
        if let Some(newest) = self.evict_at_limit() {
            return Some(newest);
        }
        let Some((_, best)) = self.choose_disk(|_| true) else {
            return self.evict_lost_replica(in_sync);
        };
        // A move waits for the disk that already has the shared data, even if that node is busy. A
        // repair takes any idle node.
        let is_repair = self.present().count() < self.wanted();
        let is_cheap = |disk| is_repair || self.needed_bytes(disk) <= self.needed_bytes(best);
        let (node, disk) = self.choose_disk(|disk| idle(disk.node) && is_cheap(disk.id))?;
        if let Some(release) = self.release_voter(node, disk) {
            return Some(release);
        }
        (!self.awaits_relative(disk, transit))
            .then(|| self.add(ReplicaMember { replica: new_id(), node, disk, ready: false }))
    }

    fn needed_bytes(&self, disk: DiskId) -> u64 {
        self.observed.needed_bytes(self.catalogue, self.volume, disk)
    }

    fn add(&self, member: ReplicaMember) -> Command {
        let (volume, generation) = (self.volume.id, self.volume.set.generation);
        match self.on_node(member.node).next() {
            Some(_) => Command::MoveWithinNode { volume, generation, member },
            None => Command::AddReplica { volume, generation, member },
        }
    }

    fn on_node(&self, node: NodeId) -> impl Iterator<Item = &ReplicaMember> {
        self.volume.set.all().filter(move |copy| copy.node == node)
    }

    /// Whether a learner is left over from a finished or cancelled move within its node, which has
    /// an in-sync voter. The learner is dropped even while other nodes lag, because their moves
    /// wait for this move to end.
    fn is_superseded(&self, learner: &ReplicaMember, in_sync: &BTreeSet<ReplicaId>) -> bool {
        self.volume.set.members.iter().any(|voter| {
            voter.node == learner.node
                && in_sync.contains(&voter.replica)
                && (!self.is_leaving(voter) || self.needs_replacement(learner))
        })
    }

    /// The best disk for one more replica. The target of a pending move comes first.
    fn choose_disk(&self, usable: impl Fn(&Disk) -> bool) -> Option<(NodeId, DiskId)> {
        let around = self.placement_context();
        let able = |disk: &Disk| usable(disk) && self.accepts_replica(disk);
        let moves =
            self.volume.set.all().filter_map(|copy| self.catalogue.replica_move(copy.replica));
        let mut wanted = moves.filter_map(|wanted| self.catalogue.disk(wanted.to));
        if let Some(disk) = wanted.find(|disk| able(disk) && around.allows(disk)) {
            return Some((disk.node, disk.id));
        }
        let free_space = |disk| self.observed.spaces.get(&disk).map(|space| space.free_bytes);
        around.best(
            self.volume.replica_bytes(),
            &Siblings::of(self.catalogue, self.volume.id),
            free_space,
            |disk| self.needed_bytes(disk),
            able,
        )
    }

    /// The placement constraints from the replicas that are not being replaced.
    fn placement_context(&self) -> PlacementContext<'_> {
        let stays = |copy: &&ReplicaMember| !self.needs_replacement(copy);
        let beside = self.volume.set.all().filter(stays).map(|copy| copy.node).collect();
        let rules = self.catalogue.placement_rules(self.volume.id);
        PlacementContext { catalogue: self.catalogue, rules, beside }
    }

    /// Whether a disk can have one more replica of the volume.
    fn accepts_replica(&self, disk: &Disk) -> bool {
        let leaves = |dropped: &DroppedReplica| {
            dropped.volume == self.volume.id && self.observed.disks.contains_key(&dropped.copy.disk)
        };
        // A replica that is still being deleted blocks a new one on the same node.
        let mut old = self.catalogue.dropped().filter(|dropped| leaves(dropped));
        let space = self.observed.spaces.get(&disk.id);
        // A lost learner is not replaced within its node. It is dropped first, which earlier
        // releases also support.
        let is_replaced = |copy: &ReplicaMember| {
            let is_voter = self.volume.set.members.contains(copy);
            copy.disk != disk.id
                && self.needs_replacement(copy)
                && (is_voter || !self.observed.lost.contains(&copy.replica))
        };
        let on_node = self.on_node(disk.node).count();
        on_node <= 1
            && self.on_node(disk.node).all(is_replaced)
            && self.observed.is_open(self.catalogue, disk, on_node == 1)
            && !old.any(|dropped| dropped.copy.node == disk.node)
            && has_free_space(
                self.catalogue,
                self.rules,
                disk.id,
                space,
                self.needed_bytes(disk.id),
            )
    }

    fn drop(&self, copy: &ReplicaMember) -> Command {
        let (volume, generation) = (self.volume.id, self.volume.set.generation);
        Command::DropReplica { volume, generation, replica: copy.replica }
    }

    /// Starts a maintenance engine for a volume that needs one, or replaces one that cannot make
    /// progress.
    fn attach_for_maintenance(&self) -> Option<Command> {
        let set = &self.volume.set;
        let healthy = set.members.len() == self.wanted()
            && set.learners.is_empty()
            && !set.members.iter().any(|copy| self.needs_replacement(copy))
            && !self.has_snapshot_work()
            && !self.volume.has_doubt(crate::Doubt::RolledBack)
            && !self.has_repairable_voter();
        let present = |copy: &ReplicaMember| !self.observed.is_missing(copy);
        let has_majority = 2 * self.present().count() > set.members.len();
        if self.volume.attached.is_some() || healthy || !has_majority && !self.can_shrink_to_half()
        {
            return None;
        }
        let maintenance_node = self.catalogue.maintenance_attachment(self.volume.id);
        // The stripes share one node for their engines, so a replica of any stripe shows that it works.
        let mut members = self.catalogue.stripes(self.volume.id).flat_map(|it| &it.set.members);
        if maintenance_node
            .is_some_and(|node| members.any(|copy| copy.node == node && present(copy)))
        {
            return None;
        }
        let rank = |it: &&ReplicaMember| (self.is_outdated(it), self.is_leaving(it), it.replica);
        let best = self.present().min_by_key(rank)?;
        let (volume, epoch) = (self.volume.id, self.volume.epoch);
        Some(Command::MaintenanceAttach { volume, epoch, node: Some(best.node) })
    }

    /// Ends the maintenance attachment once the volume is healthy.
    fn end_maintenance(&self) -> Option<Command> {
        let (volume, epoch) = (self.volume.id, self.volume.epoch);
        let mut further = self.catalogue.stripes(volume).skip(1);
        let settled = volume.is_whole()
            && further.all(|stripe| self.is_repaired(stripe))
            && self.volume.set.members.len() == self.wanted()
            && !self.catalogue.has_snapshot_work(self.volume);
        let can_end = self.catalogue.maintenance_attachment(volume).is_some() && settled;
        can_end.then_some(Command::MaintenanceAttach { volume, epoch, node: None })
    }
}
