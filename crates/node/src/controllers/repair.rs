//! Keeps the cluster's volumes healthy. Every few seconds, the metadata leader observes all nodes
//! and proposes the steps that [`holdfast_meta::repair_controller`] plans.
//!
//! Only the leader tracks how long each replica has been out of sync, so these timers restart when
//! the leader changes.

mod finding;
mod observer;
pub(crate) mod sharing;
mod stuck;

use super::{
    changes::{ChangeTracker, Pass},
    trash::RoomForRebuilds,
};
use crate::{
    Config,
    cluster::{BrokenPaths, Cluster, PROPOSE_MAX, SCOPE_VOLUMES_MAX, Scope, name_of, work::Work},
    security::{key_holders::KeyHolders, volume_keys},
    storage::space::{SpaceReport, blame_snapshots},
};
use finding::Answers;
use holdfast_meta::{
    Catalogue, Command, FeatureLevel, Fullness, ProposeError, RebalanceRequest, SnapshotChange,
    StripeRef, Volume,
    repair_controller::{
        ObservedState, RepairPolicy, is_settled, plan, plan_maintenance,
        trash::{self, Estimate},
    },
};
use holdfast_types::{DiskId, NodeId, ReplicaId, StripeId, VolumeId};
use observer::Observer;
use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

/// The interval after a pass that changed nothing.
const PASS_INTERVAL: Duration = Duration::from_secs(2);
/// The shorter interval after a pass that made a change, which may enable further steps.
const FOLLOW_UP_INTERVAL: Duration = Duration::from_millis(250);
/// The limit on concurrent rebuilds per node. One can fetch while the other waits for its sources.
const REBUILDS_MAX: usize = 2;

/// The repair policy that this node applies while it is the leader.
pub(crate) fn rules(config: &Config) -> RepairPolicy {
    RepairPolicy {
        replace_after_ms: config.timing.replace_after_ms,
        rebuilds_max: REBUILDS_MAX,
        take_over_after_ms: config.timing.shrink_after_ms,
        fill_limits: config.placement.fill_limits,
        balance: config.placement.balance,
    }
}

