//! Brings this node's replicas to the state in the catalogue. `passes` chooses the volumes to examine.

mod history;
mod labels;
mod passes;
mod replace_damaged;
mod retire;

use crate::{
    NodeError, PlacementConfig,
    cluster::{Cluster, PROPOSE_MAX},
    storage::disks::DiskInventory,
};
use holdfast_engine::runtime::{ReplicaError, ShardStatus};
use holdfast_meta::{
    Catalogue, Command, CommandOutcome, Incarnation, LifecyclePhase, ProposeError, Volume,
};
use holdfast_replica::{NewVolume, VolumeReport};
use holdfast_types::{DiskId, Epoch, ReplicaId, VolumeId};
use labels::ReportedLabels;
pub(crate) use labels::label_report;
use std::collections::{BTreeMap, BTreeSet};
use tokio::{
    sync::watch,
    task::{AbortHandle, JoinSet},
};

/// What the loop remembers.
pub(crate) struct Reconciler {
    cluster: Cluster,
    disks: DiskInventory,
    placement: PlacementConfig,

    /// Replicas whose loss has been said.
    lost: BTreeSet<ReplicaId>,
    /// Replicas of which was said that their log is damaged.
    suspect: BTreeSet<ReplicaId>,
    /// Disks of which was noted that they have failed.
    failed: BTreeSet<DiskId>,
    /// What waits for a checkpoint of a damaged disk, which may take long: the loop does not.
    healing: BTreeMap<ReplicaId, AbortHandle>,
    /// The task that deletes retired replicas, for each disk that has one.
    retiring: BTreeMap<DiskId, AbortHandle>,
    reported: retire::ReportedReplicas,
    tasks: JoinSet<()>,
    registered: watch::Sender<bool>,
    /// What a catalogue in doubt was told.
    reported_labels: ReportedLabels,
}

impl Reconciler {
    /// `registered` turns true when the catalogue knows this node and its disks.
    pub(crate) fn new(
        cluster: Cluster,
        disks: DiskInventory,
        placement: PlacementConfig,

        registered: watch::Sender<bool>,
    ) -> Self {
        let (lost, suspect, failed) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
        let (healing, tasks) = (BTreeMap::new(), JoinSet::new());
        Self {
            cluster,
            disks,
            placement,

            lost,
            suspect,
            failed,
            healing,
            retiring: BTreeMap::new(),
            reported: retire::ReportedReplicas::default(),
            tasks,
            registered,
            reported_labels: ReportedLabels::default(),
        }
    }

    /// Reconciles `volumes`, whose local replicas `status` lists. Returns whether the metadata group
    /// answered, or was not needed.
    async fn reconcile_replicas(
        &mut self,
        catalogue: &Catalogue,
        volumes: &[VolumeId],
        status: &ShardStatus,
    ) -> Result<bool, NodeError> {
        self.record_disk_failures(status);
        while self.tasks.try_join_next().is_some() {}
        self.healing.retain(|_, task| !task.is_finished());
        // Without the group there is nobody to ask or to tell; the next round tries again.
        let mut open = self.reconcile_promise_floors(status).await?;
        open = open && self.update_label(catalogue, status).await;
        let me = self.cluster.me.id;
        self.retire(catalogue, status);
        // What the catalogue says of a volume in doubt may be of the past.
        let volumes = volumes.iter().filter_map(|volume| catalogue.volume(*volume));
        for volume in volumes.filter(|volume| catalogue.unconfirmed_volume(volume.id).is_none()) {
            for copy in volume.set.all().filter(|copy| copy.node == me) {
                open = open && self.reconcile_replica(volume, copy, status).await;
            }
        }
        Ok(open)
    }

    /// Says which disks have failed since the last round.
    fn record_disk_failures(&mut self, status: &ShardStatus) {
        for disk in &status.disks {
            if let Some(failure) = &disk.failure
                && self.failed.insert(disk.disk)
            {
                self.cluster.events.record(format!("disk {}: has failed: {failure}", disk.label));
            }
        }
    }

