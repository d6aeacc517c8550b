//! Brings this node's replicas to the state in the catalogue. `passes` chooses the volumes to examine.

mod gate;
mod labels;
mod passes;
mod replicas;
mod retire;
mod snapshots;
#[cfg(test)]
mod tests;

use futures_util::FutureExt as _;
use gate::Candidate;
use holdfast_cluster::{Cluster, PROPOSE_MAX};
use holdfast_engine::runtime::ShardStatus;
use holdfast_local::{NodeError, PlacementConfig, disks::DiskInventory};
use holdfast_meta::{Catalogue, Command, ProposeError, RetainReason};
use holdfast_reconcile::ReplicaFault;
use holdfast_types::{DiskId, ReplicaId, StripeId};
use labels::ReportedLabels;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Instant,
};
use tokio::{
    sync::watch,
    task::{AbortHandle, JoinSet},
};

/// The state that the reconciler keeps between passes.
pub struct Reconciler {
    cluster: Cluster,
    disks: DiskInventory,
    placement: PlacementConfig,
    /// The last fault that was logged for each replica.
    faults: BTreeMap<ReplicaId, ReplicaFault>,
    /// The disks whose failure has already been recorded as an event.
    failed: BTreeSet<DiskId>,
    /// Background tasks that wait for a damaged disk's checkpoint, which would stall the loop.
    healing: BTreeMap<ReplicaId, AbortHandle>,
    /// The task that deletes retired replicas, for each disk that has one.
    retiring: BTreeMap<DiskId, AbortHandle>,
    reported: retire::ReportedReplicas,
    tasks: JoinSet<()>,
    registered: watch::Sender<bool>,
    /// The labels that were already reported for unconfirmed stripes.
    reported_labels: ReportedLabels,
    /// The replicas that were searched for snapshots that the catalogue has forgotten.
    searched: BTreeSet<ReplicaId>,
    /// Since when the deletion of each replica has waited for a local engine to stop.
    in_use: BTreeMap<ReplicaId, Instant>,
    /// For each disk, the last task that the loop has stopped waiting for.
    overdue: BTreeMap<DiskId, AbortHandle>,
}

impl Reconciler {
    /// `registered` turns true when the catalogue knows this node and its disks.
    pub fn new(
        cluster: Cluster,
        disks: DiskInventory,
        placement: PlacementConfig,
        registered: watch::Sender<bool>,
    ) -> Self {
        Self {
            cluster,
            disks,
            placement,
            faults: BTreeMap::new(),
            failed: BTreeSet::new(),
            healing: BTreeMap::new(),
            retiring: BTreeMap::new(),
            reported: retire::ReportedReplicas::default(),
            tasks: JoinSet::new(),
            registered,
            reported_labels: ReportedLabels::default(),
            searched: BTreeSet::new(),
            in_use: BTreeMap::new(),
            overdue: BTreeMap::new(),
        }
    }

