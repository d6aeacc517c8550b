//! Offers the [gate] the replicas on this node that their volumes no longer list (ADR 0101).

use super::{
    Reconciler,
    gate::{self, Candidate, Refusal},
};
use futures_util::FutureExt as _;
use holdfast_cluster::Cluster;
use holdfast_engine::runtime::{DiskStatus, ShardStatus};
use holdfast_meta::{Catalogue, Command, Incarnation, ReplicaLabel, RetainReason};
use holdfast_replica::VolumeReport;
use holdfast_types::{NodeId, ReplicaId};
use parking_lot::Mutex;
use std::{collections::BTreeSet, sync::Arc};

/// The retained replicas that an event has reported.
pub(super) type ReportedReplicas = Arc<Mutex<BTreeSet<ReplicaId>>>;

impl Reconciler {
    /// Starts one task for each disk that has retired replicas. The task waits for other nodes and for
    /// the disk, which must not delay the reconciler.
    pub(super) fn retire(&mut self, catalogue: &Catalogue, status: &ShardStatus) {
        self.retiring.retain(|_, task| !task.is_finished());
        for disk in status.disks.iter().filter(|disk| disk.failure.is_none()) {
            let mut retired = candidates(catalogue, disk, &self.cluster);
            // A replica that a task is still creating must not be reported as gone.
            let is_held = |id: ReplicaId| disk.replicas.iter().any(|held| held.replica == id);
            retired.retain(|it| !self.healing.contains_key(&it.replica) || is_held(it.replica));
            if !retired.is_empty() && !self.retiring.contains_key(&disk.disk) {
                let task = retire_all(self.cluster.clone(), retired, self.reported.clone());
                self.retiring.insert(disk.disk, self.tasks.spawn(task.boxed()));
            }
        }
    }
}

/// Lists the disk's retired replicas. This includes dropped replicas that are already deleted,
/// because the catalogue still needs the confirmation.
fn candidates(catalogue: &Catalogue, status: &DiskStatus, cluster: &Cluster) -> Vec<Candidate> {
    let (disk, me) = (status.disk, cluster.me.id);
    let is_mine = catalogue.part(disk).is_some_and(|it| it.drive.node == me);
    let is_left_behind = |held: &VolumeReport| {
        ReplicaLabel::from_bytes(&held.replica_label).is_some_and(|label| {
            // An unknown volume may be the only sign that the catalogue is outdated, so it stays as an
            // orphan. After a gap, another history may be newer than the catalogue too.
            catalogue.is_left_behind(disk, &label)
                && catalogue.stripe(held.stripe).is_some_and(|it| {
                    it.history == held.history || cluster.last_gap() == Incarnation::FIRST
                })
        })
    };
    let unlisted = status.replicas.iter().filter(|held| {
        let reappeared =
            catalogue.reappeared_replica(disk, (held.stripe, held.replica), held.suspect);
        is_mine
            && (reappeared.is_some()
                || is_left_behind(held)
                || catalogue.has_returned(held.replica))
    });
    let dropped = catalogue.dropped().filter(|it| (it.copy.disk, it.copy.node) == (disk, me));
    let dropped = dropped.map(|it| (it.stripe, it.copy.replica));
    let all = dropped.chain(unlisted.map(|held| (held.stripe, held.replica)));
    // The gate would refuse an orphan in every pass.
    let orphans = status.replicas.iter().filter(|held| cluster.is_orphan(catalogue, held));
    let orphans: BTreeSet<_> = orphans.map(|held| held.replica).collect();
    let all = all.filter(|(_, replica)| !orphans.contains(replica));
    all.map(|(stripe, replica)| Candidate { disk, stripe, replica }).collect()
}

async fn retire_all(cluster: Cluster, retired: Vec<Candidate>, reported: ReportedReplicas) {
    // Checking reachability first makes a failed node cost one timeout, not one for each replica.
    let reachable: BTreeSet<NodeId> = cluster.summaries().await.into_keys().collect();
    for retired @ Candidate { stripe, replica, .. } in retired {
        let outcome = retire(&cluster, retired, &reachable).await;
        let mut reported = reported.lock();
        match outcome {
            Ok(()) => drop(reported.remove(&replica)),
            Err(Refusal::Retained(reason)) if reported.insert(replica) => {
                let id = stripe.volume();
                let name = cluster.volume(id).map_or(id.to_string(), |it| it.name.to_string());
                tracing::info!(volume = %stripe, name, %replica, %reason, "superseded replica kept");
                cluster.events.record_for(stripe, format!(
                    "volume {name}: the superseded replica on {} is kept for now, because {reason}",
                    cluster.me.name
                ));
            }
            Err(error) => {
                tracing::debug!(volume = %stripe, %replica, %error, "cannot delete a replica yet")
            }
        }
    }
}

/// Deletes one replica, and confirms that to the catalogue. The next pass retries after an error.
async fn retire(
    cluster: &Cluster,
    retired: Candidate,
    reachable: &BTreeSet<NodeId>,
) -> Result<(), Refusal> {
    let Candidate { disk, stripe, replica } = retired;
    match gate::delete(cluster, retired, |node| reachable.contains(&node)).await {
        Ok(()) => tracing::info!(volume = %stripe, %replica, %disk, "superseded replica deleted"),
        // Only the replica's entry among the dropped replicas is left to remove.
        Err(Refusal::Absent | Refusal::Retained(RetainReason::Listed)) => {}
        Err(refusal) => return Err(refusal),
    }
    if cluster.catalogue().dropped().any(|dropped| dropped.copy.replica == replica) {
        cluster.propose(Command::ReplicaGone { stripe, replica }).await?;
    }
    Ok(())
}
