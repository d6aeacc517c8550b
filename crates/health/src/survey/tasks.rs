//! Lists unfinished tasks, each with a mark that changes whenever the task makes progress.
//!
//! A queued task uses the mark of its whole queue, so it stalls only when the queue does.

use crate::{
    diagnostics::{
        diagnosis::{Evidence, ReplicaEvidence, StripeEvidence},
        history::Tasks,
    },
    view::{ClusterView, has_health},
};
use holdfast_api::types::{ReplicaState, TransferKind};
use holdfast_cluster::{
    Cluster, name_of,
    peer::{Subject, Task, TaskKind, Vitals},
    security::key_rotation,
};
use holdfast_local::{clock::format_time, disks::ephemeral::is_wiped};
use holdfast_meta::{
    Catalogue, FeatureLevel, LifecyclePhase, PlacementRules, SnapshotStage, Volume, placement,
};
use holdfast_protect::schedules;
use holdfast_types::{DriveId, NodeId, size};
use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{DefaultHasher, Hash, Hasher},
};

/// A stored volume that has not been checked for this long has missed a daily check.
const CHECK_OVERDUE_MS: u64 = 2 * 86_400_000;

struct Finder<'a> {
    cluster: &'a Cluster,
    catalogue: &'a Catalogue,
    evidence: &'a Evidence,
    tasks: Tasks,
}

/// The `blockers` hold up the next feature level, and `shortfalls` are missing reserved bytes.
pub(super) fn unfinished(
    cluster: &Cluster,
    view: &ClusterView,
    blockers: &[impl ToString],
    shortfalls: BTreeMap<DriveId, u64>,
) -> Tasks {
    let (catalogue, evidence) = (&*view.catalogue, &view.evidence);
    let mut finder = Finder { cluster, catalogue, evidence, tasks: Tasks::new() };
    let blockers: Vec<_> = blockers.iter().map(ToString::to_string).collect();
    let keyless = key_rotation::waits_for(cluster).into_iter();
    let keyless = keyless.map(|node| format!("it waits for {node}")).collect();
    for (kind, causes) in [(TaskKind::Upgrade, blockers), (TaskKind::KeyChange, keyless)] {
        if !causes.is_empty() {
            finder.add(Subject::Cluster, kind, causes.join(", "), &causes);
        }
    }
    for (kind, failing) in cluster.failures.all() {
        failing.into_iter().for_each(|(subject, error)| finder.add(subject, kind, error, ()));
    }
    let vitals = evidence.nodes.values().flat_map(|it| &it.vitals);
    for (drive, completed) in vitals.flat_map(|it| &it.busy_disks) {
        finder.add(Subject::Disk(*drive), TaskKind::DiskIo, "operations are in flight", completed);
    }
    finder.copies();
    finder.transfers();
    finder.snapshots();
    catalogue.volumes().filter(|it| !it.is_internal()).for_each(|volume| finder.steps(volume));
    finder.future_times();
    for (drive, bytes) in shortfalls {
        let state = format!("it lacks {}", size::show(bytes));
        finder.add(Subject::Disk(drive), TaskKind::Reservation, state, ());
    }
    for (volume, kind, state) in super::provisioning::unmet(catalogue) {
        finder.add(Subject::Volume(volume), kind, state, ());
    }
    // Nodes of earlier releases copy the tasks, and cannot decode these kinds.
    if catalogue.feature_level() < FeatureLevel::V7 {
        finder.tasks.retain(|(_, kind), _| *kind <= TaskKind::Upgrade);
    }
    finder.tasks
}

fn mark(progress: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    progress.hash(&mut hasher);
    hasher.finish()
}

