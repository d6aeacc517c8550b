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
//! `engines` plans engine moves. `pass` asks the [planner](crate::planner) for all disks, and marks a
//! few badly placed replicas at a time, which are then treated like those on a draining node. A
//! replica may also be replaced on another disk of its own node (ADR 0028). `obstacles` handles the
//! replicas that stand in the way of a repair.

mod adapter;
mod engines;
mod first_members;
mod obstacles;
mod pass;
pub mod preview;
mod sharing;
mod space;
#[cfg(test)]
mod tests;
pub mod trash;

pub use crate::planner::{DiskUtilization, MoveReason};
pub(crate) use adapter::Adapter;
pub use pass::ProposedMove;
pub use sharing::{Footprint, Sharing};
pub use space::shortfall_bytes;

use crate::{
    Catalogue, Command, FillLimits, Fullness, LifecyclePhase, PartRef, RebalanceRequest,
    ReplicaMember, StripeRef, placement, planner::Refusal,
};
use holdfast_types::{
    DiskId, DriveId, NodeId, ReplicaId, StripeId, VolumeId,
    mutant::{self, Mutant},
};
use pass::Pass;
use sharing::{LayersInTransit, clone_depth};
use std::collections::{BTreeMap, BTreeSet};

/// A disk with less space available is full or nearly so. A disk with free space allocates more
/// before it falls this low.
const SPARE_BYTES: u64 = 16 << 20;

/// A learner on a hung drive is replaced after this long without progress.
pub const HUNG_LEARNER_MS: u64 = 30_000;

/// A maintenance engine that does not serve after this long no longer counts as starting.
const ENGINE_START_MS: u64 = 15_000;

