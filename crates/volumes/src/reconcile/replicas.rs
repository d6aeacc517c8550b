//! Carries out the action that [`replica_action`] chooses for a local replica.

use super::{
    Reconciler,
    gate::{self, Candidate, Refusal},
};
use holdfast_cluster::{Cluster, PROPOSE_MAX};
use holdfast_engine::runtime::{ReplicaError, ShardStatus};
use holdfast_local::disks::ephemeral::is_ephemeral;
use holdfast_meta::{
    Catalogue, Command, CommandOutcome, Destruction, ProposeError, ReplicaMember, RetainReason,
    StripeRef,
};
use holdfast_reconcile::{
    LocalDisk, ReplicaAction, ReplicaFault, may_reset, replica_action, replica_fault,
};
use holdfast_replica::VolumeReport;
use holdfast_types::mutant::{Mutant, active_in_process};
use std::time::{Duration, Instant};
use tokio::{sync::oneshot, time::timeout};

/// The engine of a deleted volume stops within this time, unless something is wrong.
const ENGINE_STOP_MAX: Duration = Duration::from_secs(10);
/// How long the loop waits for a disk to create or delete a replica.
const DISK_STEP_MAX: Duration = Duration::from_secs(2);

impl Reconciler {
    /// Returns whether the metadata group answered, or was not needed.
    pub(super) async fn reconcile_replica(
        &mut self,
        catalogue: &Catalogue,
        stripe: StripeRef<'_>,
        member: &ReplicaMember,
        status: &ShardStatus,
    ) -> bool {
        let disk = status.disks.iter().find(|disk| disk.disk == member.disk);
        let disk = disk.map_or(LocalDisk::Absent, |disk| LocalDisk::Open {
            failed: disk.failure.is_some(),
            held: disk.replicas.iter().find(|held| held.stripe == stripe.id),
        });
        self.report_fault(stripe, member, replica_fault(stripe, member, disk));
        if self.healing.contains_key(&member.replica) {
            return true;
        }
        let mut action = replica_action(catalogue, stripe, member, disk);
        if action.as_ref().is_some_and(ReplicaAction::needs_read_barrier) {
            if self.cluster.meta.read_barrier(PROPOSE_MAX).await.is_err() {
                return false;
            }
            let latest = self.cluster.catalogue();
            let listed = latest.stripe(stripe.id).filter(|it| it.set.all().any(|it| it == member));
            action = listed.and_then(|stripe| replica_action(&latest, stripe, member, disk));
        }
        let Some(action) = action else { return true };
        self.carry_out(action, stripe, member, disk.report(member.replica)).await
    }

    async fn carry_out(
        &mut self,
        action: ReplicaAction,
        stripe: StripeRef<'_>,
        member: &ReplicaMember,
        held: Option<&VolumeReport>,
    ) -> bool {
        let (id, name, replica, disk) =
            (stripe.id, stripe.volume.name.clone(), member.replica, member.disk);
        let shard = self.cluster.shard.clone();
        let candidate = Candidate { disk, stripe: id, replica };
        match action {
            ReplicaAction::Create(new) => {
                let create = async move {
                    let result = shard.create_replica(disk, new).await;
                    match &result {
                        Ok(()) => tracing::info!(volume = %id, %name, %replica, %disk, "replica created"),
                        Err(error) => tracing::warn!(volume = %id, %name, %error, "cannot create a replica"),
                    }
                    result.is_ok()
                };
                if self.run_on_disk(candidate, create).await == Some(true) {
                    return self.propose(Command::ReplicaReady { stripe: id, replica }).await;
                }
            }
            ReplicaAction::CreateClone { new, origin, read_only } => {
                self.create_clone(disk, new, origin, read_only);
            }
            ReplicaAction::Delete => {
                let (cluster, own_name) = (self.cluster.clone(), name.clone());
                let delete = async move {
                    gate::delete(&cluster, candidate, |_| true).await?;
                    tracing::info!(volume = %id, name = %own_name, %replica, %disk, "replica deleted");
                    Ok(())
                };
                let Some(result) = self.run_on_disk(candidate, delete).await else { return true };
                match result {
                    Ok(()) => return self.propose(Command::ReplicaGone { stripe: id, replica }).await,
                    Err(Refusal::Retained(RetainReason::NewerLabel)) => {
                        return keep_as_orphan(&self.cluster, candidate).await.is_ok();
                    }
                    Err(Refusal::Propose(_)) => return false,
                    Err(Refusal::Replica(ReplicaError::Attached(_))) => {
                        let since = self.in_use.entry(replica).or_insert_with(Instant::now);
                        if since.elapsed() > ENGINE_STOP_MAX || active_in_process(Mutant::DeletionWarns) {
                            tracing::warn!(volume = %id, %name, "cannot delete a replica yet, because its engine has not stopped");
                        }
                    }
                    // Another task has deleted it, which the next pass reports.
                    Err(Refusal::Absent) => {}
                    Err(error) => tracing::warn!(volume = %id, %name, %error, "cannot delete a replica yet"),
                }
            }
            ReplicaAction::Discard => self.discard(candidate),
            ReplicaAction::Propose(command) => return self.propose(command).await,
            ReplicaAction::BeginHistory { epoch, history } => self.heal(replica, async move {
                match shard.begin_history(disk, (id, replica), epoch, history).await {
                    Ok(()) => tracing::warn!(volume = %id, %name, %replica, %history, "the volume continues from this replica with a new history"),
                    Err(error) => tracing::warn!(volume = %id, %name, %replica, %error, "the replica cannot begin a new history yet"),
                }
            }),
            ReplicaAction::Seal(seal) => {
                let (cluster, held) = (self.cluster.clone(), held.cloned());
                self.heal(replica, async move {
                    match reset(&cluster, candidate, seal, held).await {
                        Ok(true) => tracing::info!(volume = %id, %name, %replica, "the replica discarded its damaged log and is catching up"),
                        Ok(false) => {}
                        Err(Refusal::Replica(error)) => tracing::warn!(volume = %id, %name, %replica, %error, "cannot reset the replica yet"),
                        Err(error) => tracing::debug!(volume = %id, %error, "cannot reset a damaged replica yet"),
                    }
                });
            }
        }
        true
    }