/// The replicas on working disks that are being deleted, or rebuilt for one of `volumes`. The end of
/// either can unblock a move of any other volume.
fn in_progress(
    catalogue: &Catalogue,
    observed: &ObservedState,
    stripes: &[StripeRef<'_>],
) -> BTreeSet<ReplicaId> {
    let learners = stripes.iter().flat_map(|stripe| &stripe.get().set.learners);
    let all = learners.chain(catalogue.dropped().map(|dropped| &dropped.copy));
    all.filter(|copy| observed.disks.contains_key(&copy.disk)).map(|copy| copy.replica).collect()
}

/// Whether the cluster has no volume, and nothing that its last volume has left behind.
fn has_nothing_to_plan(catalogue: &Catalogue) -> bool {
    catalogue.volumes().next().is_none()
        && catalogue.parts().all(|disk| disk.fullness == Fullness::Normal)
        && *catalogue.rebalance() == RebalanceRequest::default()
}

/// The repair controller, which runs on the metadata leader.
pub(crate) struct RepairController {
    cluster: Cluster,
    rules: RepairPolicy,
    observer: Observer,
    /// The nodes that responded in the previous pass.
    answered: Option<BTreeSet<NodeId>>,
    /// Whether the warning that repairs need a higher feature level has been logged.
    warned_level: bool,
    key_holders: KeyHolders,
    room: RoomForRebuilds,
    changes: ChangeTracker,
    /// The volumes that were not settled when they were last examined.
    unsettled: BTreeSet<StripeId>,
    /// The disks that worked at the last full pass.
    working_disks: BTreeSet<DiskId>,
    /// The replicas that were being rebuilt or deleted at the last full pass.
    in_progress: BTreeSet<ReplicaId>,
}

impl RepairController {
    pub(crate) fn new(cluster: Cluster, rules: RepairPolicy) -> Self {
        Self {
            cluster,
            rules,
            observer: Observer::default(),
            answered: None,
            warned_level: false,
            changes: ChangeTracker::default(),
            unsettled: BTreeSet::new(),
            working_disks: BTreeSet::new(),
            in_progress: BTreeSet::new(),
            key_holders: KeyHolders::default(),
            room: RoomForRebuilds::default(),
        }
    }

    /// Runs until it is dropped.
    pub(crate) async fn run(mut self) {
        let mut pause = PASS_INTERVAL;
        loop {
            tokio::time::sleep(pause).await;
            pause = PASS_INTERVAL;
            match self.cluster.meta.status().leader == Some(self.cluster.me.id) {
                true => {
                    if self.run_pass().await {
                        pause = FOLLOW_UP_INTERVAL;
                    }
                }
                false => {
                    self.observer = Observer::default();
                    self.answered = None;
                    self.changes = ChangeTracker::default();
                }
            }
        }
    }

    /// Runs one pass, and returns whether any command took effect.
    async fn run_pass(&mut self) -> bool {
        // Commands planned from a stale catalogue would be rejected, and this node may no longer be
        // the leader.
        if self.cluster.meta.read_barrier(PROPOSE_MAX).await.is_err() {
            return false;
        }
        let catalogue = self.cluster.catalogue();
        if has_nothing_to_plan(&catalogue) {
            return false;
        }
        let now = Instant::now();
        if let Pass::Changed(changed) = self.changes.next(&catalogue, now)
            && let Some(commands) = self.plan_changed(&catalogue, changed).await
        {
            return self.propose_all(&catalogue, commands, &ObservedState::default()).await;
        }
        let stripes: Vec<StripeRef<'_>> = catalogue.stripes().collect();
        self.cluster.work.add(Work::Resync, stripes.len());
        let scope = Scope::everything(self.cluster.node_ids());
        let (answered, spaces, mut observed) = self.observe(&catalogue, &stripes, &scope).await;
        self.answered = Some(answered);
        sharing::observe(&self.cluster, &spaces, &mut observed).await;
        self.working_disks = observed.disks.keys().copied().collect();
        self.note_unsettled(&catalogue, &observed, &stripes);
        self.in_progress = in_progress(&catalogue, &observed, &stripes);
        let commands = self.plan(&catalogue, &mut observed).await;
        let demands =
            trash::demands(&catalogue, &observed, self.rules, &stripes, Estimate::Measured);
        self.room.request(&self.cluster, demands).await;
        if commands.is_empty() {
            self.changes.resynced(stripes.len(), now);
            return false;
        }
        self.changes.invalidate();
        self.propose_all(&catalogue, commands, &observed).await
    }

    /// Returns whether any command took effect.
    async fn propose_all(
        &mut self,
        catalogue: &Catalogue,
        commands: Vec<Command>,
        observed: &ObservedState,
    ) -> bool {
        let mut changed = false;
        for command in commands {
            let mut what = self.describe(catalogue, &command);
            let cause = self.cause_of_fullness(catalogue, &command, observed).await;
            if let Some(cause) =
                cause.or_else(|| sharing::extra_cost(catalogue, observed, &command))
            {
                what = format!("{what}; {cause}");
            }
            // A drive's event comes from the first part to reach a level, or the last to leave it.
            let is_known = matches!(command, Command::NoteFullness { disk, fullness } if {
                let now = self.cluster.catalogue();
                let others = disk.drive().parts().filter(|part| *part != disk).map(|part| now.fullness(part)).max();
                others >= Some(fullness.max(now.fullness(disk)))
            });
            let stripe = repaired_stripe(&command);
            let restarts_clone = matches!(command, Command::Snapshot(_));
            match self.cluster.propose(command).await {
                Ok(_) if is_known => changed = true,
                Ok(_) => {
                    (changed, self.warned_level) = (true, false);
                    tracing::info!("{what}");
                    match stripe {
                        Some(stripe) => self.cluster.events.record_for(stripe, what),
                        None => self.cluster.events.record(what),
                    }
                }
                // The catalogue has changed since this step was planned.
                Err(ProposeError::Rejected(reason)) => {
                    tracing::debug!(%reason, "repair step rejected: {what}")
                }
                Err(ProposeError::Level(blocked)) => {
                    if !std::mem::replace(&mut self.warned_level, true) {
                        tracing::warn!("repairs are waiting: {blocked}");
                    }
                    // Restarting a clone needs a higher feature level than the other repairs, so
                    // those may still succeed.
                    if !restarts_clone {
                        break;
                    }
                }
                Err(error) => {
                    tracing::debug!(%error, "repair step failed: {what}");
                    break;
                }
            }
        }
        changed
    }

    /// Names snapshots if `command` marks a disk as full or nearly full because of them.
    async fn cause_of_fullness(
        &self,
        catalogue: &Catalogue,
        command: &Command,
        observed: &ObservedState,
    ) -> Option<String> {
        let Command::NoteFullness { disk, fullness: Fullness::Nearly | Fullness::Full } = *command
        else {
            return None;
        };
        let held = self.cluster.snapshot_space(vec![catalogue.part(disk)?.drive.node]).await;
        blame_snapshots(observed.spaces.get(&disk)?.used_bytes, *held.get(&disk.drive())?)
    }

    /// Returns the commands for the changed and unsettled volumes, if a full pass can be skipped: the
    /// same nodes and disks work, the same rebuilds and deletions are in progress, and the commands
    /// only start or end maintenance engines.
    async fn plan_changed(
        &mut self,
        catalogue: &Catalogue,
        changed: BTreeSet<VolumeId>,
    ) -> Option<Vec<Command>> {
        let mut ids: BTreeSet<_> = changed.into_iter().flat_map(VolumeId::stripes).collect();
        ids.extend(&self.unsettled);
        if ids.len() > SCOPE_VOLUMES_MAX {
            return None;
        }
        self.cluster.work.add(Work::Repair, ids.len());
        let stripes: Vec<StripeRef<'_>> =
            ids.iter().filter_map(|id| catalogue.stripe(*id)).collect();
        let nodes = Scope::disks(self.cluster.node_ids());
        let scope =
            stripes.iter().fold(nodes, |scope, stripe| scope.with_stripe(catalogue, *stripe));
        let (answered, _, observed) = self.observe(catalogue, &stripes, &scope).await;
        self.note_unsettled(catalogue, &observed, &stripes);
        let is_same = self.answered == Some(answered)
            && self.working_disks.iter().eq(observed.disks.keys())
            && trash::demands(catalogue, &observed, self.rules, &stripes, Estimate::UpperBound)
                .is_empty()
            && self.in_progress == in_progress(catalogue, &observed, &stripes);
        plan_maintenance(catalogue, &observed, self.rules, &stripes).filter(|_| is_same)
    }

    /// `volumes` must include all that were unsettled before.
    fn note_unsettled(
        &mut self,
        catalogue: &Catalogue,
        observed: &ObservedState,
        stripes: &[StripeRef<'_>],
    ) {
        let unsettled =
            stripes.iter().filter(|it| !is_settled(catalogue, observed, self.rules, **it));
        self.unsettled = unsettled.map(|stripe| stripe.id).collect();
        self.unsettled.extend(self.observer.awaited.keys().flat_map(|volume| volume.stripes()));
    }

    /// Plans the next steps. Only the destinations of engine moves are checked for keys, because a
    /// check may involve a key server.
    async fn plan(&mut self, catalogue: &Catalogue, observed: &mut ObservedState) -> Vec<Command> {
        let mut asked = BTreeSet::new();
        loop {
            let commands = plan(catalogue, observed, self.rules, ReplicaId::random);
            let candidates = commands.iter().filter_map(|command| match command {
                Command::MoveEngine { volume, to } | Command::HandOver { volume, to, .. } => {
                    Some((*volume, *to))
                }
                _ => None,
            });
            let encrypted =
                candidates.filter(|(volume, _)| volume_keys::needs_key(catalogue, *volume));
            let new: Vec<_> = encrypted.filter(|candidate| asked.insert(*candidate)).collect();
            let ask = |(volume, node)| {
                let cluster = self.cluster.clone();
                async move { volume_keys::can_serve(&cluster, node, volume).await }
            };
            let keyless = self.key_holders.lacking(&new, Instant::now(), ask).await;
            if keyless.is_empty() {
                return commands;
            }
            observed.keyless.extend(keyless);
        }
    }

    /// Asks the nodes of `scope`, and returns those that responded, the space of their disks, and
    /// the state of `volumes`.
    async fn observe(
        &mut self,
        catalogue: &Catalogue,
        stripes: &[StripeRef<'_>],
        scope: &Scope,
    ) -> (BTreeSet<NodeId>, Vec<SpaceReport>, ObservedState) {
        let cluster = &self.cluster;
        let (reports, spaces, vitals) = tokio::join!(
            cluster.reports(scope),
            cluster.disk_space(scope),
            cluster.vitals(scope.nodes().collect())
        );
        let mut answers = Answers { reports, vitals, broken_paths: BrokenPaths::default() };
        if !cluster.own_path_faults().is_empty()
            || stuck::volumes_of(stripes).any(|it| answers.may_move_engine(catalogue, it))
        {
            let nodes: Vec<NodeId> = answers.reports.keys().copied().collect();
            answers.broken_paths = cluster.broken_paths(nodes).await;
        }
        let now = Instant::now();
        let mut observed =
            self.observer.observe((catalogue, stripes), (&answers, &spaces), self.rules, now);
        observed.disk_moves = cluster.meta.feature_level() >= FeatureLevel::V3;
        // A new leader does not repeat the events of the old one.
        for (stripe, node) in self.observer.newly_slow.iter().filter(|_| self.answered.is_some()) {
            let Some(Volume { name, .. }) = catalogue.volume(stripe.volume()) else { continue };
            let node = name_of(cluster, *node);
            cluster.events.record_for(
                *stripe,
                format!("volume {name}: the replica on {node} is too slow to vote"),
            );
        }
        (answers.reports.into_keys().collect(), spaces, observed)
    }

    /// Observes the cluster's current state, as the input for previews of the planner.
    pub(crate) async fn observe_cluster(
        cluster: &Cluster,
        rules: RepairPolicy,
        catalogue: &Catalogue,
    ) -> ObservedState {
        let stripes: Vec<StripeRef<'_>> = catalogue.stripes().collect();
        let scope = Scope::everything(cluster.node_ids());
        let (_, spaces, mut observed) =
            Self::new(cluster.clone(), rules).observe(catalogue, &stripes, &scope).await;
        sharing::observe(cluster, &spaces, &mut observed).await;
        observed
    }

    fn describe(&self, catalogue: &Catalogue, command: &Command) -> String {
        let name = |volume| {
            let known = catalogue.volume(volume);
            known.map_or_else(|| volume.to_string(), Volume::described_name)
        };
        let node = |node| name_of(&self.cluster, node);
        match command {
            Command::AddReplica { stripe, member, .. } => {
                format!(
                    "volume {}: building a new replica on {}",
                    name(stripe.volume()),
                    node(member.node)
                )
            }
            Command::MoveWithinNode { stripe, member, .. } => {
                let to = self.disk(catalogue, member.disk);
                format!(
                    "volume {}: moving a replica within its node, to {to}",
                    name(stripe.volume())
                )
            }
            Command::DropReplica { stripe, replica, .. } => {
                let mut all =
                    catalogue.stripe(*stripe).into_iter().flat_map(|it| it.get().set.all());
                let at = all.find(|copy| copy.replica == *replica);
                let at = at.map_or_else(|| replica.to_string(), |copy| node(copy.node));
                format!(
                    "volume {}: removing the replica on {at}, which is no longer needed",
                    name(stripe.volume())
                )
            }
            Command::ChangeSet { stripe, .. } => {
                format!(
                    "volume {}: a replica could not be cloned, and is rebuilt",
                    name(stripe.volume())
                )
            }
            Command::Snapshot(SnapshotChange::RestartClone { stripe, member, .. }) => {
                format!(
                    "volume {}: cloning it again on {}",
                    name(stripe.volume()),
                    node(member.node)
                )
            }
            Command::MoveEngine { volume, to } => {
                format!("volume {}: requested a move of its engine to {}", name(*volume), node(*to))
            }
            Command::HandOver { volume, to, .. } => {
                format!("volume {}: {} takes over its engine", name(*volume), node(*to))
            }
            Command::MaintenanceAttach { volume, node: Some(at), .. } => {
                format!(
                    "volume {}: attached to {} for maintenance of its replicas",
                    name(*volume),
                    node(*at)
                )
            }
            Command::MaintenanceAttach { volume, .. } => {
                format!("volume {}: maintenance attachment ended", name(*volume))
            }
            Command::MoveReplica { stripe, replica, to, .. } => {
                let mut all =
                    catalogue.stripe(*stripe).into_iter().flat_map(|it| it.get().set.all());
                let Some(copy) = all.find(|copy| copy.replica == *replica) else {
                    return format!(
                        "volume {}: a replica is scheduled to move",
                        name(stripe.volume())
                    );
                };
                let to = match catalogue.part(*to).filter(|to| to.id != copy.disk) {
                    Some(to) => format!("is scheduled to move to {}", node(to.drive.node)),
                    None => "is no longer scheduled to move".to_owned(),
                };
                format!("volume {}: the replica on {} {to}", name(stripe.volume()), node(copy.node))
            }
            Command::NoteFullness { disk, fullness } => {
                let what = match fullness {
                    Fullness::Normal => "has enough free space again",
                    Fullness::Nearly => "is nearly full and gets no new replicas",
                    Fullness::Full => {
                        "is full; its replicas move to other disks that have free space"
                    }
                };
                format!("disk {}: {what}", self.disk(catalogue, *disk))
            }
            Command::Rebalance { .. } => "disk rebalancing finished".to_owned(),
            other => format!("{other:?}"),
        }
    }

    /// Describes a disk by its path and node.
    fn disk(&self, catalogue: &Catalogue, disk: DiskId) -> String {
        catalogue.part(disk).map_or_else(
            || disk.to_string(),
            |disk| format!("{} on {}", disk.drive.path, name_of(&self.cluster, disk.drive.node)),
        )
    }
}

/// The stripe whose replicas a step of the planner changes.
fn repaired_stripe(command: &Command) -> Option<StripeId> {
    match command {
        Command::AddReplica { stripe, .. }
        | Command::MoveWithinNode { stripe, .. }
        | Command::DropReplica { stripe, .. }
        | Command::ChangeSet { stripe, .. }
        | Command::MoveReplica { stripe, .. }
        | Command::Snapshot(SnapshotChange::RestartClone { stripe, .. }) => Some(*stripe),
        _ => None,
    }
}