/// The cluster's runtime state at one moment, which complements the catalogue.
#[derive(Clone, Debug, Default)]
pub struct ObservedState {
    /// The available bytes of each working disk on a reachable node.
    pub disks: BTreeMap<DiskId, u64>,
    /// The drives that complete no operation. They get no new replica.
    pub hung_drives: BTreeSet<DriveId>,
    /// The drives of nodes with broken paths or a fault. They get no new replica either.
    pub avoided_drives: BTreeSet<DriveId>,
    /// The broken paths. An engine at the start of one gets no new replica at its end.
    pub broken_paths: BTreeSet<(NodeId, NodeId)>,
    /// How long each missing replica has been missing. It is unreachable, absent or too slow, or its
    /// rebuild has stalled.
    pub missing_ms: BTreeMap<ReplicaId, u64>,
    /// How long each clone has awaited its first members.
    pub unstarted_ms: BTreeMap<StripeId, u64>,
    /// How long each stripe has had a maintenance engine that does not serve.
    pub unserved_ms: BTreeMap<StripeId, u64>,
    /// The replicas that will not come back in sync, so that only a new replica can take their place.
    pub lost: BTreeSet<ReplicaId>,
    /// The lost replicas that an engine can still copy, because only another part of their drive has
    /// failed, or because their node keeps the files open.
    pub still_readable: BTreeSet<ReplicaId>,
    /// How long each replica of a volume without an engine has been damaged or behind.
    pub outdated_ms: BTreeMap<ReplicaId, u64>,
    /// How long each unresponsive node has been silent.
    pub silent_ms: BTreeMap<NodeId, u64>,
    /// The volumes whose engine must fail over although its node responds.
    pub stuck_engines: BTreeSet<VolumeId>,
    /// The in-sync replicas of each volume that is being served.
    pub served: BTreeMap<StripeId, BTreeSet<ReplicaId>>,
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
    /// Nodes that must not get a volume's engine, because they would not learn of it or reach no quorum.
    pub unfit_hosts: BTreeSet<(VolumeId, NodeId)>,
    /// Nodes with a fault. They get an engine only in a failover that has no other destination.
    pub unfit_nodes: BTreeSet<NodeId>,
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
    plan_for(catalogue, observed, rules, &catalogue.stripes().collect::<Vec<_>>(), new_id)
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
    stripes: &[StripeRef<'_>],
) -> Option<Vec<Command>> {
    let commands = plan_for(catalogue, observed, rules, stripes, || ReplicaId::from_u128(0));
    commands.iter().all(|it| matches!(it, Command::MaintenanceAttach { .. })).then_some(commands)
}

/// Whether a volume has all its replicas in sync where they may stay, and no change is under way.
#[must_use]
pub fn is_settled(
    catalogue: &Catalogue,
    observed: &ObservedState,
    rules: RepairPolicy,
    stripe: StripeRef<'_>,
) -> bool {
    StripePlanner { catalogue, observed, rules, stripe }.is_complete()
        && !catalogue.dropped().any(|dropped| dropped.stripe == stripe.id)
}

fn plan_for(
    catalogue: &Catalogue,
    observed: &ObservedState,
    rules: RepairPolicy,
    stripes: &[StripeRef<'_>],
    mut new_id: impl FnMut() -> ReplicaId,
) -> Vec<Command> {
    let (mut pass, cases) = Pass::new(catalogue, observed, rules, stripes, |_| true);
    let mut transit = LayersInTransit::new();
    for case in &cases {
        case.stripe.set.learners.iter().for_each(|copy| case.note_transit(copy, &mut transit));
    }
    let (mut commands, mut maintained) = (Vec::new(), BTreeSet::new());
    for case in cases {
        let next = case.next(&mut pass, &transit, &mut new_id);
        if let Some(Command::AddReplica { member, .. } | Command::MoveWithinNode { member, .. }) =
            &next
        {
            pass.begin(case.stripe.id, member.disk);
            case.note_transit(member, &mut transit);
        }
        // Several stripes may ask for the one engine of their volume.
        let is_new = |it: &Command| !matches!(it, Command::MaintenanceAttach { volume, .. } if !maintained.insert(*volume));
        commands.extend(next.filter(is_new));
    }
    commands.extend(space::fullness_updates(catalogue, observed, rules));
    commands.extend(pass.improve(&mut new_id));
    // A detached volume can make its next move only after its maintenance engine has stopped.
    let may_continue =
        commands.iter().any(|it| matches!(it, Command::MaintenanceAttach { node: None, .. }));
    if *catalogue.rebalance() != RebalanceRequest::default() && pass.is_quiet() && !may_continue {
        commands.push(Command::Rebalance { volume: None, wanted: false });
    }
    commands
}

impl ObservedState {
    /// Whether a disk can get a new replica, or one that moves `within_node`.
    fn is_open(&self, catalogue: &Catalogue, disk: PartRef<'_>, within_node: bool) -> bool {
        placement::accepts(catalogue, disk, within_node)
            && (self.disk_moves || !within_node)
            && !self.is_stalled(disk.id.drive())
            && self.closure(disk).is_none()
    }

    /// Whether nothing is known to keep `node` from running the engine of `volume`.
    fn can_host(&self, volume: VolumeId, node: NodeId) -> bool {
        !self.keyless.contains(&(volume, node)) && !self.unfit_hosts.contains(&(volume, node))
    }

    /// Whether a new replica on this drive would make no progress.
    fn is_stalled(&self, drive: DriveId) -> bool {
        self.hung_drives.contains(&drive) || self.avoided_drives.contains(&drive)
    }

    /// Why a disk takes no replica, whatever the state of its node, and even if its drive hangs.
    pub(crate) fn closure(&self, disk: PartRef<'_>) -> Option<Refusal> {
        let free_bytes = self.disks.get(&disk.id);
        let is_full = free_bytes.is_some_and(|it| *it < SPARE_BYTES);
        placement::closure(disk, free_bytes.is_some()).or(is_full.then_some(Refusal::Full))
    }

    /// Counts `bytes` that are on their way to a drive as used.
    pub fn expect_data(&mut self, drive: DriveId, bytes: u64) {
        self.change_space(drive, |space| space.with(bytes));
    }

    /// Changes the utilisation of all parts of a drive.
    fn change_space(
        &mut self,
        drive: DriveId,
        change: impl Fn(DiskUtilization) -> DiskUtilization,
    ) {
        for part in drive.parts() {
            self.spaces.entry(part).and_modify(|space| *space = change(*space));
        }
    }

    fn unattributed_on_drive(&self, drive: DriveId) -> u64 {
        drive.parts().filter_map(|part| self.unattributed_bytes.get(&part)).sum()
    }

    fn is_missing(&self, copy: &ReplicaMember) -> bool {
        self.lost.contains(&copy.replica) || self.missing_ms.contains_key(&copy.replica)
    }
}

/// Plans the commands for one stripe.
struct StripePlanner<'a> {
    catalogue: &'a Catalogue,
    observed: &'a ObservedState,
    rules: RepairPolicy,
    stripe: StripeRef<'a>,
}

impl StripePlanner<'_> {
    /// Members that can be reached.
    fn present(&self) -> impl Iterator<Item = &ReplicaMember> {
        self.stripe.set.members.iter().filter(|copy| !self.observed.is_missing(copy))
    }

