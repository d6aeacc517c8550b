//! Records in the catalogue how far this node's metadata log and its engines' logs have come
//! (ADR 0102). No client request waits for this.

use super::{
    Cluster, name_of, plan,
    runner::{Controller, Next, Schedule},
};
use holdfast_engine::runtime::EngineFindings;
use holdfast_meta::{Catalogue, Command, FeatureLevel, ProgressChange, ProposeError};
use holdfast_types::advice;
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::{Mutex, Notify},
    time::{Instant, timeout},
};

/// The time between two records in a small cluster. A rollback cannot take older writes unnoticed.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
/// The interval grows with the cluster, which then commits about ten records a second in all.
const INTERVAL_PER_NODE: Duration = Duration::from_millis(100);
/// It also grows with the node's engines, so that asking them takes a constant share of a shard.
const INTERVAL_PER_ENGINE: Duration = Duration::from_millis(2);
/// Attaches and set changes shorten the interval by at most this factor.
const URGENT_DIVISOR: u32 = 10;
/// How long a detach or a shutdown waits for its record, which takes one commit if there is a quorum.
const LAST_RECORD_MAX: Duration = Duration::from_millis(500);

/// The state of the node's recorder.
#[derive(Default)]
pub(super) struct ProgressRecorder {
    backlog: Mutex<Backlog>,
    urgent: Arc<Notify>,
}

#[derive(Default)]
struct Backlog {
    /// What the catalogue has not accepted yet.
    findings: EngineFindings,
    /// The number of engines that reported last time.
    engines: usize,
    /// The start of the last successful attempt, and the catalogue at that time.
    done: Option<(Instant, Arc<Catalogue>)>,
}

/// Records the progress periodically.
pub struct ProgressRecords(pub Cluster);

impl Controller for ProgressRecords {
    fn schedule(&self) -> Schedule {
        Schedule::on_signal(&self.0.progress.urgent).starting_now()
    }

    async fn pass(&mut self) -> Next {
        if let Err(error) = self.0.record_progress().await {
            tracing::debug!(%error, "cannot record the progress of the logs yet");
        }
        let engines = self.0.progress.backlog.lock().await.engines as u32;
        let interval = INTERVAL_MIN
            .max(INTERVAL_PER_NODE * self.0.node_ids().len() as u32)
            .max(INTERVAL_PER_ENGINE * engines);
        Next::Between(interval / URGENT_DIVISOR, interval)
    }
}

impl Cluster {
    /// Brings the next record forward.
    pub fn record_progress_soon(&self) {
        self.progress.urgent.notify_one();
    }

    /// Records the progress before engines stop, unless that takes long.
    pub async fn record_last_progress(&self) {
        let _ = timeout(LAST_RECORD_MAX, self.record_progress()).await;
    }

    /// Returns once the catalogue has all that the engines had found before the call.
    pub async fn record_progress(&self) -> Result<(), ProposeError> {
        let called = Instant::now();
        // A record raises the bound that the check needs.
        self.check_rollback().await?;
        let mut backlog = self.progress.backlog.lock().await;
        if backlog.done.as_ref().is_some_and(|(began, _)| *began > called) {
            return Ok(());
        }
        let began = Instant::now();
        let shards = self.shard.each(|shard| async move { shard.take_findings() }).await;
        for EngineFindings { progress, diverged } in shards.unwrap_or_default() {
            backlog.findings.progress.extend(progress);
            backlog.findings.diverged.extend(diverged);
        }
        let catalogue = self.catalogue();
        if catalogue.feature_level() >= FeatureLevel::V8 {
            self.propose_divergences(&backlog.findings).await?;
            let earlier = backlog.done.as_ref().map(|(_, it)| &**it);
            let own_log = (self.me.id, self.meta.status().last_applied);
            let records = plan::progress_records(&catalogue, earlier, own_log, &backlog.findings);
            self.propose_all(records).await?;
        }
        let (engines, done) = (backlog.findings.progress.len(), Some((began, catalogue)));
        *backlog = Backlog { findings: EngineFindings::default(), engines, done };
        Ok(())
    }

    async fn propose_divergences(&self, findings: &EngineFindings) -> Result<(), ProposeError> {
        let catalogue = self.catalogue();
        for (&stripe, &(epoch, replica)) in &findings.diverged {
            let Some(held) = catalogue.stripe(stripe) else { continue };
            let Some(node) = plan::unmarked_divergence(held, replica) else { continue };
            let change = ProgressChange::Diverged { stripe, epoch, replica };
            match self.propose(Command::Progress(change)).await {
                Ok(_) => self.events.record_for(stripe, format!(
                    "volume {0}: the replica on {1} has acknowledged writes that the others lack; \
                     `{2}` shows both histories",
                    held.volume.described_name(), name_of(self, node), advice::recover(&held.volume.shown_name())
                )),
                Err(ProposeError::Rejected(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}
