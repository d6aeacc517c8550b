//! Promotes standbys. Also records an operator's decision on whether a restore or standby had
//! ended, when a recovered catalogue does not know.

mod plan;

use super::{conflict, failed, lines, open, propose, rejected, transfers};
use crate::{
    backups::{Backups, inflow::plan::wants_promotion},
    schedules::api::missing::FormerSettings,
};
use holdfast_api::types::{ErrorBody, ErrorCode, Expect, PromoteStandby, Promotion, ResolveVolume};
use holdfast_backup::Held;
use holdfast_cluster::{
    Cluster,
    api::{errors, preconditions},
    peer::{BackupQuery, TransferReport, TransferRole},
    runner::Retry,
};
use holdfast_meta::{
    BackupChange, BackupRejection, FeatureLevel, Inflow, InflowGuard, InflowStage, Volume,
};
use plan::{Assessment, Copied, Plan, Refusal, Request, Stored};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// A target counts as lost if it takes this long to answer, or a promotion fails for this long.
const TARGET_MAX: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub async fn promote(
    backups: &Backups,
    name: &str,
    expect: &Expect,
    PromoteStandby { dry_run, accept_data_loss }: PromoteStandby,
) -> Result<Promotion, ErrorBody> {
    let cluster = &backups.cluster;
    let volume = preconditions::require(cluster, name, expect).await?;
    let Some(inflow) = volume.inflow().filter(|it| matches!(it.stage, InflowStage::Standby { .. }))
    else {
        return Err(rejected(cluster, BackupRejection::NoStandby(volume.name)));
    };
    let standby = Standby { backups, cluster, volume: &volume, inflow };
    let request = Request { dry_run, accept_data_loss, is_repeated: wants_promotion(&volume) };
    let unusable = match standby.catch_up(request.patience()).await {
        Err(error) => error,
        Ok(found) => match plan::with_target(name, request, found)? {
            Plan::Predict(prediction) => return Ok(prediction),
            Plan::TakeOver(former) => {
                propose(backups, BackupChange::Promote(volume.id)).await?;
                match standby.wait().await {
                    Ok(()) => return standby.result(&former).await,
                    Err(error) if accept_data_loss => error,
                    Err(error) => return Err(error),
                }
            }
        },
    };
    let copied = standby.copied().await;
    if let Some(prediction) = plan::without_target(name, request, copied, unusable.message)? {
        return Ok(prediction);
    }
    errors::require_level(cluster, FeatureLevel::V6).await?;
    let (from, to) = (errors::volume(cluster, name)?.inflow_guard(), InflowGuard::Released);
    propose(backups, BackupChange::SetGuard { volume: volume.id, from, to }).await?;
    standby.wait().await?;
    standby.result(&FormerSettings::default()).await
}

struct Standby<'a> {
    backups: &'a Backups,
    cluster: &'a Cluster,
    /// The record at the start of the request.
    volume: &'a Volume,
    inflow: &'a Inflow,
}