    fn is_readable(&self, copy: &ReplicaMember) -> bool {
        !self.observed.is_missing(copy) || self.observed.still_readable.contains(&copy.replica)
    }

    fn has_readable_majority(&self) -> bool {
        2 * self.sources() > self.stripe.set.members.len()
    }

    /// The number of voters that a new replica can be copied from. The engine may reach one whose node
    /// does not answer the controller.
    fn sources(&self) -> usize {
        let in_sync = self.observed.served.get(&self.stripe.id);
        let is_source = |copy: &&ReplicaMember| {
            self.is_readable(copy) || in_sync.is_some_and(|it| it.contains(&copy.replica))
        };
        self.stripe.set.members.iter().filter(is_source).count()
    }

    fn is_leaving(&self, copy: &ReplicaMember) -> bool {
        self.catalogue.is_leaving(copy)
    }

    fn is_outdated(&self, copy: &ReplicaMember) -> bool {
        self.observed.outdated_ms.contains_key(&copy.replica)
    }

    /// Whether the volume has all its replicas in sync, and at most a deletion is in progress.
    fn is_complete(&self) -> bool {
        let (stripe, set) = (self.stripe, &self.stripe.set);
        let in_sync = self.observed.served.get(&stripe.id);
        let is_good = |copy: &ReplicaMember| {
            // A replica on a full disk may lag until it has moved.
            let is_in_sync = in_sync.is_none_or(|in_sync| in_sync.contains(&copy.replica))
                || self.catalogue.fullness(copy.disk) == Fullness::Full;
            let is_intact = !self.observed.is_missing(copy) && !self.is_outdated(copy);
            is_intact && !self.is_leaving(copy) && copy.ready && is_in_sync
        };
        set.learners.is_empty()
            && stripe.doubts.is_empty()
            && set.members.len() == self.wanted()
            && set.members.iter().all(is_good)
            && (stripe.volume.attached.is_none() || in_sync.is_some())
            && stripe.unconfirmed.is_none()
            && self.catalogue.maintenance_attachment(stripe.volume.id).is_none()
            && self.catalogue.moves_to(stripe.volume.id).is_none()
            && (stripe.volume.attached.is_some() || !self.has_snapshot_work())
    }

    /// Cancels a replica move whose target has become unusable.
    fn cancel_move(&self, pass: &Pass<'_>) -> Option<Command> {
        let (stripe, set) = (self.stripe, &self.stripe.set);
        let is_stuck = |copy: &&ReplicaMember| {
            let Some(wanted) = self.catalogue.replica_move(copy.replica) else { return false };
            match set.all().find(|other| other.disk == wanted.to) {
                Some(new) => self.needs_replacement(new),
                None => !pass.keeps_target(stripe.id, wanted.to),
            }
        };
        let copy = set.all().find(is_stuck)?;
        Some(self.move_to(copy, copy.disk))
    }

    fn move_to(&self, copy: &ReplicaMember, to: DiskId) -> Command {
        let (stripe, generation) = (self.stripe.id, self.stripe.set.generation);
        Command::MoveReplica { stripe, generation, replica: copy.replica, to }
    }

