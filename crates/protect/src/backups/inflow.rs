//! Restores a volume, or keeps a standby current, through its engine on this node.

mod following;
mod markers;
pub(super) mod plan;
mod restore;
mod standby;

pub(super) use restore::Demands;

use super::{Engine, RETRY_FIRST, RETRY_MAX, registry::Transfer, uninterrupted};
use holdfast_backup::{Repository, Result};
use holdfast_cluster::{peer::TransferRole, runner::Retry};
use holdfast_meta::{BackupChange, Inflow, InflowStage, Volume};
use holdfast_types::{SnapshotId, StripePlace};
use parking_lot::Mutex;
use std::{collections::VecDeque, sync::atomic::Ordering::SeqCst};
use tokio::sync::watch;

/// Runs the volume's inflow, and returns only if the engine has to be replaced.
pub(super) async fn follow(
    engine: &Engine,
    demands: Option<Demands>,
    mut touched: watch::Receiver<()>,
) {
    let cluster = &engine.backups.cluster;
    if let Some(inflow) = cluster.volume(engine.volume).as_ref().and_then(Volume::inflow) {
        let transfer =
            &engine.backups.registry.add(engine.volume, TransferRole::Inflow, Transfer::default());
        let (is_marked, markers) = (cluster.catalogue().marks_inflows(), Mutex::default());
        let task = Task {
            engine,
            inflow,
            transfer,
            touched: touched.clone(),
            is_marked,
            markers,
            advanced: Mutex::default(),
            finished: Mutex::default(),
        };
        let run = async {
            match (&inflow.stage, demands) {
                (InflowStage::Restore { point, done_bytes, .. }, Some(demands)) => {
                    Box::pin(task.restore(point, *done_bytes, demands)).await
                }
                (InflowStage::Restore { .. }, None) => false,
                (InflowStage::Standby { position, .. }, _) => {
                    Box::pin(task.stand_by(position)).await
                }
            }
        };
        // After the feature level has risen, a new engine gives a standby its first marker.
        let is_upgradable = !is_marked && matches!(inflow.stage, InflowStage::Standby { .. });
        let upgraded =
            async { _ = cluster.meta.catalogue().wait_for(|it| it.marks_inflows()).await };
        tokio::select! {
            has_ended = run => if !has_ended { return },
            () = upgraded, if is_upgradable => return,
            () = engine.wait_for(&mut touched, |it| it.is_retained().then_some(())) => {}
        }
    } else if let Some(demands) = demands {
        demands.link.cursor.store(u64::MAX, SeqCst);
    }
    // An inflow that begins later needs a new engine, because this one may be read-only.
    engine.wait_for(&mut touched, |it| it.inflow().map(drop)).await;
}

struct Task<'a> {
    engine: &'a Engine,
    inflow: &'a Inflow,
    transfer: &'a Transfer,
    touched: watch::Receiver<()>,
    /// Whether the feature level allowed markers when the engine started.
    is_marked: bool,
    /// The markers that the replicas may hold, oldest first.
    markers: Mutex<VecDeque<SnapshotId>>,
    /// The stripes whose restore had ended before another stripe was recovered from an older replica.
    finished: Mutex<Vec<StripePlace>>,
    /// When a standby last gave its position to the catalogue.
    advanced: Mutex<Option<tokio::time::Instant>>,
}

impl Task<'_> {
    /// Repeats `attempt` until it succeeds. An operator's decision ends the pause between attempts.
    async fn retry<T, F: Future<Output = Result<T>>>(&self, mut attempt: impl FnMut() -> F) -> T {
        let mut retry = Retry::backoff(RETRY_FIRST, RETRY_MAX).pausing_first();
        loop {
            let guard = self.replicas().record().ok().map(|it| it.inflow_guard());
            if let Some(done) = self.check(attempt().await) {
                return done;
            }
            let decided = |it: &Volume| (Some(it.inflow_guard()) != guard).then_some(());
            let mut touched = self.touched.clone();
            retry.next_or(self.engine.wait_for(&mut touched, decided)).await;
        }
    }

    fn check<T>(&self, result: Result<T>) -> Option<T> {
        if self.transfer.attempted(result.as_ref().err())
            && let Err(error) = &result
        {
            tracing::warn!(volume = %self.engine.volume, %error, "cannot copy from the backup target");
            let target = &self.inflow.target;
            self.engine.note(format!("copying from {target} failed, and is retried: {error}"));
        }
        result.ok()
    }

    async fn repository(&self) -> Result<Repository> {
        let target = self.engine.backups.targets.open_checked(&self.inflow.target).await?;
        Ok(target.repository(self.inflow.repository))
    }

    /// Ends the inflow. The markers are deleted first, so that their deletion is logged before any
    /// client write that follows the end.
    async fn end(&self, end: BackupChange, event: String) {
        self.retry(|| self.unmark(None)).await;
        // The change may stop this engine before the proposal returns, so the event needs its own task.
        let attempt = || async {
            let (engine, end, event) = (self.engine.clone(), end.clone(), event.clone());
            uninterrupted(async move { engine.propose(end).await.map(|()| engine.note(event)) })
                .await?
        };
        self.retry(attempt).await;
    }

    async fn advance(&self, stage: InflowStage) -> Result<()> {
        let Engine { volume, epoch, .. } = *self.engine;
        self.engine.propose(BackupChange::Advance { volume, epoch, stage }).await
    }
}
