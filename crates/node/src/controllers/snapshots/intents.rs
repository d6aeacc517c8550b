//! Carries out the step that [`snapshot_work`] chooses for an engine on this node.

use super::{
    local::{LocalEngine, StepError},
    propose,
};
use crate::cluster::Cluster;
use holdfast_engine::revert::{self, RevertStep};
use holdfast_meta::{Catalogue, Command, Inflow, SnapshotChange, Volume};
use holdfast_reconcile::{AttachMode, SnapshotWork, check_commands, snapshot_work};
use holdfast_types::{Backoff, Epoch, SnapshotId, VolumeId};
use std::time::Duration;
use tokio::{sync::watch, time::sleep};

/// The first and the longest pause after a step has failed.
const RETRY_FIRST: Duration = Duration::from_millis(20);
const RETRY_MAX: Duration = Duration::from_secs(2);
/// The maximum number of lost snapshots that one event names.
const NAMED_MAX: usize = 10;

/// Performs the snapshot work of the engine of `epoch`, and returns only if that engine has to be
/// replaced. `touched` signals a change of the volume.
pub(crate) async fn follow(
    cluster: &Cluster,
    volume: VolumeId,
    epoch: Epoch,
    access: AttachMode,
    mut touched: watch::Receiver<()>,
) {
    let mut worker = Worker { engine: LocalEngine { cluster, volume, epoch }, unreported: None };
    let mut backoff = Backoff::new(RETRY_FIRST, RETRY_MAX);
    loop {
        touched.mark_unchanged();
        let catalogue = cluster.catalogue();
        // A maintenance attachment can end and restart before this node notices, so check whether a
        // snapshot is waiting for a newer epoch.
        let is_outdated = |it: &Volume| it.epoch == epoch && catalogue.awaits_next_engine(it);
        if access == AttachMode::Maintenance && catalogue.volume(volume).is_some_and(is_outdated) {
            return;
        }
        let work = snapshot_work(&catalogue, volume, epoch, access);
        let Some((work, held)) = work.zip(catalogue.volume(volume)) else {
            // An idle task must not keep an old version of the catalogue alive.
            drop(catalogue);
            worker.unreported = None;
            if touched.changed().await.is_err() {
                return std::future::pending().await;
            }
            continue;
        };
        let result = match work {
            SnapshotWork::Check => worker.check(&catalogue, held).await,
            SnapshotWork::Delete(snapshots) => worker.delete(snapshots).await,
            SnapshotWork::Revert(snapshot) => worker.revert(&catalogue, held, snapshot).await,
        };
        match result {
            Ok(()) => backoff.reset(),
            Err(error) => {
                tracing::debug!(%volume, %error, "cannot carry out a snapshot operation yet");
                sleep(backoff.next_delay()).await;
            }
        }
    }
}

struct Worker<'a> {
    engine: LocalEngine<'a>,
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
        for partial in &held.partial {
            // An inflow deletes its own markers, also those that the step above has found.
            if Inflow::from_marker(&partial.label).is_none() {
                self.engine.delete(partial.id).await?;
            }
        }
        for (stripe, held) in volume.id.stripes().zip(&held.stripes).skip(1) {
            for command in check_commands(catalogue, stripe, self.engine.epoch, held) {
                self.engine.cluster.propose(command).await?;
            }
        }
        for command in
            check_commands(catalogue, volume.id.first_stripe(), self.engine.epoch, held.whole())
        {
            self.engine.cluster.propose(command.clone()).await?;
            let Command::Snapshot(SnapshotChange::Checked { found, lost, .. }) = command else {
                continue;
            };
            if !lost.is_empty() {
                let names: Vec<_> =
                    lost.iter().take(NAMED_MAX).map(|id| name_of(catalogue, *id)).collect();
                let more = if lost.len() > NAMED_MAX { " and others" } else { "" };
                self.engine.cluster.events.record(format!(
                    "volume {}: the recovered replicas do not have these snapshots, which are no \
                     longer listed: {}{more}",
                    volume.name,
                    names.join(", ")
                ));
            }
            if !found.is_empty() {
                let (name, count) = (&volume.name, found.len());
                self.engine.cluster.events.record(format!(
                    "volume {name}: snapshots restored from its replicas: {count}"
                ));
            }
        }
        Ok(())
    }
}

fn name_of(catalogue: &Catalogue, snapshot: SnapshotId) -> String {
    let name = catalogue.snapshot(snapshot).and_then(|it| it.label.name.as_ref());
    name.map_or_else(|| snapshot.to_string(), ToString::to_string)
}
