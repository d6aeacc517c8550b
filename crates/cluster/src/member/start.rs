//! How far the node's start has come, and what it is waiting for (ADR 0117).

use super::{
    Cluster,
    runner::{Controller, Next, Schedule},
};
use parking_lot::Mutex;
use std::time::Duration;
use tokio::sync::watch;

/// How often a node logs why its start has not ended.
const LOG_INTERVAL: Duration = Duration::from_secs(15);

/// The stages that follow the opening of the disks and the metadata store, in their order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    #[default]
    Enrolling,
    Joining,
    Formatting,
    Registering,
    Securing,
    Up,
}

#[derive(Default)]
pub struct StartProgress {
    stage: watch::Sender<Stage>,
    /// Why the last attempt in this stage has failed.
    obstacle: Mutex<Option<String>>,
}

impl StartProgress {
    pub fn stage(&self) -> Stage {
        *self.stage.borrow()
    }

    pub fn enter(&self, stage: Stage) {
        *self.obstacle.lock() = None;
        let previous = self.stage.send_replace(stage);
        assert!(previous < stage, "the start went from {previous:?} to {stage:?}");
    }

    pub fn record_obstacle(&self, cause: String) {
        *self.obstacle.lock() = Some(cause);
    }

    pub async fn until_up(&self) {
        let mut stages = self.stage.subscribe();
        // This cannot fail, because `self` owns the sender.
        let _ = stages.wait_for(|stage| *stage == Stage::Up).await;
    }
}

/// Logs why the start has not ended, until the node is up.
pub struct StartLog(pub Cluster);

impl Controller for StartLog {
    fn schedule(&self) -> Schedule {
        Schedule::every(LOG_INTERVAL)
    }

    async fn pass(&mut self) -> Next {
        let stage = self.0.start.stage();
        if stage == Stage::Up {
            return Next::Stop;
        }
        let text = self.0.with_start_obstacle("this node is still starting".to_owned());
        tracing::info!(?stage, "{text}");
        Next::Idle
    }
}

impl Cluster {
    /// What keeps this node from finishing its start, if anything does.
    pub fn start_obstacle(&self) -> Option<String> {
        let own = self.start.obstacle.lock().clone();
        match self.start.stage() {
            Stage::Up | Stage::Formatting => None,
            Stage::Enrolling => own,
            Stage::Joining | Stage::Registering | Stage::Securing => self.meta.obstacle().or(own),
        }
    }

    /// Appends the [obstacle](Self::start_obstacle) to `text`, if there is one.
    pub fn with_start_obstacle(&self, text: String) -> String {
        match self.start_obstacle() {
            Some(obstacle) => format!("{text}: {obstacle}"),
            None => text,
        }
    }
}