    /// Whether a replica is leaving, lost, or has been missing for too long.
    fn needs_replacement(&self, copy: &ReplicaMember) -> bool {
        let (missing_ms, drive) = (self.observed.missing_ms.get(&copy.replica), copy.disk.drive());
        self.is_leaving(copy)
            || self.observed.lost.contains(&copy.replica)
            || missing_ms.is_some_and(|ms| *ms >= self.rules.replace_after_ms)
            || missing_ms.is_some_and(|ms| *ms >= HUNG_LEARNER_MS)
                && (self.observed.hung_drives.contains(&drive)
                    || !copy.ready && self.observed.is_stalled(drive))
                && self.stripe.set.learners.contains(copy)
    }

    /// Whether an engine has snapshot records to log, or may have to demote a clone's member whose
    /// disk has lost the origin. As a learner, that replica is created blank and catches up.
    fn has_snapshot_work(&self) -> bool {
        let members = &self.stripe.set.members;
        let has_quorum = 2 * members.iter().filter(|copy| copy.ready).count() > members.len();
        self.catalogue.has_snapshot_work(self.stripe.volume)
            || has_quorum
                && self.stripe.volume.origin.is_some()
                && members.iter().any(|copy| !copy.ready)
    }

    fn wanted(&self) -> usize {
        usize::from(self.stripe.wanted_replicas())
    }

    fn next(
        &self,
        pass: &mut Pass<'_>,
        transit: &LayersInTransit,
        new_id: &mut dyn FnMut() -> ReplicaId,
    ) -> Option<Command> {
        if self.stripe.awaits_first_members() {
            return self.start_clone(new_id);
        }
        if self.stripe.id.is_first()
            && let Some(departure) = self.plan_engine_move()
        {
            return Some(departure);
        }
        if let Some(stays) = self.cancel_move(pass) {
            return Some(stays);
        }
        let Some(in_sync) = self.observed.served.get(&self.stripe.id) else {
            return self.attach_for_maintenance().or_else(|| self.unblock_start(pass, new_id));
        };
        let set = &self.stripe.set;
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
        if let Some(release) = self.release_voter_for_learner(in_sync) {
            return Some(release);
        }
        if !self.can_use_replica() {
            return None;
        }
        if let Some(newest) = self.evict_at_limit() {
            return Some(newest);
        }
        if pass.is_stuck(self.stripe.id) {
            return self.evict_lost_replica(pass, in_sync);
        }
        let is_repair = self.present().count() < self.wanted();
        let part = pass.destination(self.stripe.id, is_repair)?;
        let (disk, node) = (part.id, part.drive.node);
        if let Some(release) = self.release_voter(node, disk) {
            return Some(release);
        }
        (!self.awaits_relative(pass, disk, transit))
            .then(|| self.add(ReplicaMember { replica: new_id(), node, disk, ready: false }))
    }

    fn needed_bytes(&self, disk: DiskId) -> u64 {
        self.observed.needed_bytes(self.catalogue, self.stripe, disk)
    }

    fn add(&self, member: ReplicaMember) -> Command {
        let (stripe, generation) = (self.stripe.id, self.stripe.set.generation);
        match self.on_node(member.node).next() {
            Some(_) => Command::MoveWithinNode { stripe, generation, member },
            None => Command::AddReplica { stripe, generation, member },
        }
    }

    fn on_node(&self, node: NodeId) -> impl Iterator<Item = &ReplicaMember> {
        self.stripe.set.all().filter(move |copy| copy.node == node)
    }

    /// Whether a learner is left over from a finished or cancelled move within its node, which has
    /// an in-sync voter. The learner is dropped even while other nodes lag, because their moves
    /// wait for this move to end.
    fn is_superseded(&self, learner: &ReplicaMember, in_sync: &BTreeSet<ReplicaId>) -> bool {
        self.stripe.set.members.iter().any(|voter| {
            voter.node == learner.node
                && in_sync.contains(&voter.replica)
                && (!self.is_leaving(voter) || self.needs_replacement(learner))
        })
    }