    /// Tells replicas how high the promises can have been that they may have lost, whatever else
    /// becomes of them: the leases that this node grants wait for all of them.
    /// Whether the metadata group answered, or was not needed.
    async fn reconcile_promise_floors(&mut self, status: &ShardStatus) -> Result<bool, NodeError> {
        let mut unsure = Vec::new();
        for disk in status.disks.iter().filter(|disk| disk.failure.is_none()) {
            let held = disk.replicas.iter().filter(|held| !held.floored);
            unsure.extend(held.map(|held| (disk.disk, held.volume, held.replica)));
        }
        unsure.retain(|(_, _, replica)| !self.healing.contains_key(replica));
        // As of now: an epoch that was granted since would not be covered.
        if unsure.is_empty() && status.unfloored.is_empty() {
            return Ok(true);
        }
        if self.cluster.meta.read_barrier(PROPOSE_MAX).await.is_err() {
            return Ok(false);
        }
        let shard = &self.cluster.shard;
        for volume in status.unfloored.iter().copied() {
            let told = match self.cluster.volume(volume) {
                Some(now) => shard.floor_leases(volume, now.epoch).await,
                // It was deleted, and nobody reads from it.
                None => shard.forget_leases(volume).await,
            };
            told.map_err(|_| NodeError::shard_gone())?;
        }
        for (disk, id, replica) in unsure {
            match self.cluster.volume(id) {
                Some(now) => self.set_floor(disk, &now, replica),
                None => self.discard_orphan(disk, id, replica),
            }
        }
        Ok(true)
    }

    fn set_floor(&mut self, disk: DiskId, now: &Volume, replica: ReplicaId) {
        let (shard, id, epoch) = (self.cluster.shard.clone(), now.id, now.epoch);
        self.heal(replica, async move {
            if let Err(error) = shard.set_floor(disk, id, replica, epoch).await {
                tracing::warn!(volume = %id, %replica, %error, "cannot send the current epoch to the replica");
            }
        });
    }

    /// What damage has brought back of a volume that is deleted: its deletion was in what
    /// was lost. Only on a disk that the cluster knows as this node's, and not when the catalogue itself
    /// was brought back: it may be older than the volume.
    fn discard_orphan(&mut self, disk: DiskId, id: VolumeId, replica: ReplicaId) {
        let (me, incarnation) = (self.cluster.me.id, self.cluster.meta.status().incarnation);
        let here = self.cluster.catalogue().disk(disk).is_some_and(|known| known.node == me);
        if !here || incarnation != Incarnation::default() {
            return;
        }
        self.discard(disk, id, replica);
    }

    fn discard(&mut self, disk: DiskId, id: VolumeId, replica: ReplicaId) {
        let shard = self.cluster.shard.clone();
        self.heal(replica, async move {
            match shard.discard_replica(disk, id, replica).await {
                Ok(()) => tracing::info!(volume = %id, %replica, %disk, "damaged replica deleted: it is no longer needed"),
                Err(error) => {
                    tracing::warn!(volume = %id, %replica, %disk, %error, "cannot delete a damaged replica yet");
                }
            }
        });
    }

    /// One task at a time for a replica. The loop sees what came of it.
    fn heal(&mut self, replica: ReplicaId, task: impl Future<Output = ()> + Send + 'static) {
        if !self.healing.contains_key(&replica) {
            self.healing.insert(replica, self.tasks.spawn(task));
        }
    }

