//! Carries out the step that [`snapshot_work`] chooses for an engine on this node.

use super::{
    local::{LocalEngine, StepError},
    plan::{self, CheckStep, name_of},
    propose,
};
use holdfast_cluster::{
    Cluster,
    runner::{self, Controller, Next, Schedule},
};
use holdfast_engine::revert::{self, RevertStep};
use holdfast_meta::{Catalogue, SnapshotChange, Volume};
use holdfast_reconcile::{AttachMode, SnapshotWork, snapshot_work};
use holdfast_types::{Epoch, SnapshotId, VolumeId};
use std::time::Duration;
use tokio::sync::watch;

/// The first and the longest pause after a step has failed.
const RETRY_FIRST: Duration = Duration::from_millis(20);
const RETRY_MAX: Duration = Duration::from_secs(2);

/// Performs the snapshot work of the engine of `epoch`, and returns only if that engine has to be
/// replaced. `touched` signals a change of the volume.
pub async fn follow(
    cluster: &Cluster,
    volume: VolumeId,
    epoch: Epoch,
    access: AttachMode,
    touched: watch::Receiver<()>,
) {
    let engine = LocalEngine { cluster, volume, epoch };
    runner::run(Worker { engine, access, touched, unreported: None }).await;
}

impl Controller for Worker<'_> {
    fn schedule(&self) -> Schedule {
        Schedule::on_change(self.touched.clone()).with_backoff(RETRY_FIRST, RETRY_MAX)
    }

    async fn pass(&mut self) -> Next {
        let LocalEngine { cluster, volume, epoch } = self.engine;
        let catalogue = cluster.catalogue();
        // A maintenance attachment can end and restart before this node notices, so check whether a
        // snapshot is waiting for a newer epoch.
        let is_outdated = |it: &Volume| it.epoch == epoch && catalogue.awaits_next_engine(it);
        if self.access == AttachMode::Maintenance
            && catalogue.volume(volume).is_some_and(is_outdated)
        {
            return Next::Stop;
        }
        let work = snapshot_work(&catalogue, volume, epoch, self.access);
        let Some((work, held)) = work.zip(catalogue.volume(volume)) else {
            self.unreported = None;
            return Next::Idle;
        };
        let result = match work {
            SnapshotWork::Check => self.check(&catalogue, held).await,
            SnapshotWork::Delete(snapshots) => self.delete(snapshots).await,
            SnapshotWork::Revert(snapshot) => self.revert(&catalogue, held, snapshot).await,
        };
        let Err(error) = result else { return Next::NOW };
        tracing::debug!(%volume, %error, "cannot carry out a snapshot operation yet");
        Next::Failed
    }
}

struct Worker<'a> {
    engine: LocalEngine<'a>,
    access: AttachMode,
    touched: watch::Receiver<()>,
    /// The target and the outcome of a revert whose report may or may not have been stored. Deciding
    /// again could revert a volume after its user was told that nothing changed.
    unreported: Option<(SnapshotId, bool)>,
}

impl Worker<'_> {
    async fn delete(&self, snapshots: Vec<SnapshotId>) -> Result<(), StepError> {
        for &id in &snapshots {
            self.engine.delete(id).await?;
        }
        Ok(propose(self.engine.cluster, SnapshotChange::Forget(snapshots)).await?)
    }

    /// Performs a revert. It is abandoned if free space is short, because a pending revert keeps
    /// the volume from being attached.
    async fn revert(
        &mut self,
        catalogue: &Catalogue,
        volume: &Volume,
        snapshot: SnapshotId,
    ) -> Result<(), StepError> {
        let succeeded = match self.unreported.take() {
            Some((target, succeeded)) if target == snapshot => succeeded,
            _ => {
                // A replica cannot apply a revert to a snapshot that it lacks. The check removes the
                // snapshot from the catalogue, and the revert with it.
                let held = self.engine.snapshots().await?;
                if held.whole().iter().all(|it| it.id != snapshot) {
                    let check = SnapshotChange::RequestCheck(volume.id);
                    return Ok(propose(self.engine.cluster, check).await?);
                }
                self.log_revert(catalogue, volume, snapshot).await?
            }
        };
        self.unreported = Some((snapshot, succeeded));
        let (volume, epoch) = (volume.id, self.engine.epoch);
        let end = SnapshotChange::EndRevert { volume, epoch, snapshot, succeeded };
        propose(self.engine.cluster, end).await?;
        self.unreported = None;
        Ok(())
    }

    /// Returns `true` if the revert is committed, and `false` if the replicas lack free space for
    /// it.
    async fn log_revert(
        &mut self,
        catalogue: &Catalogue,
        volume: &Volume,
        snapshot: SnapshotId,
    ) -> Result<bool, StepError> {
        let cluster = self.engine.cluster;
        let mut steps = self.engine.unfinished_revert().await?;
        if !steps.contains(&RevertStep::Revert(snapshot)) {
            steps.extend(revert::steps(snapshot, SnapshotId::random()));
        }
        let succeeded = match self.engine.take_steps(steps).await {
            // Once the stripes have the marker, some of them may have reverted, so the others must follow.
            Err(StepError::NoSpace)
                if volume.keeps_only_snapshots()
                    || self.engine.unfinished_revert().await?.is_empty() =>
            {
                false
            }
            reverted => reverted.map(|()| true)?,
        };
        if !volume.keeps_only_snapshots() {
            let target = name_of(catalogue, snapshot);
            cluster.events.record(match succeeded {
                true => format!("volume {}: reverted to snapshot {target}", volume.name),
                false => format!(
                    "volume {}: cannot revert to snapshot {target}, because its disks are full",
                    volume.name
                ),
            });
        }
        Ok(succeeded)
    }

    async fn check(&self, catalogue: &Catalogue, volume: &Volume) -> Result<(), StepError> {
        let held = self.engine.snapshots().await?;
        self.engine
            .cluster
            .report_forgotten_snapshots(catalogue, volume.lowest_stripe(), held.whole())
            .await?;
        self.engine.reconcile_markers(volume, &held).await?;
        for step in plan::check_steps(catalogue, volume, self.engine.epoch, &held) {
            match step {
                CheckStep::Delete(id) => self.engine.delete(id).await?,
                CheckStep::Propose(command) => drop(self.engine.cluster.propose(*command).await?),
                CheckStep::Record(event) => self.engine.cluster.events.record(event),
            }
        }
        Ok(())
    }
}
