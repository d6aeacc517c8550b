//! Keeps a running engine as the catalogue describes it.

use super::{
    AttachmentTask, RETRY_FIRST, RETRY_MAX,
    plan::{self, Adjustment, RunningEngine},
};
use crate::{handover, shard_exports};
use holdfast_cluster::{
    REPORT_MAX, name_of,
    runner::{self, Controller, Next, Schedule},
    work::Work,
};
use holdfast_engine::runtime::ShardGone;
use holdfast_meta::Catalogue;
use holdfast_types::{BLOCK_BYTES, Epoch, NodeId};
use std::time::{Duration, Instant};
use tokio::{sync::watch, time::timeout};

/// Returns `true` when the engine has stopped by itself, and `false` when it has to be replaced.
pub(super) async fn follow(task: &mut AttachmentTask, engine: RunningEngine) -> bool {
    let (shard, volume) = (task.cluster.shard.clone(), task.volume);
    let (stop, stopped) = watch::channel(None);
    // The stop only wakes the controller, because it must not cancel a handover.
    let report_stop = async {
        stop.send_replace(Some(shard.engine_stopped(volume).await.is_ok()));
        std::future::pending().await
    };
    let mut serving = Serving { task, engine, stopped, has_failed: false };
    tokio::select! {
        _ = runner::drive(&mut serving) => {}
        () = report_stop => {}
    }
    serving.has_failed
}

struct Serving<'a> {
    task: &'a mut AttachmentTask,
    engine: RunningEngine,
    /// Once the engine has stopped, whether its shard still runs.
    stopped: watch::Receiver<Option<bool>>,
    /// Whether a pass has found that the engine has stopped by itself.
    has_failed: bool,
}

impl Controller for Serving<'_> {
    fn schedule(&self) -> Schedule {
        Schedule::on_change(self.task.desired.clone()).or_on_change(self.stopped.clone())
    }

    async fn pass(&mut self) -> Next {
        let stopped = *self.stopped.borrow();
        if let Some(has_shard) = stopped {
            if has_shard {
                self.task.note_stops().await;
                self.has_failed = true;
            }
            return Next::Stop;
        }
        self.task.cluster.work.add(Work::Attach, 1);
        let wanted = self.task.desired.borrow_and_update().clone();
        let Some(steps) = self.engine.plan(wanted, Instant::now()) else { return Next::Stop };
        self.apply(steps).await.unwrap_or(Next::Stop)
    }
}

impl Serving<'_> {
    async fn apply(&mut self, steps: Vec<Adjustment>) -> Result<Next, ShardGone> {
        let (shard, volume) = (self.task.cluster.shard.clone(), self.task.volume);
        for step in steps {
            match step {
                Adjustment::SetReplicas(stripe, replicas) => {
                    if shard.set_replicas(stripe, replicas).await.is_err() {
                        return Ok(Next::Stop);
                    }
                }
                Adjustment::SetQos(qos) => self.task.set_qos(qos).await?,
                Adjustment::RetainRelays(nodes) => {
                    let keep = move |_| async move { shard_exports::retain_relays(volume, &nodes) };
                    shard.each_with_clients(volume, keep).await?;
                }
                Adjustment::HandOver(to) => {
                    if self.task.hand_over(self.engine.volume.epoch, to).await {
                        return Ok(Next::Stop);
                    }
                    self.task.publish_export(&self.engine);
                    self.engine.postpone_move(Instant::now());
                }
                Adjustment::Grow(size_bytes) => return Ok(self.grow(size_bytes).await),
            }
        }
        Ok(self.engine.move_due().map_or(Next::Idle, Next::by))
    }

    /// A resize can wait for space indefinitely, so any other work cancels it.
    async fn grow(&mut self, size_bytes: u64) -> Next {
        let Self { task, engine, stopped, .. } = self;
        let (shard, volume) = (task.cluster.shard.clone(), task.volume);
        let left = engine.move_due().map(|due| due.saturating_duration_since(Instant::now()));
        let resize = shard.resize(volume, size_bytes / BLOCK_BYTES as u64);
        let grown = tokio::select! {
            grown = timeout(left.unwrap_or(Duration::MAX), resize) => grown.ok(),
            Ok(()) = stopped.changed() => None,
            Ok(()) = task.desired.changed() => None,
        };
        match grown {
            Some(Ok(())) => {
                engine.volume.size_bytes = size_bytes;
                task.publish_export(engine);
                tracing::info!(%volume, size_bytes, "volume grown");
                Next::NOW
            }
            Some(Err(error)) => {
                tracing::warn!(%volume, %error, "cannot grow the volume yet");
                Next::After(RETRY_FIRST)
            }
            None => Next::Obsolete,
        }
    }
}

impl AttachmentTask {
    async fn note_stops(&mut self) {
        let stripes = self.volume.stripes().collect();
        let status = self.cluster.shard.status_of(stripes).await.unwrap_or_default();
        status.volumes.iter().flat_map(|it| &it.stopped).for_each(|it| self.note_stop(it));
    }

    /// Reports that the engine of `epoch` has stopped by itself. Another node may have fenced it before
    /// the local catalogue shows the takeover, so this asks the metadata group. A restart needs that
    /// group anyway. If it does not answer, the local catalogue decides.
    pub(super) async fn report_stop(&self, epoch: Epoch) {
        let (cluster, volume) = (&self.cluster, self.volume);
        let restarts =
            |catalogue: &Catalogue| plan::restarts(catalogue, volume, epoch, cluster.me.id);
        let mut catalogues = cluster.meta.catalogue();
        tokio::select! {
            _ = catalogues.wait_for(|it| !restarts(it)) => {}
            _ = Box::pin(cluster.meta.read_barrier(REPORT_MAX)) => {}
        }
        if restarts(&cluster.catalogue()) {
            self.record_event("its engine stopped and is restarting");
            tracing::warn!(%volume, "engine stopped; restarting it with a new epoch");
        } else {
            tracing::info!(%volume, %epoch, "engine stopped because its epoch has ended");
        }
    }

    /// Tries to hand the engine over to `to`, and returns whether that succeeded.
    async fn hand_over(&mut self, epoch: Epoch, to: NodeId) -> bool {
        let name = name_of(&self.cluster, to);
        match handover::hand_over(&self.context, self.volume, epoch, to).await {
            Ok(departure) => {
                tracing::info!(volume = %self.volume, node = name, "engine is moving to another node");
                if departure == handover::Departure::HandedOver {
                    let event = format!("its engine is moving to {name}; clients stay connected");
                    self.record_event(&event);
                }
                self.detach().await;
                // The local catalogue already has the change, so the new desired state arrives
                // soon.
                let _ = timeout(RETRY_MAX, self.desired.changed()).await;
                true
            }
            Err(reason) => {
                tracing::warn!(volume = %self.volume, node = name, %reason, "cannot move the engine to another node yet");
                false
            }
        }
    }
}