    /// Whether the metadata group answered, or was not needed.
    async fn reconcile_replica(
        &mut self,
        volume: &Volume,
        copy: &holdfast_meta::ReplicaMember,
        status: &ShardStatus,
    ) -> bool {
        let Some(disk) = status.disks.iter().find(|disk| disk.disk == copy.disk) else {
            self.report_lost(volume, copy);
            return true;
        };
        let held = disk.replicas.iter().find(|replica| replica.volume == volume.id);
        let here = held.is_some_and(|held| held.replica == copy.replica);
        let (volume_id, replica) = (volume.id, copy.replica);
        match volume.phase {
            LifecyclePhase::Active if copy.ready && here => match held {
                Some(held) if history::needs_new_history(volume, held) => {
                    self.begin_history(volume, copy, held).await
                }
                Some(held) if held.map_lost => self.replace_damaged_replica(volume, copy).await,
                Some(held) if held.suspect => self.rejoin(volume, copy, held).await,
                Some(_) | None => {
                    self.suspect.remove(&copy.replica);
                    true
                }
            },
            LifecyclePhase::Active if copy.ready => {
                self.report_lost(volume, copy);
                true
            }
            LifecyclePhase::Active if disk.failure.is_some() => true,
            // A retired replica of the volume still occupies this disk.
            LifecyclePhase::Active if held.is_some() && !here => true,
            LifecyclePhase::Active => {
                if !here {
                    match self.is_pending_creation(volume, copy).await {
                        Some(true) => {}
                        Some(false) => return true,
                        None => return false,
                    }
                    if let Err(error) = self.create(volume, copy).await {
                        tracing::warn!(volume = %volume.id, name = %volume.name, %error, "cannot create a replica");
                        return true;
                    }
                }
                // The replica is durable before the catalogue hears of it (I8).
                self.propose(Command::ReplicaReady { volume: volume_id, replica }).await
            }
            LifecyclePhase::Deleting if here && held.is_some_and(|held| held.suspect) => {
                self.discard(copy.disk, volume_id, replica);
                true
            }
            LifecyclePhase::Deleting => {
                if here && let Err(error) = self.delete(volume, copy).await {
                    tracing::warn!(volume = %volume.id, name = %volume.name, %error, "cannot delete a replica yet");
                    return true;
                }
                self.propose(Command::ReplicaGone { volume: volume_id, replica }).await
            }
        }
    }

    /// Whether the replica is still to be created, as of now: what this node has of the
    /// catalogue may be old, above all after a start, and to create one again that was ready
    /// would have a blank log vote in its place. `None` while the group does not say.
    async fn is_pending_creation(
        &self,
        volume: &Volume,
        copy: &holdfast_meta::ReplicaMember,
    ) -> Option<bool> {
        self.cluster.meta.read_barrier(PROPOSE_MAX).await.ok()?;
        let now = self.cluster.volume(volume.id).filter(|now| now.phase == LifecyclePhase::Active);
        Some(now.is_some_and(|now| now.set.all().any(|held| held == copy)))
    }

    /// Leads a replica whose log was damaged back: see `holdfast_replica`'s `rejoin`, which
    /// says what makes each step safe. Whether the metadata group answered, or was not needed.
    async fn rejoin(
        &mut self,
        volume: &Volume,
        copy: &holdfast_meta::ReplicaMember,
        held: &VolumeReport,
    ) -> bool {
        let (id, replica) = (volume.id, copy.replica);
        if self.suspect.insert(replica) {
            tracing::error!(
                volume = %id, name = %volume.name, %replica, disk = %copy.disk, applied = %held.applied_lsn,
                "the replica's log is damaged; it rejoins once the volume's other replicas have \
                 removed it from the replica set"
            );
            if volume.set.all().count() == 1 {
                tracing::error!(
                    volume = %id, name = %volume.name,
                    "the damaged replica is the volume's only replica, so the volume stays \
                     offline; restore it from a backup, or recover the remaining data (holdfast \
                     volume recover)"
                );
            }
        }
        let busy = self.healing.contains_key(&replica);
        if !held.floored || busy || sealing(volume, replica, held.heard).is_none() {
            return true;
        }
        // As of now, and after the engine has asked: a change of an older generation would be
        // taken for the repetition of somebody else's, and move nothing.
        if self.cluster.meta.read_barrier(PROPOSE_MAX).await.is_err() {
            return false;
        }
        let now = self.cluster.volume(id);
        let Some(command) = now.and_then(|now| sealing(&now, replica, held.heard)) else {
            return true;
        };
        let sealed = match self.cluster.propose(command).await {
            Ok(CommandOutcome::Volume(sealed)) => sealed,
            Ok(other) => {
                tracing::error!(?other, "unexpected response to a replica set change");
                return true;
            }
            Err(ProposeError::Rejected(reason)) => {
                tracing::debug!(volume = %id, %reason, "replica set change rejected; postponing the reset of the damaged replica");
                return true;
            }
            Err(error) => {
                tracing::debug!(%error, "cannot reset a damaged replica yet");
                return false;
            }
        };
        if sealed.epoch > held.heard
            || !sealed.set.learners.iter().any(|learner| learner.replica == replica)
        {
            return true;
        }
        let (shard, disk) = (self.cluster.shard.clone(), copy.disk);
        self.heal(replica, async move {
            match shard.reset_replica(disk, id, replica, sealed.epoch).await {
                Ok(()) => tracing::info!(
                    volume = %id, name = %sealed.name, %replica,
                    "the replica discarded its damaged log and is catching up"
                ),
                Err(error) => {
                    tracing::warn!(volume = %id, name = %sealed.name, %replica, %error, "cannot reset the replica yet");
                }
            }
        });
        true
    }