impl Standby<'_> {
    async fn report(&self) -> Option<TransferReport> {
        self.ask(BackupQuery::Transfers(Some(self.volume.id))).await
    }

    async fn ask(&self, query: BackupQuery) -> Option<TransferReport> {
        let volume = self.cluster.volume(self.volume.id)?;
        transfers::report(self.cluster, &volume, TransferRole::Inflow, query).await
    }

    fn recorded(&self) -> Option<Held> {
        let volume = self.cluster.volume(self.volume.id)?;
        let InflowStage::Standby { position, .. } = &volume.inflow()?.stage else { return None };
        Some(Held::parse(position))
    }

    async fn copied(&self) -> Copied {
        let (reported_ms, error) =
            self.report().await.map_or((0, None), |it| (it.until_ms, it.error));
        Copied { recorded: self.recorded(), reported_ms, error }
    }

    async fn stored(&self) -> Result<Stored, ErrorBody> {
        // The timeout covers one request. A large repository takes longer to read, but is not lost.
        let reach = async {
            let opened = open(self.backups, self.inflow.target.as_str()).await?;
            opened.writable()?;
            opened.target.check().await.map(|()| opened).map_err(failed)
        };
        let silent = |_| ErrorBody::new(ErrorCode::Timeout, "the target does not answer", "");
        let opened = timeout(TARGET_MAX, reach).await.map_err(silent)??;
        let timeline = opened.target.repository(self.inflow.repository).timeline().await;
        let timeline = timeline.map_err(failed)?.main_line();
        let other_lines = lines::others(&opened, &timeline.root).await;
        Ok(Stored { timeline, other_lines })
    }

    async fn assess(&self) -> Result<Assessment, ErrorBody> {
        let (copied, stored) = (self.copied().await, self.stored().await?);
        let latest = stored.timeline.latest().await.map_err(failed)?;
        let level = self.cluster.catalogue().feature_level();
        Ok(plan::assess(&copied, &stored, &latest, (&self.inflow.target, level)))
    }

    /// Repeats the assessment until the standby has the state that a lossless promotion needs. Until
    /// then, the target can lose a part of that state, and only its owner can upload it again. The wait
    /// ends early after `patience`, or if the standby keeps failing.
    async fn catch_up(&self, patience: Option<Duration>) -> Result<Assessment, ErrorBody> {
        let (started, mut stall) = (Instant::now(), Stall::new());
        let mut retry = Retry::backoff(POLL_INTERVAL, 10 * POLL_INTERVAL).pausing_first();
        loop {
            let mut found = self.assess().await?;
            if !found.is_worth_waiting(started.elapsed(), patience) {
                return Ok(found);
            }
            if let Some(cause) = stall.observe(self.ask(BackupQuery::Flush(self.volume.id)).await) {
                found.delay = Some(cause);
                return Ok(found);
            }
            retry.next().await;
        }
    }

    /// Waits until the volume is promoted, for as long as that makes progress.
    async fn wait(&self) -> Result<(), ErrorBody> {
        let (mut stall, mut retry) = (Stall::new(), Retry::every(POLL_INTERVAL));
        while retry.next().await
            && let Some(volume) = self.cluster.volume(self.volume.id).filter(Volume::is_standby)
        {
            if let Some(cause) = stall.observe(plan::progress(&volume, self.report().await)) {
                return Err(Refusal::Stalled { name: volume.name.to_string(), cause }.into());
            }
        }
        Ok(())
    }

    async fn result(&self, former: &FormerSettings) -> Result<Promotion, ErrorBody> {
        let volume = errors::volume(self.cluster, self.volume.name.as_str())?;
        let has_taken_over = volume.repository(&self.inflow.target) == self.inflow.repository;
        let stored = if has_taken_over { self.stored().await.ok() } else { None };
        let held_ms = volume.backups.copied.as_ref().map(|it| it.time_ms);
        let mut result = plan::result(held_ms, stored.as_ref(), has_taken_over);
        let missing = former.missing(&self.cluster.catalogue(), &volume);
        result.summary.extend(missing.map(|it| format!("; {it}")));
        Ok(result)
    }
}

/// Detects a standby that has failed without interruption for [`TARGET_MAX`].
struct Stall {
    progressed: Instant,
}

impl Stall {
    fn new() -> Self {
        Self { progressed: Instant::now() }
    }

    /// Takes the standby's newest report, and returns the cause if it has stalled.
    fn observe(&mut self, report: Option<TransferReport>) -> Option<String> {
        let cause = report.map_or(Some("the volume has no engine".to_owned()), |it| it.error);
        if cause.is_none() {
            self.progressed = Instant::now();
        }
        cause.filter(|_| self.progressed.elapsed() >= TARGET_MAX)
    }
}

pub async fn resolve(
    backups: &Backups,
    name: &str,
    expect: &Expect,
    resolve: ResolveVolume,
) -> Result<(), ErrorBody> {
    let volume = preconditions::require(&backups.cluster, name, expect).await?;
    let from = InflowGuard::Doubtful;
    if volume.inflow_guard() != from {
        let message = format!("volume {name} has no restore or standby that waits for a decision");
        return Err(conflict(message, "see `holdfast backup status`"));
    }
    let (to, what) = match resolve.ended {
        true => (InflowGuard::Marked, "had ended"),
        false => (InflowGuard::Unmarked, "continues"),
    };
    propose(backups, BackupChange::SetGuard { volume: volume.id, from, to }).await?;
    backups.note(name, format!("an operator has decided that its copy {what}"));
    Ok(())
}