    /// Whether the volume has an engine and a voter to copy from, or has the quorum for a maintenance
    /// engine. An engine outlives the loss of all its replicas.
    fn can_serve(&self) -> bool {
        self.observed.served.contains_key(&self.stripe.id) && self.sources() > 0
            || self.stripe.volume.attached.is_none() && self.has_readable_majority()
    }

    /// Whether an engine serves the stripe, or a maintenance engine is about to. One that takes too
    /// long to start may wait for an operator, as after its replicas have diverged.
    fn can_copy(&self) -> bool {
        let volume = self.stripe.volume;
        let unserved_ms = self.observed.unserved_ms.get(&self.stripe.id);
        let gets_engine = volume.attached.is_none()
            && unserved_ms.is_none_or(|&ms| ms < ENGINE_START_MS)
            && !volume.is_unconfirmed()
            && self.has_readable_majority();
        volume.phase == LifecyclePhase::Active
            && (self.observed.served.contains_key(&self.stripe.id) || gets_engine)
    }

    /// Whether the volume lacks a replica, and could bring one in sync.
    fn can_use_replica(&self) -> bool {
        let kept = self.stripe.set.all().filter(|copy| !self.needs_replacement(copy));
        kept.count() < self.wanted() && self.can_serve()
    }

    fn drop(&self, copy: &ReplicaMember) -> Command {
        let (stripe, generation) = (self.stripe.id, self.stripe.set.generation);
        Command::DropReplica { stripe, generation, replica: copy.replica }
    }

    /// Starts a maintenance engine for a volume that needs one, or replaces one that cannot make
    /// progress.
    fn attach_for_maintenance(&self) -> Option<Command> {
        let set = &self.stripe.set;
        let healthy = set.members.len() == self.wanted()
            && set.learners.is_empty()
            && !set.members.iter().any(|copy| self.needs_replacement(copy))
            && !self.has_snapshot_work()
            && !self.stripe.has_doubt(crate::Doubt::RolledBack)
            && !self.has_repairable_voter();
        if self.stripe.volume.attached.is_some()
            || healthy
            || !self.has_readable_majority() && !self.can_shrink_to_half()
        {
            return None;
        }
        let maintenance_node = self.catalogue.maintenance_attachment(self.stripe.volume.id);
        // The stripes share one node for their engines, so a replica of any stripe shows that it works.
        let voters = || self.stripe.volume.voters().filter(|copy| self.is_readable(copy));
        let held_by = |node| voters().filter(|copy| copy.node == node).count();
        let is_unfit = |node| {
            !self.observed.can_host(self.stripe.volume.id, node)
                || self.observed.unfit_nodes.contains(&node)
        };
        let has_better = |node| is_unfit(node) && voters().any(|copy| !is_unfit(copy.node));
        if maintenance_node.is_some_and(|node| held_by(node) > 0 && !has_better(node)) {
            return None;
        }
        let best = voters().min_by_key(|it| {
            let flaws = (self.observed.is_missing(it), self.is_outdated(it), self.is_leaving(it));
            (is_unfit(it.node), flaws, std::cmp::Reverse(held_by(it.node)), it.replica)
        })?;
        Some(self.maintain_on(Some(best.node)))
    }

    fn maintain_on(&self, node: Option<NodeId>) -> Command {
        let (volume, epoch) = (self.stripe.volume.id, self.stripe.volume.epoch);
        Command::MaintenanceAttach { volume, epoch, node }
    }

    /// Ends the maintenance attachment once the volume is healthy.
    fn end_maintenance(&self) -> Option<Command> {
        let volume = self.stripe.volume;
        let mut further = volume.stripes().skip(1);
        let settled = self.stripe.id.is_first()
            && further.all(|stripe| self.is_repaired(stripe))
            && self.stripe.set.members.len() == self.wanted()
            && !self.catalogue.has_snapshot_work(volume);
        let can_end = self.catalogue.maintenance_attachment(volume.id).is_some() && settled;
        can_end.then(|| self.maintain_on(None))
    }
}
