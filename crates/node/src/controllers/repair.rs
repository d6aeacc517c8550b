//! Keeps the cluster's volumes healthy. Every few seconds, the metadata leader observes all nodes
//! and proposes the steps that [`holdfast_meta::repair_controller`] plans.
//!
//! Only the leader tracks how long each replica has been unreachable, so these timers restart when
//! the leader changes.

pub(crate) mod sharing;

use super::changes::{ChangeTracker, Pass};
use crate::{
    Config,
    cluster::{Cluster, PROPOSE_MAX, SCOPE_VOLUMES_MAX, Scope, name_of, work::Work},
    peer::{MemberReport, NodeReport},
    security::{key_holders::KeyHolders, volume_keys},
    storage::space::{SpaceReport, blame_snapshots},
};
use holdfast_api::types::{ReplicaState, VolumeState};
use holdfast_meta::{
    Catalogue, Command, FeatureLevel, Fullness, ProposeError, SnapshotChange, Volume,
    repair_controller::{ObservedState, RepairPolicy, is_settled, plan, plan_maintenance},
};
use holdfast_types::{DiskId, NodeId, ReplicaId, VolumeId};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

/// The interval after a pass that changed nothing.
const PASS_INTERVAL: Duration = Duration::from_secs(2);
/// The shorter interval after a pass that made a change, which may enable further steps.
const FOLLOW_UP_INTERVAL: Duration = Duration::from_millis(250);
/// The limit on concurrent rebuilds per node. One can fetch while the other waits for its sources.
const REBUILDS_MAX: usize = 2;
/// A streaming replica that lags by at most this many records counts as in sync. It will soon catch
/// up even if the other replicas fail, and an engine would also accept it as a voter.
const LAG_RECORDS_MAX: u64 = 1024;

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
    volumes: &[&Volume],
) -> BTreeSet<ReplicaId> {
    let learners = volumes.iter().flat_map(|volume| &volume.set.learners);
    let all = learners.chain(catalogue.dropped().map(|dropped| &dropped.copy));
    all.filter(|copy| observed.disks.contains_key(&copy.disk)).map(|copy| copy.replica).collect()
}

/// The repair controller. It runs on the metadata leader and tracks how long replicas and nodes
/// have been unreachable.
pub(crate) struct RepairController {
    cluster: Cluster,
    rules: RepairPolicy,
    missing: BTreeMap<ReplicaId, Instant>,
    silent: BTreeMap<NodeId, Instant>,
    unstarted: BTreeMap<VolumeId, Instant>,
    /// The nodes that responded in the previous pass.
    answered: Option<BTreeSet<NodeId>>,
    /// Whether the warning that repairs need a higher feature level has been logged.
    warned_level: bool,
    key_holders: KeyHolders,
    changes: ChangeTracker,
    /// The volumes that were not settled when they were last examined.
    unsettled: BTreeSet<VolumeId>,
    /// The disks that worked at the last full pass.
    working_disks: BTreeSet<DiskId>,
    /// The replicas that were being rebuilt or deleted at the last full pass.
    in_progress: BTreeSet<ReplicaId>,
}

