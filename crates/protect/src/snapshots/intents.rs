//! Carries out the step that [`snapshot_work`] chooses for an engine on this node.

use super::{
    local::{LocalEngine, StepError},
    plan::{self, CheckStep},
    propose,
};
use holdfast_cluster::{
    Cluster,
    runner::{self, Controller, Next, Schedule},
};
use holdfast_engine::revert::RevertStep;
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
        if plan::is_outdated(&catalogue, volume, epoch, self.access) {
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
                let held = self.engine.snapshots().await?;
                let unfinished = self.engine.unfinished_revert().await?;
                let Some(steps) = plan::revert_steps(snapshot, &held, unfinished) else {
                    let check = SnapshotChange::RequestCheck(volume.id);
                    return Ok(propose(self.engine.cluster, check).await?);
                };
                let succeeded = self.log_revert(volume, steps).await?;
                let event = plan::revert_event(catalogue, volume, snapshot, succeeded);
                event.into_iter().for_each(|it| self.engine.cluster.events.record(it));
                succeeded
            }
        };
        self.unreported = Some((snapshot, succeeded));
        let (volume, epoch) = (volume.id, self.engine.epoch);
        let end = SnapshotChange::EndRevert { volume, epoch, snapshot, succeeded };
        propose(self.engine.cluster, end).await?;
        self.unreported = None;
        Ok(())
    }

    /// Takes the steps of a revert, and returns its [`plan::outcome`].
    async fn log_revert(&self, volume: &Volume, steps: Vec<RevertStep>) -> Result<bool, StepError> {
        let taken = self.engine.take_steps(steps).await;
        let must_finish = plan::depends_on_markers(volume, &taken)
            && !self.engine.unfinished_revert().await?.is_empty();
        plan::outcome(taken, must_finish)
    }

    async fn check(&self, catalogue: &Catalogue, volume: &Volume) -> Result<(), StepError> {
        let (cluster, held) = (self.engine.cluster, self.engine.snapshots().await?);
        cluster.report_forgotten_snapshots(catalogue, volume.lowest_stripe(), held.whole()).await?;
        self.engine.reconcile_markers(volume, &held).await?;
        for step in plan::check_steps(catalogue, volume, self.engine.epoch, &held) {
            match step {
                CheckStep::Delete(id) => self.engine.delete(id).await?,
                CheckStep::Propose(command) => drop(cluster.propose(*command).await?),
                CheckStep::Record(event) => cluster.events.record(event),
            }
        }
        Ok(())
    }
}
