//! Reads one object of each target on the metadata leader, so that an unreachable store is reported
//! before the next backup or check needs it.

use super::Backups;
use futures_util::future::join_all;
use holdfast_cluster::{
    peer::{Subject, TaskKind},
    runner::{Controller, Next, Schedule},
};
use holdfast_meta::TargetName;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// How often the leader retries while a target fails.
const TICK: Duration = Duration::from_secs(2);
/// The time between two reads while all targets work. Providers charge for each request.
const INTERVAL: Duration = Duration::from_secs(60);
/// The timeout for one probe, including retries.
const READ_MAX: Duration = Duration::from_secs(20);

pub struct Reachability {
    backups: Backups,
    /// When the targets that work are read again.
    due: Instant,
    failing: Vec<TargetName>,
}

impl Reachability {
    pub fn new(backups: Backups) -> Self {
        Self { backups, due: Instant::now(), failing: Vec::new() }
    }

    fn report(&mut self, errors: Vec<(TargetName, String)>) {
        self.failing = errors.iter().map(|(name, _)| name.clone()).collect();
        let errors =
            errors.into_iter().map(|(name, error)| (Subject::Target(name.to_string()), error));
        self.backups.cluster.failures.set(TaskKind::TargetAccess, errors.collect());
    }
}

impl Controller for Reachability {
    fn schedule(&self) -> Schedule {
        Schedule::every(TICK).on_leader(&self.backups.cluster.leadership)
    }

    fn leadership_changed(&mut self, _: bool) {
        self.due = Instant::now();
        self.report(Vec::new());
    }

    async fn pass(&mut self) -> Next {
        let (is_due, catalogue) = (Instant::now() >= self.due, self.backups.cluster.catalogue());
        let names = catalogue.backup_targets().map(|(name, _)| name);
        let names = names.filter(|name| is_due || self.failing.contains(*name));
        let reads: Vec<_> = names.map(|name| error(&self.backups, name.clone())).collect();
        let errors = join_all(reads).await.into_iter().flatten().collect();
        if is_due {
            self.due = Instant::now() + INTERVAL;
        }
        self.report(errors);
        Next::Idle
    }
}

async fn error(backups: &Backups, name: TargetName) -> Option<(TargetName, String)> {
    let error = match timeout(READ_MAX, backups.targets.open_checked(&name)).await {
        Ok(result) => result.err()?.to_string(),
        Err(_) => format!("the store did not answer within {READ_MAX:?}"),
    };
    Some((name, error))
}