    async fn create(
        &self,
        volume: &Volume,
        copy: &holdfast_meta::ReplicaMember,
    ) -> Result<(), ReplicaError> {
        let new = NewVolume {
            volume: volume.id,
            replica: copy.replica,
            history: volume.history,
            // The log says it, from its first epoch on. That of the catalogue may be one that
            // the log has not come to, or another than those that were created before.
            blocks: 0,
            encrypted: self.cluster.catalogue().wrapped_key(volume.id).is_some(),
        };
        let created = self.cluster.shard.create_replica(copy.disk, new).await;
        created?;
        tracing::info!(volume = %volume.id, name = %volume.name, replica = %copy.replica, disk = %copy.disk, "replica created");
        Ok(())
    }

    async fn delete(
        &self,
        volume: &Volume,
        copy: &holdfast_meta::ReplicaMember,
    ) -> Result<(), ReplicaError> {
        let deleted = self.cluster.shard.delete_replica(copy.disk, volume.id).await;
        deleted?;
        tracing::info!(volume = %volume.id, name = %volume.name, replica = %copy.replica, disk = %copy.disk, "replica deleted");
        Ok(())
    }

    /// Whether the metadata group answered.
    async fn propose(&self, command: Command) -> bool {
        match self.cluster.propose(command).await {
            Ok(_) => true,
            Err(ProposeError::Rejected(reason)) => {
                tracing::debug!(%reason, "the metadata group rejected a redundant replica report");
                true
            }
            Err(error) => {
                tracing::debug!(%error, "cannot report a replica to the metadata group yet");
                false
            }
        }
    }

    /// A replica that was there and is not is never made again under its id: it would
    /// answer for data that it does not have.
    fn report_lost(&mut self, volume: &Volume, copy: &holdfast_meta::ReplicaMember) {
        if copy.ready && volume.phase == LifecyclePhase::Active && self.lost.insert(copy.replica) {
            tracing::error!(
                volume = %volume.id, name = %volume.name, replica = %copy.replica, disk = %copy.disk,
                "the replica is missing from its disk; restore the disk that it was written to"
            );
        }
    }
}

/// The same set under a new generation: whatever its engine proposed before it asked this
/// replica for its promise is void then. `volume` is as of after that. `None` unless the
/// replica is out of the set, and the engine in force has asked.
fn sealing(volume: &Volume, replica: ReplicaId, heard: Epoch) -> Option<Command> {
    let is_out = volume.set.learners.iter().any(|learner| learner.replica == replica);
    let asked = volume.phase == LifecyclePhase::Active && heard >= volume.epoch;
    (is_out && asked).then(|| Command::ChangeSet {
        volume: volume.id,
        epoch: volume.epoch,
        generation: volume.set.generation,
        members: volume.set.members.iter().map(|member| member.replica).collect(),
    })
}

#[cfg(test)]
pub(super) mod tests;