    /// Runs `step` in a task, so that a hung disk cannot stop the loop. Returns `None` if this step
    /// or an earlier one on the same disk is overdue. A later pass then observes the result.
    async fn run_on_disk<T: Send + 'static>(
        &mut self,
        Candidate { disk, replica, .. }: Candidate,
        step: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let (done, result) = oneshot::channel();
        self.heal(replica, async move {
            let _ = done.send(step.await);
        });
        self.overdue.retain(|_, task| !task.is_finished());
        if self.overdue.contains_key(&disk) {
            return None;
        }
        let Ok(result) = timeout(DISK_STEP_MAX, result).await else {
            self.overdue.extend(self.healing.get(&replica).map(|task| (disk, task.clone())));
            return None;
        };
        result.ok()
    }

    /// Logs a replica's fault once.
    fn report_fault(
        &mut self,
        stripe: StripeRef<'_>,
        member: &ReplicaMember,
        fault: Option<ReplicaFault>,
    ) {
        let (id, name, replica, disk) =
            (stripe.id, &stripe.volume.name, member.replica, member.disk);
        let Some(fault) = fault else {
            self.faults.remove(&replica);
            return;
        };
        if self.faults.insert(replica, fault) == Some(fault) {
            return;
        }
        let is_alone = stripe.set.all().count() == 1;
        match fault {
            ReplicaFault::Missing if is_ephemeral(&self.cluster.catalogue(), disk.drive()) => {
                tracing::warn!(volume = %id, %name, %replica, %disk, "the replica is missing from its ephemeral disk");
            }
            ReplicaFault::Missing => tracing::error!(
                volume = %id, %name, %replica, %disk,
                "the replica is missing from its disk; restore the disk that it was written to"
            ),
            ReplicaFault::DamagedMap => {
                let next = match is_alone {
                    true => "it is the only replica, so restore the volume from a backup",
                    false => "a replacement is built from the other replicas",
                };
                tracing::error!(volume = %id, %name, %replica, %disk, "a page of the replica's map is damaged; {next}");
                let damage = "a page of the map of this node's replica is damaged";
                self.cluster.events.record_for(id, format!("volume {name}: {damage}; {next}"));
            }
            ReplicaFault::DamagedLog => {
                tracing::error!(
                    volume = %id, %name, %replica, %disk,
                    "the replica's log is damaged; it rejoins once the volume's other replicas have \
                     removed it from the replica set"
                );
                if is_alone {
                    tracing::error!(
                        volume = %id, %name,
                        "the damaged replica is the volume's only replica, so the volume stays \
                         offline; restore it from a backup, or recover the remaining data (holdfast \
                         volume recover)"
                    );
                }
            }
        }
    }
}

/// Unlists a replica that is newer than the deletion of its volume, so that `volume adopt` offers it.
pub(super) async fn keep_as_orphan(
    cluster: &Cluster,
    Candidate { stripe, replica, .. }: Candidate,
) -> Result<(), ProposeError> {
    // The gap comes first. Below feature level 9, only the gap tells this replica from a deleted one.
    cluster.check_catalogue(&ShardStatus::default(), true).await?;
    cluster.propose(Command::ReplicaGone { stripe, replica }).await.map(drop)
}

/// Seals and resets a damaged replica. Returns `false` if its engine or its role has changed since `held`.
async fn reset(
    cluster: &Cluster,
    candidate: Candidate,
    seal: Command,
    held: Option<VolumeReport>,
) -> Result<bool, Refusal> {
    // The permit comes first, because each seal voids the engine's pending set change.
    let permit = gate::permit(cluster, Destruction::Reset, candidate, |_| true).await?;
    match (cluster.propose(seal).await?, held) {
        (CommandOutcome::Volume(sealed), Some(held))
            if may_reset(sealed.epoch, &sealed.set, &held) =>
        {
            permit.reset(sealed.epoch).await.map(|()| true)
        }
        _ => Ok(false),
    }
}