impl RepairController {
    pub(crate) fn new(cluster: Cluster, rules: RepairPolicy) -> Self {
        let (missing, silent) = (BTreeMap::new(), BTreeMap::new());
        let key_holders = KeyHolders::default();
        Self {
            cluster,
            rules,
            missing,
            silent,
            unstarted: BTreeMap::new(),
            answered: None,
            warned_level: false,
            changes: ChangeTracker::default(),
            unsettled: BTreeSet::new(),
            working_disks: BTreeSet::new(),
            in_progress: BTreeSet::new(),
            key_holders,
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
                    self.missing.clear();
                    self.silent.clear();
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
        if catalogue.volumes().next().is_none() {
            return false;
        }
        let now = Instant::now();
        if let Pass::Changed(changed) = self.changes.next(&catalogue, now)
            && let Some(commands) = self.plan_changed(&catalogue, changed).await
        {
            return self.propose_all(&catalogue, commands, &ObservedState::default()).await;
        }
        let volumes: Vec<&Volume> = catalogue.volumes().collect();
        self.cluster.work.add(Work::Resync, volumes.len());
        let (reports, spaces, disk_moves) =
            self.ask(&Scope::everything(self.cluster.node_ids())).await;
        self.answered = Some(reports.keys().copied().collect());
        let mut observed = ObservedState {
            disk_moves,
            ..self.observed_state(&catalogue, &volumes, &reports, &spaces)
        };
        sharing::observe(&self.cluster, &spaces, &mut observed).await;
        self.working_disks = observed.disks.keys().copied().collect();
        self.note_unsettled(&catalogue, &observed, &volumes);
        self.in_progress = in_progress(&catalogue, &observed, &volumes);
        let commands = self.plan(&catalogue, &mut observed).await;
        if commands.is_empty() {
            self.changes.resynced(volumes.len(), now);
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
            let restarts_clone = matches!(command, Command::Snapshot(_));
            match self.cluster.propose(command).await {
                Ok(_) => {
                    (changed, self.warned_level) = (true, false);
                    tracing::info!("{what}");
                    self.cluster.events.record(what);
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
        let held = self.cluster.snapshot_space(vec![catalogue.disk(disk)?.node]).await;
        blame_snapshots(observed.spaces.get(&disk)?.used_bytes, *held.get(&disk)?)
    }

    /// Returns the commands for the changed and unsettled volumes, if a full pass can be skipped: the
    /// same nodes and disks work, the same rebuilds and deletions are in progress, and the commands
    /// only start or end maintenance engines.
    async fn plan_changed(
        &mut self,
        catalogue: &Catalogue,
        mut ids: BTreeSet<VolumeId>,
    ) -> Option<Vec<Command>> {
        ids.extend(&self.unsettled);
        if ids.len() > SCOPE_VOLUMES_MAX {
            return None;
        }
        self.cluster.work.add(Work::Repair, ids.len());
        let volumes: Vec<&Volume> = ids.iter().filter_map(|id| catalogue.volume(*id)).collect();
        let nodes = Scope::disks(self.cluster.node_ids());
        let scope =
            volumes.iter().fold(nodes, |scope, volume| scope.with_volume(catalogue, volume));
        let (reports, spaces, disk_moves) = self.ask(&scope).await;
        let observed = ObservedState {
            disk_moves,
            ..self.observed_state(catalogue, &volumes, &reports, &spaces)
        };
        self.note_unsettled(catalogue, &observed, &volumes);
        let is_same = self.answered.as_ref().is_some_and(|nodes| nodes.iter().eq(reports.keys()))
            && self.working_disks.iter().eq(observed.disks.keys())
            && self.in_progress == in_progress(catalogue, &observed, &volumes);
        plan_maintenance(catalogue, &observed, self.rules, &volumes).filter(|_| is_same)
    }

    /// `volumes` must include all that were unsettled before.
    fn note_unsettled(
        &mut self,
        catalogue: &Catalogue,
        observed: &ObservedState,
        volumes: &[&Volume],
    ) {
        let unsettled =
            volumes.iter().filter(|it| !is_settled(catalogue, observed, self.rules, it));
        self.unsettled = unsettled.map(|volume| volume.id).collect();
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
                candidates.filter(|(volume, _)| catalogue.wrapped_key(*volume).is_some());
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

    async fn ask(&self, scope: &Scope) -> (BTreeMap<NodeId, NodeReport>, Vec<SpaceReport>, bool) {
        let disk_moves = async { self.cluster.meta.feature_level() >= FeatureLevel::V3 };
        tokio::join!(self.cluster.reports(scope), self.cluster.disk_space(scope), disk_moves)
    }

    /// Observes the cluster's current state, as the input for previews of the planner.
    pub(crate) async fn observe_cluster(
        cluster: &Cluster,
        rules: RepairPolicy,
        catalogue: &Catalogue,
    ) -> ObservedState {
        let mut repair_controller = Self::new(cluster.clone(), rules);
        let (reports, spaces, disk_moves) =
            repair_controller.ask(&Scope::everything(cluster.node_ids())).await;
        let volumes: Vec<&Volume> = catalogue.volumes().collect();
        let mut observed = repair_controller.observed_state(catalogue, &volumes, &reports, &spaces);
        sharing::observe(cluster, &spaces, &mut observed).await;
        ObservedState { disk_moves, ..observed }
    }

    /// Derives the observed state of `volumes` from the nodes' reports.
    fn observed_state(
        &mut self,
        catalogue: &Catalogue,
        volumes: &[&Volume],
        reports: &BTreeMap<NodeId, NodeReport>,
        spaces: &[SpaceReport],
    ) -> ObservedState {
        let mut observed = ObservedState::default();
        for space in spaces {
            observed.spaces.insert(space.disk, space.space());
            observed.held_bytes.extend(space.replicas.iter().copied());
        }
        for disk in reports.values().flat_map(|report| &report.disks) {
            if disk.failure.is_none() {
                observed.disks.insert(disk.disk, disk.free_bytes);
            }
        }
        let held: BTreeSet<ReplicaId> =
            reports.values().flat_map(|report| &report.replicas).map(|held| held.replica).collect();
        // A replica that cannot keep up with the writes is replaced like an absent one.
        let slow: BTreeSet<ReplicaId> = reports
            .values()
            .flat_map(|report| &report.engines)
            .flat_map(|engine| &engine.members)
            .filter(|copy| copy.state == ReplicaState::Slow)
            .map(|copy| copy.replica)
            .collect();
        let failed = |report: &NodeReport, disk| {
            report.disks.iter().any(|held| held.disk == disk && held.failure.is_some())
        };
        let now = Instant::now();
        self.silent.retain(|node, _| !reports.contains_key(node));
        for node in catalogue.active_nodes().filter(|node| !reports.contains_key(&node.id)) {
            let since = *self.silent.entry(node.id).or_insert(now);
            observed.silent_ms.insert(node.id, (now - since).as_millis() as u64);
        }
        for volume in volumes.iter().filter(|volume| volume.awaits_first_members()) {
            let since = *self.unstarted.entry(volume.id).or_insert(now);
            observed.unstarted_ms.insert(volume.id, (now - since).as_millis() as u64);
        }
        self.unstarted.retain(|volume, _| observed.unstarted_ms.contains_key(volume));
        let mut still_missing = BTreeMap::new();
        let copies = volumes
            .iter()
            .flat_map(|volume| volume.set.all().map(move |copy| (volume.name.as_str(), copy)));
        for (volume, copy) in copies {
            let works = observed.disks.contains_key(&copy.disk);
            let is_slow = slow.contains(&copy.replica);
            if works && !is_slow && (!copy.ready || held.contains(&copy.replica)) {
                continue;
            }
            let known = self.missing.get(&copy.replica).copied();
            if is_slow {
                // No new replica should be placed on the slow disk.
                observed.disks.insert(copy.disk, 0);
                if known.is_none() && self.answered.is_some() {
                    let node = name_of(&self.cluster, copy.node);
                    let what =
                        format!("volume {volume}: the replica on {node} is too slow to vote");
                    self.cluster.events.record(what);
                }
            }
            let since = known.unwrap_or(now);
            still_missing.insert(copy.replica, since);
            let missing_ms = (now - since).as_millis() as u64;
            observed.missing_ms.insert(copy.replica, missing_ms);
            // A disk that a running node has lacked for this long is assumed to have been replaced.
            let has_lost_disk = |report: &NodeReport| {
                failed(report, copy.disk) || !is_slow && missing_ms >= self.rules.replace_after_ms
            };
            if reports.get(&copy.node).is_some_and(has_lost_disk) {
                observed.lost.insert(copy.replica);
            }
        }
        self.missing = still_missing;
        for engine in reports.values().flat_map(|report| &report.engines) {
            // Under load, the slowest replica always lags by a few records.
            let lag = |copy: &MemberReport| engine.commit.get().saturating_sub(copy.matched.get());
            let streams = |copy: &&MemberReport| {
                copy.state == ReplicaState::Streaming && lag(copy) <= LAG_RECORDS_MAX
            };
            // Do not count a lost replica as in sync. It may still stream from open files on a disk
            // that cannot be reopened after a restart.
            let is_not_lost = |copy: &&MemberReport| !observed.lost.contains(&copy.replica);
            let in_sync = engine.members.iter().filter(streams).filter(is_not_lost);
            if engine.state == VolumeState::Serving {
                let in_sync = in_sync.map(|copy| copy.replica).collect();
                observed.served.insert(engine.volume, in_sync);
            }
        }
        observed
    }

    fn describe(&self, catalogue: &Catalogue, command: &Command) -> String {
        let name = |volume| {
            let known = catalogue.volume(volume);
            known.map_or_else(|| volume.to_string(), |volume| volume.name.to_string())
        };
        let node = |node| name_of(&self.cluster, node);
        match command {
            Command::AddReplica { volume, member, .. } => {
                format!("volume {}: building a new replica on {}", name(*volume), node(member.node))
            }
            Command::MoveWithinNode { volume, member, .. } => {
                let to = self.disk(catalogue, member.disk);
                format!("volume {}: moving a replica within its node, to {to}", name(*volume))
            }
            Command::DropReplica { volume, replica, .. } => {
                let mut all = catalogue.volume(*volume).into_iter().flat_map(|it| it.set.all());
                let at = all.find(|copy| copy.replica == *replica);
                let at = at.map_or_else(|| replica.to_string(), |copy| node(copy.node));
                format!(
                    "volume {}: removing the replica on {at}, which is no longer needed",
                    name(*volume)
                )
            }
            Command::ChangeSet { volume, .. } => {
                format!("volume {}: a replica could not be cloned, and is rebuilt", name(*volume))
            }
            Command::Snapshot(SnapshotChange::RestartClone { volume, member, .. }) => {
                format!("volume {}: cloning it again on {}", name(*volume), node(member.node))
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
            Command::MoveReplica { volume, replica, to, .. } => {
                let mut all = catalogue.volume(*volume).into_iter().flat_map(|it| it.set.all());
                let Some(copy) = all.find(|copy| copy.replica == *replica) else {
                    return format!("volume {}: a replica is scheduled to move", name(*volume));
                };
                let to = match catalogue.disk(*to).filter(|to| to.id != copy.disk) {
                    Some(to) => format!("is scheduled to move to {}", node(to.node)),
                    None => "is no longer scheduled to move".to_owned(),
                };
                format!("volume {}: the replica on {} {to}", name(*volume), node(copy.node))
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
        catalogue.disk(disk).map_or_else(
            || disk.to_string(),
            |disk| format!("{} on {}", disk.path, name_of(&self.cluster, disk.node)),
        )
    }
}
