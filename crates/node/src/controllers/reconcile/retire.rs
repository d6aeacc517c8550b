//! Deletes the replicas on this node that their volumes no longer list, when
//! [`Catalogue::may_delete`] allows it (ADR 0042).

use super::Reconciler;
use crate::{
    cluster::context::{NodeContext, PROPOSE_MAX},
    peer::SurvivingState,
};
use holdfast_engine::runtime::{DiskStatus, ShardStatus};
use holdfast_meta::{Catalogue, Command, DroppedReplica, ReplicaState, RetainReason};
use holdfast_types::{NodeId, ReplicaId, VolumeId};
use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, PoisonError},
};
use tokio::task::JoinSet;

/// The retained replicas that an event has reported.
pub(super) type ReportedReplicas = Arc<Mutex<BTreeSet<ReplicaId>>>;

impl Reconciler {
    /// Starts one task for each disk that has retired replicas. The task waits for other nodes and for
    /// the disk, which must not delay the reconciler.
    pub(super) fn retire(&mut self, catalogue: &Catalogue, status: &ShardStatus) {
        self.retiring.retain(|_, task| !task.is_finished());
        for disk in status.disks.iter().filter(|disk| disk.failure.is_none()) {
            let retired = candidates(catalogue, disk, self.member.me.id);
            if !retired.is_empty() && !self.retiring.contains_key(&disk.disk) {
                let task = retire_all(self.member.clone(), retired, self.reported.clone());
                self.retiring.insert(disk.disk, self.tasks.spawn(task));
            }
        }
    }
}

/// Includes dropped replicas that are no longer on the disk: the catalogue waits to hear that.
fn candidates(catalogue: &Catalogue, disk: &DiskStatus, me: NodeId) -> Vec<DroppedReplica> {
    let dropped = catalogue.dropped().filter(|dropped| dropped.copy.disk == disk.disk).copied();
    let revenants = disk.replicas.iter().filter_map(|held| {
        catalogue.reappeared_replica(disk.disk, (held.volume, held.replica), held.suspect)
    });
    dropped.chain(revenants).filter(|retired| retired.copy.node == me).collect()
}

async fn retire_all(member: NodeContext, retired: Vec<DroppedReplica>, reported: ReportedReplicas) {
    // A node that is down then costs one timeout, not one for each replica.
    let reachable: BTreeSet<NodeId> = member.reports().await.into_keys().collect();
    for retired in retired {
        let DroppedReplica { volume, copy } = retired;
        let others = query_members(&member, volume, &reachable).await;
        let outcome = retire(&member, retired, &others).await;
        let mut reported = reported.lock().unwrap_or_else(PoisonError::into_inner);
        match outcome {
            Ok(None) => drop(reported.remove(&copy.replica)),
            Ok(Some(reason)) if reported.insert(copy.replica) => {
                let name = member.volume(volume).map(|it| it.name.to_string()).unwrap_or_default();
                tracing::info!(%volume, name, replica = %copy.replica, %reason, "superseded replica kept");
                member.events.record(format!(
                    "volume {name}: the superseded replica on {} is kept for now, because {reason}",
                    member.me.name
                ));
            }
            Ok(Some(_)) => {}
            Err(error) => {
                tracing::debug!(%volume, replica = %copy.replica, error, "cannot delete a replica yet");
            }
        }
    }
}

async fn query_members(
    member: &NodeContext,
    volume: VolumeId,
    reachable: &BTreeSet<NodeId>,
) -> Vec<ReplicaState> {
    let members = member.volume(volume).map(|it| it.set.members).unwrap_or_default();
    let ask = |copy: holdfast_meta::ReplicaMember| {
        let member = member.clone();
        async move {
            let remains = member.surviving_state(copy.node, volume, copy.replica).await;
            Some(state(copy.replica, &remains.ok()?))
        }
    };
    let asked: JoinSet<_> =
        members.into_iter().filter(|copy| reachable.contains(&copy.node)).map(ask).collect();
    asked.join_all().await.into_iter().flatten().collect()
}

fn state(replica: ReplicaId, remains: &SurvivingState) -> ReplicaState {
    let SurvivingState { history, last, commit, damaged, mixed, .. } = *remains;
    ReplicaState { replica, history, last: last.lsn, commit, intact: !damaged && !mixed }
}

/// Deletes one replica, or returns the reason to keep it. The next round retries after an error.
async fn retire(
    member: &NodeContext,
    DroppedReplica { volume, copy }: DroppedReplica,
    others: &[ReplicaState],
) -> Result<Option<RetainReason>, String> {
    // The local catalogue may be stale, and the volume may have been recovered from this very replica.
    member.meta.read_barrier(PROPOSE_MAX).await.map_err(|error| error.to_string())?;
    let status = member.shard.status().await.map_err(|error| error.to_string())?;
    let disk = status.disks.iter().find(|disk| disk.disk == copy.disk && disk.failure.is_none());
    let disk = disk.ok_or("its disk has failed or was removed")?;
    let (catalogue, replica) = (member.catalogue(), copy.replica);
    if let Some(held) = disk.replicas.iter().find(|held| held.replica == replica) {
        if catalogue.retired(copy.disk, (volume, replica), held.suspect).is_none() {
            return Ok(None);
        }
        let own = state(replica, &crate::cluster::reports::surviving_state_of(held));
        match catalogue.may_delete(volume, &own, others) {
            Ok(()) => {
                let deleted = match held.suspect {
                    true => member.shard.discard_replica(copy.disk, volume, replica).await,
                    false => member.shard.delete_replica(copy.disk, volume).await,
                };
                // An engine on this node may not have released the replica yet.
                deleted.map_err(|error| error.to_string())?;
                tracing::info!(%volume, %replica, disk = %copy.disk, "superseded replica deleted");
            }
            // Only its entry among the dropped replicas is obsolete.
            Err(RetainReason::Listed) => {}
            Err(reason) => return Ok(Some(reason)),
        }
    }
    if catalogue.dropped().any(|dropped| dropped.copy.replica == replica) {
        let gone = member.propose(Command::ReplicaGone { volume, replica }).await;
        gone.map_err(|error| error.to_string())?;
    }
    Ok(None)
}
