//! Promotes standbys. Also records an operator's decision on whether a restore or standby had
//! ended, when a recovered catalogue does not know.

use super::{failed, lines, open, propose, rejected, transfers};
use crate::{
    api::{
        errors, preconditions,
        schedules::missing::{FormerSettings, SET_AGAIN},
    },
    clock::{format_time, now_ms},
    context::NodeContext,
    controllers::backups::stored_settings,
    peer::{BackupQuery, TransferReport, TransferRole},
};
use holdfast_api::types::{
    ErrorBody, ErrorCode, Expect, PromoteStandby, Promotion, Reason, ResolveVolume,
};
use holdfast_backup::{Held, Position, Timeline, is_future};
use holdfast_meta::{
    BackupChange, BackupRejection, FeatureLevel, Inflow, InflowGuard, InflowStage, Volume,
};
use holdfast_types::Backoff;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// A target counts as lost if it takes this long to answer, or a promotion fails for this long.
const TARGET_MAX: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a dry run waits for the standby to catch up, which may reveal damage.
const DRY_RUN_MAX: Duration = Duration::from_secs(3);

pub(super) async fn promote(
    node: &NodeContext,
    name: &str,
    expect: &Expect,
    PromoteStandby { dry_run, accept_data_loss }: PromoteStandby,
) -> Result<Promotion, ErrorBody> {
    let volume = preconditions::require(&node.cluster, name, expect).await?;
    let Some(inflow @ Inflow { stage: InflowStage::Standby { promote: is_requested, .. }, .. }) =
        volume.inflow()
    else {
        return Err(rejected(&node.cluster, BackupRejection::NoStandby(volume.name)));
    };
    let standby = Standby { node, volume: &volume, inflow };
    let would_lose = |prediction: Promotion, first: &str| {
        let remedy = format!("{first}, or give --accept-data-loss");
        ErrorBody::new(ErrorCode::Conflict, prediction.summary, remedy)
            .because(Reason::WouldLoseData)
    };
    let may_lose = accept_data_loss || *is_requested;
    let patience = match (dry_run, may_lose) {
        (true, _) => DRY_RUN_MAX,
        (false, true) => Duration::ZERO,
        (false, false) => Duration::MAX,
    };
    let cause = match standby.catch_up(patience).await {
        Ok(Assessment { mut prediction, delay, .. }) if dry_run => {
            if prediction.complete && delay.is_some() {
                prediction.summary +=
                    ". The standby has yet to read the last writes from the target";
            }
            return Ok(prediction);
        }
        Ok(Assessment { prediction, remedy, .. }) if !(prediction.complete || may_lose) => {
            return Err(would_lose(prediction, remedy));
        }
        Ok(Assessment { delay: Some(cause), .. }) if !may_lose => {
            let message = format!("standby {name} does not have the last writes yet: {cause}");
            let remedy = "remove the cause and repeat the command, or give --accept-data-loss";
            return Err(ErrorBody::new(ErrorCode::Timeout, message, remedy));
        }
        Ok(Assessment { former, .. }) => {
            propose(node, BackupChange::Promote(volume.id)).await?;
            match standby.wait().await {
                Ok(()) => return standby.result(&former).await,
                Err(error) if accept_data_loss => error,
                Err(error) => return Err(error),
            }
        }
        Err(error) => error,
    };
    let prediction = standby.assess_locally(&cause.message).await?;
    if dry_run {
        return Ok(prediction);
    }
    if !accept_data_loss {
        return Err(would_lose(prediction, "make the target usable"));
    }
    errors::require_level(&node.cluster, FeatureLevel::V6).await?;
    let (from, to) = (errors::volume(&node.cluster, name)?.inflow_guard(), InflowGuard::Released);
    propose(node, BackupChange::SetGuard { volume: volume.id, from, to }).await?;
    standby.wait().await?;
    standby.result(&FormerSettings::default()).await
}

struct Assessment {
    prediction: Promotion,
    /// What an operator can do if the prediction is not complete.
    remedy: &'static str,
    /// Why the standby does not have the predicted state yet, or `None` if it has.
    delay: Option<String>,
    /// The source's settings, which the promoted volume replaces in the target.
    former: FormerSettings,
}

struct Standby<'a> {
    node: &'a NodeContext,
    /// The record at the start of the request.
    volume: &'a Volume,
    inflow: &'a Inflow,
}