impl Finder<'_> {
    fn add(
        &mut self,
        subject: Subject,
        kind: TaskKind,
        state: impl Into<String>,
        progress: impl Hash,
    ) {
        let task = Task { state: state.into(), mark: mark(progress), ..Task::default() };
        self.tasks.insert((subject, kind), task);
    }

    fn waits_for(&self, nodes: impl IntoIterator<Item = NodeId>) -> String {
        let mut seen = BTreeSet::new();
        let distinct = nodes.into_iter().filter(|node| seen.insert(*node));
        let names: Vec<_> = distinct.map(|node| name_of(self.cluster, node)).collect();
        format!("it waits for {}", names.join(", "))
    }

    /// Rebuilds, moves of replicas and drains, which share the cluster's limits on rebuilds.
    fn copies(&mut self) {
        let (catalogue, evidence) = (self.catalogue, self.evidence);
        // A node of an earlier release does not report its progress, and is assumed to make some.
        let nodes = evidence.nodes.values().filter(|node| node.down.is_none());
        let copied = nodes.map(|it| it.vitals.as_ref().map_or(evidence.now_ms, Vitals::queue_mark));
        // A small rebuild can start and finish between two surveys, so a new set generation also
        // counts as progress.
        let sets = catalogue.stripes().map(|it| it.set.generation.get().saturating_sub(1));
        let queue = copied.chain(sets).fold(0, u64::wrapping_add);
        for (subject, drain) in &evidence.drains {
            let mark = mark((queue, drain.replicas, drain.engines));
            let task = Task { mark, total: drain.replicas, ..Task::default() };
            self.tasks.insert((subject.clone(), TaskKind::Drain), task);
        }
        evidence.volumes.iter().filter(|it| it.is_shown).for_each(|it| self.rebuild(it));
        for stripe in catalogue.stripes().filter(|it| has_health(it.volume)) {
            let has_rules = stripe.volume.settings.rules != PlacementRules::default();
            let obstacle = has_rules.then(|| placement::obstacle(catalogue, stripe)).flatten();
            let obstacle = obstacle.map(|it| it.to_string());
            let moves = !stripe.replica_moves.is_empty()
                || stripe.set.members.len() > stripe.volume.settings.replicas.into();
            if let Some(state) = obstacle.or(moves.then(|| "a replica has to leave".to_owned())) {
                self.add(Subject::Volume(stripe.volume.id), TaskKind::Placement, state, queue);
            }
        }
    }

    /// Adds one task for the replicas of a volume that are being brought in sync. A replica is
    /// `down` between two attempts, which must not restart the task.
    fn rebuild(&mut self, stripe: &StripeEvidence) {
        let evidence = self.evidence;
        let is_retried =
            |it: &ReplicaEvidence| it.state == ReplicaState::Down && evidence.is_up(it.node);
        let pending = || stripe.replicas.iter().filter(|it| it.is_rebuilding() || is_retried(it));
        let progress = pending().map(|replica| {
            let vitals = evidence.nodes.get(&replica.node).and_then(|it| it.vitals.as_ref());
            (replica.last, vitals.map_or(evidence.now_ms, |it| it.rebuild_mark(stripe.id)))
        });
        let progress: Vec<_> = progress.collect();
        if !progress.is_empty() {
            let state = self.waits_for(pending().map(|it| it.node));
            let subject = Subject::Volume(stripe.id.volume());
            let other_stripes =
                self.tasks.get(&(subject.clone(), TaskKind::Rebuild)).map(|it| it.mark);
            self.add(subject, TaskKind::Rebuild, state, (other_stripes, progress));
        }
    }

    /// Adds the transfers, except those with an error, which already have a condition.
    fn transfers(&mut self) {
        let evidence = self.evidence;
        let volumes = || evidence.backups.iter();
        let all = || volumes().flat_map(|volume| volume.transfers.iter().map(|it| (volume.id, it)));
        let mut queues = BTreeMap::<_, u64>::new();
        for (_, it) in all().filter(|(_, it)| it.kind != TransferKind::Protection) {
            let queue = queues.entry((&it.node, it.kind == TransferKind::Backup)).or_default();
            *queue = mark((*queue, &it.backup, it.done_bytes));
        }
        for (id, transfer) in all().filter(|(_, it)| it.error.is_none()) {
            let node = transfer.node.as_ref();
            let node = node.filter(|name| {
                evidence.nodes.values().any(|it| it.name == **name && it.down.is_none())
            });
            let kind = match transfer.kind {
                TransferKind::Backup => TaskKind::Backup,
                TransferKind::Restore => TaskKind::Restore,
                // A standby that runs has nothing to copy while its source is idle.
                TransferKind::Standby if node.is_none() => TaskKind::Standby,
                TransferKind::Standby | TransferKind::Protection => continue,
            };
            let state =
                node.map_or("no node runs it".to_owned(), |node| format!("it runs on {node}"));
            let queue = queues.get(&(&transfer.node, kind == TaskKind::Backup));
            self.add(Subject::Volume(id), kind, state, queue);
        }
    }

    fn snapshots(&mut self) {
        let catalogue = self.catalogue;
        for snapshot in catalogue.provisional_snapshots() {
            if matches!(snapshot.stage, SnapshotStage::Creating(_)) {
                let subject = Subject::Volume(snapshot.volume);
                self.add(subject, TaskKind::Snapshot, "a snapshot is being created", snapshot.id);
            }
        }
        for volume in catalogue.volumes() {
            let (subject, deleted) =
                (Subject::Volume(volume.id), catalogue.deletable_snapshots(volume.id).next());
            if let Some(id) = volume.revert {
                self.add(subject, TaskKind::Snapshot, "the volume is being reverted", id);
            } else if let Some(id) = deleted {
                self.add(subject, TaskKind::Snapshot, "a snapshot is being deleted", id);
            }
        }
    }

    /// The stored times that lie in the future, and that a schedule, an alert or an expiry uses.
    fn future_times(&mut self) {
        let (catalogue, clock) = (self.catalogue, self.cluster.clock.read());
        let mut check = |subject, what: std::fmt::Arguments<'_>, at_s: u64| {
            if clock.is_future(at_s) {
                let state = format!("{what} is dated {}", format_time(at_s.saturating_mul(1000)));
                self.add(subject, TaskKind::FutureTime, state, ());
            }
        };
        for volume in catalogue.volumes().filter(|it| has_health(it) && it.inflow().is_none()) {
            for (key, spec) in volume.all_schedules() {
                let success_ms = schedules::api::last_success_ms(catalogue, volume, &key, &spec);
                let at_s = spec.schedule.last_s.max(success_ms.unwrap_or(0) / 1000);
                let what = format_args!("the last {} of volume {}", key.0, volume.name);
                check(Subject::Volume(volume.id), what, at_s);
            }
            for target in volume.backups.targets.keys() {
                let at_s = volume.last_backup_ms(target).unwrap_or(0) / 1000;
                let what = format_args!("the last backup of volume {} in {target}", volume.name);
                check(Subject::Volume(volume.id), what, at_s);
            }
        }
        for (name, grant) in catalogue.grants().iter().filter(|(_, it)| it.until_s != u64::MAX) {
            check(Subject::Cluster, format_args!("the credential {name}"), grant.made_s);
        }
    }

    /// The other steps that the catalogue records as pending.
    fn steps(&mut self, volume: &Volume) {
        let (subject, nodes) = (Subject::Volume(volume.id), volume.copies().map(|it| it.node));
        if volume.phase == LifecyclePhase::Deleting {
            // A replica on a wiped disk takes no space, and its record leaves together with the disk.
            if !volume.copies().all(|it| is_wiped(self.catalogue, it.disk.drive())) {
                self.add(subject, TaskKind::Deletion, self.waits_for(nodes), ());
            }
            return;
        } else if volume.is_unconfirmed() {
            self.add(subject, TaskKind::Confirmation, self.waits_for(nodes), ());
        } else if let Some(node) = volume.engine_move {
            self.add(subject, TaskKind::EngineMove, self.waits_for([node]), (node, volume.epoch));
        }
        for target in volume.backups.targets.keys() {
            let checked_ms = volume.backup_check(target).map_or(0, |it| it.daily.0);
            if checked_ms > 0 && self.evidence.now_ms.saturating_sub(checked_ms) > CHECK_OVERDUE_MS
            {
                let state = format!("volume {} has not been checked for two days", volume.name);
                self.add(Subject::Target(target.to_string()), TaskKind::TargetCheck, state, ());
            }
        }
    }
}