    /// Reconciles `stripes`, whose local replicas `status` lists. Returns whether the metadata group
    /// answered, or was not needed.
    async fn reconcile_replicas(
        &mut self,
        catalogue: &Catalogue,
        stripes: &[StripeId],
        status: &ShardStatus,
    ) -> Result<bool, NodeError> {
        self.record_disk_failures(status);
        self.cluster.note_orphans(stripes, status);
        // If the metadata group is unavailable, later steps skip it, and the next pass retries.
        let is_checked = self.cluster.check_catalogue(status, false).await.is_ok();
        if catalogue.last_gap(self.cluster.meta.status().incarnation) != self.cluster.last_gap() {
            return Ok(false);
        }
        let is_meta_available = is_checked
            && self.reconcile_promise_floors(status).await?
            && self.update_labels(catalogue, status).await;
        self.retire(catalogue, status);
        if !is_meta_available {
            return Ok(false);
        }
        // Unconfirmed volumes are skipped, because their catalogue records may be outdated.
        let (me, stripes) =
            (self.cluster.me.id, stripes.iter().filter_map(|it| catalogue.stripe(*it)));
        for stripe in stripes.filter(|stripe| stripe.unconfirmed.is_none()) {
            for copy in stripe.set.all().filter(|copy| copy.node == me) {
                if !self.reconcile_replica(catalogue, stripe, copy, status).await
                    || !self.search_for_snapshots(catalogue, stripe, copy.disk, copy.replica).await
                {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    /// Drops the notes on replicas that the catalogue no longer places on this node.
    fn forget_unlisted(&mut self, catalogue: &Catalogue) {
        let copies = catalogue.stripes_on(self.cluster.me.id).flat_map(|it| it.get().set.all());
        let listed: BTreeSet<ReplicaId> = copies.map(|copy| copy.replica).collect();
        self.searched.retain(|replica| listed.contains(replica));
        self.faults.retain(|replica, _| listed.contains(replica));
        self.in_use.retain(|replica, _| listed.contains(replica));
    }

    /// Records an event for each disk that has failed since the last pass.
    fn record_disk_failures(&mut self, status: &ShardStatus) {
        for disk in &status.disks {
            if let Some(failure) = &disk.failure
                && self.failed.insert(disk.disk)
            {
                self.cluster.events.record(format!("disk {}: has failed: {failure}", disk.label));
            }
        }
    }

    /// Gives each replica that may have lost a promise an upper bound on the promised epoch. This
    /// covers all such replicas, even obsolete ones, because this node's lease grants wait for all
    /// of them. Returns `false` if the metadata group was needed but unavailable.
    async fn reconcile_promise_floors(&mut self, status: &ShardStatus) -> Result<bool, NodeError> {
        let unfloored = self.unfloored(status);
        if unfloored.is_empty() && status.unfloored.is_empty() {
            return Ok(true);
        }
        // The floors need a read barrier, because a stale catalogue could miss a granted epoch.
        if self.cluster.meta.read_barrier(PROPOSE_MAX).await.is_err() {
            return Ok(false);
        }
        for &stripe in &status.unfloored {
            match self.cluster.catalogue().stripe(stripe) {
                Some(now) => self.cluster.shard.floor_leases(stripe, now.volume.epoch).await?,
                // The volume was deleted, so no engine reads from it.
                None => self.cluster.shard.forget_leases(stripe).await?,
            }
        }
        unfloored.into_iter().for_each(|replica| self.floor_replica(replica));
        Ok(true)
    }

    /// The replicas on working disks that need a floor, and have no task yet.
    fn unfloored(&self, status: &ShardStatus) -> Vec<Candidate> {
        let working = status.disks.iter().filter(|disk| disk.failure.is_none());
        let all = working.flat_map(|it| it.replicas.iter().map(|held| (it.disk, held)));
        let due =
            all.filter(|(_, held)| !held.floored && !self.healing.contains_key(&held.replica));
        due.map(|(disk, held)| Candidate::of(disk, held)).collect()
    }

    fn floor_replica(&mut self, candidate: Candidate) {
        let (Candidate { disk, stripe, replica }, shard) = (candidate, self.cluster.shard.clone());
        let Some(epoch) = self.cluster.catalogue().stripe(stripe).map(|it| it.volume.epoch) else {
            // Damage to the log may have lost the replica's deletion.
            return self.discard(candidate);
        };
        self.heal(replica, async move {
            if let Err(error) = shard.set_floor(disk, stripe, replica, epoch).await {
                tracing::warn!(volume = %stripe, %replica, %error, "cannot send the current epoch to the replica");
            }
        });
    }

    /// Deletes a replica in a task, if the gate allows it.
    fn discard(&mut self, candidate: Candidate) {
        let (Candidate { disk, stripe, replica }, cluster) = (candidate, self.cluster.clone());
        let is_listed = cluster.catalogue().stripe(stripe).is_some();
        self.heal(replica, async move {
            match gate::delete(&cluster, candidate, |_| true).await {
                // The next pass retries after an error.
                Err(gate::Refusal::Retained(RetainReason::NewerLabel)) if is_listed => {
                    let _ = replicas::keep_as_orphan(&cluster, candidate).await;
                }
                Ok(()) => tracing::info!(volume = %stripe, %replica, %disk, "replica deleted: it is no longer needed"),
                Err(gate::Refusal::Retained(reason)) => tracing::debug!(volume = %stripe, %replica, %reason, "replica kept"),
                Err(error) => tracing::warn!(volume = %stripe, %replica, %disk, %error, "cannot delete a replica yet"),
            }
        });
    }

    /// Spawns `task` unless the replica already has one. A later pass observes the result.
    fn heal(&mut self, replica: ReplicaId, task: impl Future<Output = ()> + Send + 'static) {
        if !self.healing.contains_key(&replica) {
            self.healing.insert(replica, self.tasks.spawn(task.boxed()));
        }
    }

    /// Proposes a command, and returns whether the metadata group answered.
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
}