impl Standby<'_> {
    async fn report(&self) -> Option<TransferReport> {
        self.ask(BackupQuery::Transfers(Some(self.volume.id))).await
    }

    async fn ask(&self, query: BackupQuery) -> Option<TransferReport> {
        let volume = self.node.cluster.volume(self.volume.id)?;
        transfers::report(&self.node.cluster, &volume, TransferRole::Inflow, query).await
    }

    /// The state that the catalogue records. The standby has this state or a later one.
    fn recorded(&self) -> Option<Held> {
        let volume = self.node.cluster.volume(self.volume.id)?;
        let InflowStage::Standby { position, .. } = &volume.inflow()?.stage else { return None };
        Some(Held::parse(position))
    }

    /// The time of the standby's state, if it has a complete one. The time is 0 if it is not known.
    async fn held_ms(&self) -> Option<u64> {
        let reported_ms = self.report().await.map_or(0, |it| it.until_ms);
        let held = self.recorded()?;
        let held_ms = if reported_ms > 0 { reported_ms } else { unless_future(held.time_ms) };
        (held.position != Position::Unknown || reported_ms > 0).then_some(held_ms)
    }

    async fn timeline(&self) -> Result<Timeline, ErrorBody> {
        // The timeout covers one request. A large repository takes longer to read, but is not lost.
        let reach = async {
            let opened = open(self.node, self.inflow.target.as_str()).await?;
            opened.writable()?;
            opened.target.check().await.map(|()| opened.target).map_err(failed)
        };
        let silent = |_| ErrorBody::new(ErrorCode::Timeout, "the target does not answer", "");
        let target = timeout(TARGET_MAX, reach).await.map_err(silent)??;
        let timeline = target.repository(self.inflow.repository).timeline().await;
        timeline.map(Timeline::main_line).map_err(failed)
    }

    /// Predicts which writes a promotion would keep if it takes over the stored volume.
    async fn assess(&self) -> Result<Assessment, ErrorBody> {
        let (held_ms, timeline) = (self.held_ms().await.unwrap_or(0), self.timeline().await?);
        let latest = timeline.latest().await.map_err(failed)?;
        let complete =
            latest.stopped && held_ms <= latest.time_ms && target_has_every_write(&timeline);
        let mut prediction = describe(false, latest.time_ms.max(held_ms), complete);
        if let Some(head_ms) = timeline.unrestorable_after(&latest) {
            prediction.summary += &format!(
                ". It has shipped writes up to {}, which need a complete base backup",
                format_time(head_ms)
            );
        }
        let mut remedy =
            "detach the volume in the old cluster, and wait until its protection is idle";
        if let Some(problem) = timeline.problems().first().filter(|_| !complete) {
            prediction.summary += &format!(". The target is damaged ({problem})");
            remedy = "detach the volume and run `holdfast backup verify` in the old cluster, and wait \
                      until its protection is idle";
        }
        if self.note_other_lines(&timeline, &mut prediction).await {
            remedy = "stop the copy that is not in production and purge its line";
        }
        // An engine of an earlier release does not record its position on request.
        let may_be_earlier = self.node.cluster.catalogue().feature_level() < FeatureLevel::V7;
        let has_reached = self.recorded().is_some_and(|it| it.has_reached(&latest, &timeline))
            || may_be_earlier && held_ms > 0 && held_ms == latest.time_ms;
        let delay = (!has_reached).then(|| "it is still copying".to_owned());
        let former = FormerSettings::stored(&self.inflow.target, &stored_settings(&timeline.root));
        Ok(Assessment { prediction, remedy, delay, former })
    }

    /// Names the lines of other copies of the old cluster. The target cannot tell which copy was in
    /// production, so the promotion is not complete if one has gone on for longer (ADR 0123). Returns
    /// whether that has changed the verdict.
    async fn note_other_lines(&self, timeline: &Timeline, promotion: &mut Promotion) -> bool {
        let Ok(opened) = open(self.node, self.inflow.target.as_str()).await else { return false };
        let (others, written_ms) = lines::others(&opened, &timeline.root).await;
        let is_overtaken = promotion.complete && written_ms > promotion.until_ms;
        if is_overtaken {
            *promotion = describe(promotion.promoted, promotion.until_ms, false);
        }
        if !others.is_empty() {
            promotion.summary += &format!(
                ". Another copy of the old cluster has stored other states as {}, which the standby \
                 lacks; if that copy was in production, restore that id instead",
                others.join(", ")
            );
        }
        is_overtaken
    }

    /// Repeats the assessment until the standby has the state that a lossless promotion needs. Until
    /// then, the target can lose a part of that state, and only its owner can upload it again. The wait
    /// ends early after `patience`, or if the standby keeps failing.
    async fn catch_up(&self, patience: Duration) -> Result<Assessment, ErrorBody> {
        let (started, mut stall) = (Instant::now(), Stall::new());
        let mut backoff = Backoff::new(POLL_INTERVAL, 10 * POLL_INTERVAL);
        loop {
            let found = self.assess().await?;
            if !found.prediction.complete || found.delay.is_none() || started.elapsed() >= patience
            {
                return Ok(found);
            }
            let report = self.ask(BackupQuery::Flush(self.volume.id)).await;
            if let Some(cause) = stall.observe(report) {
                return Ok(Assessment { delay: Some(cause), ..found });
            }
            sleep(backoff.next_delay()).await;
        }
    }

    /// Predicts what a promotion would keep without the target, which is unusable because of
    /// `cause`.
    async fn assess_locally(&self, cause: &str) -> Result<Promotion, ErrorBody> {
        let Some(held_ms) = self.held_ms().await else {
            let cause = self.report().await.and_then(|it| it.error).unwrap_or(cause.to_owned());
            let message = format!("standby {} has no complete copy yet: {cause}", self.volume.name);
            return Err(ErrorBody::new(ErrorCode::Conflict, message, ""));
        };
        let mut prediction = describe(false, held_ms, false);
        prediction.summary += &format!(". It cannot take its backups over ({cause})");
        Ok(prediction)
    }

    /// Waits until the volume is promoted, for as long as that makes progress.
    async fn wait(&self) -> Result<(), ErrorBody> {
        let mut stall = Stall::new();
        while let Some(volume) = self.node.cluster.volume(self.volume.id).filter(Volume::is_standby)
        {
            let stage = volume.inflow().map(|it| &it.stage);
            let is_requested = matches!(stage, Some(InflowStage::Standby { promote: true, .. }))
                || volume.inflow_guard() == InflowGuard::Released;
            let mut report = self.report().await;
            if let Some(report) = report.as_mut().filter(|_| !is_requested) {
                report.error = Some("the request was withdrawn".to_owned());
            }
            if let Some(cause) = stall.observe(report) {
                let message =
                    format!("the promotion of volume {} is not complete yet: {cause}", volume.name);
                let remedy = "it continues in the background; if the target is lost, repeat \
                                  the command with --accept-data-loss";
                return Err(ErrorBody::new(ErrorCode::Timeout, message, remedy));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Reports which writes the promotion kept. The old cluster may have shipped more between the
    /// assessment and the fence.
    async fn result(&self, former: &FormerSettings) -> Result<Promotion, ErrorBody> {
        let volume = errors::volume(&self.node.cluster, self.volume.name.as_str())?;
        let held_ms = volume.backups.copied.as_ref().map(|it| it.time_ms);
        let mut result = describe(true, held_ms.unwrap_or(0), false);
        if volume.repository(&self.inflow.target) != self.inflow.repository {
            result.summary += &format!(
                ". It has not taken its backups over, so the old cluster can still write to them, \
                 and this volume needs backups and protection of its own; {SET_AGAIN}"
            );
        } else if let Ok(timeline) = self.timeline().await
            && let Some((until_ms, complete)) = timeline.root.taken_over
            && held_ms.is_none_or(|held_ms| held_ms == until_ms)
        {
            result = describe(true, until_ms, complete && target_has_every_write(&timeline));
            self.note_other_lines(&timeline, &mut result).await;
        }
        let missing = former.missing(&self.node.cluster.catalogue(), &volume);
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

/// Whether the target reflects every write. Without protection, the old cluster can attach and
/// write the volume without a trace in the target. A lost root or log object may also hide writes.
fn target_has_every_write(timeline: &Timeline) -> bool {
    stored_settings(&timeline.root).protection_keep_s.is_some() && timeline.uncertainty().is_none()
}

/// Replaces a date in the future by 0, which stands for an unknown time.
fn unless_future(time_ms: u64) -> u64 {
    if is_future(time_ms, now_ms()) { 0 } else { time_ms }
}

fn describe(promoted: bool, until_ms: u64, complete: bool) -> Promotion {
    let until_ms = unless_future(until_ms);
    let (time, age_s) = (format_time(until_ms), now_ms().saturating_sub(until_ms) / 1000);
    let summary = match (complete, promoted) {
        _ if until_ms == 0 => {
            "the volume has a state whose time is not known, and lacks any later write".to_owned()
        }
        (true, _) => format!(
            "the old cluster detached the volume at {time} and shipped all its writes; nothing is lost unless it has been attached there since"
        ),
        (false, false) => format!(
            "the volume would have its state of {time}, {age_s} s ago; any write that the old cluster acknowledged later would be lost"
        ),
        (false, true) => format!(
            "the volume has every write up to {time}; any write that the old cluster acknowledged later is not in it"
        ),
    };
    Promotion { promoted, until_ms, complete, summary }
}

pub(super) async fn resolve(
    node: &NodeContext,
    name: &str,
    expect: &Expect,
    resolve: ResolveVolume,
) -> Result<(), ErrorBody> {
    let (volume, from) =
        (preconditions::require(&node.cluster, name, expect).await?, InflowGuard::Doubtful);
    if volume.inflow_guard() != from {
        let message = format!("volume {name} has no restore or standby that waits for a decision");
        return Err(ErrorBody::new(ErrorCode::Conflict, message, "see `holdfast backup status`"));
    }
    let (to, what) = match resolve.ended {
        true => (InflowGuard::Marked, "had ended"),
        false => (InflowGuard::Unmarked, "continues"),
    };
    propose(node, BackupChange::SetGuard { volume: volume.id, from, to }).await?;
    node.cluster
        .events
        .record(format!("volume {name}: an operator has decided that its copy {what}"));
    Ok(())
}
