//! Decides whether a standby is promoted, and says which writes it keeps. This module performs no I/O.

use crate::backups::{
    inflow::plan::{is_released, wants_promotion},
    stored_settings,
};
use crate::schedules::api::missing::{FormerSettings, SET_AGAIN};
use holdfast_api::types::{ErrorBody, ErrorCode, Promotion, Reason};
use holdfast_backup::{Held, Point, Position, Timeline, is_future};
use holdfast_cluster::peer::TransferReport;
use holdfast_local::clock::{format_time, now_ms};
use holdfast_meta::{FeatureLevel, TargetName, Volume};
use std::time::Duration;

/// How long a dry run waits for the standby to catch up, which may reveal damage.
const DRY_RUN_MAX: Duration = Duration::from_secs(3);

#[derive(Clone, Copy)]
pub(super) struct Request {
    pub(super) dry_run: bool,
    pub(super) accept_data_loss: bool,
    /// An earlier request has been committed, and has not completed yet.
    pub(super) is_repeated: bool,
}

impl Request {
    fn may_lose(self) -> bool {
        self.accept_data_loss || self.is_repeated
    }

    /// How long the request waits for the standby to read the last writes.
    pub(super) fn patience(self) -> Option<Duration> {
        match (self.dry_run, self.may_lose()) {
            (true, _) => Some(DRY_RUN_MAX),
            (false, true) => Some(Duration::ZERO),
            (false, false) => None,
        }
    }
}

/// What an operator can do about a promotion that would lose writes.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Remedy {
    Detach,
    Verify,
    PurgeOtherLine,
    RepairTarget,
}

#[derive(Debug, PartialEq, thiserror::Error)]
pub(super) enum Refusal {
    #[error("{summary}")]
    WouldLoseData { summary: String, remedy: Remedy },
    #[error("standby {name} does not have the last writes yet: {cause}")]
    Behind { name: String, cause: String },
    #[error("standby {name} has no complete copy yet: {cause}")]
    NoCopy { name: String, cause: String },
    #[error("the promotion of volume {name} is not complete yet: {cause}")]
    Stalled { name: String, cause: String },
}

impl From<Refusal> for ErrorBody {
    fn from(refusal: Refusal) -> Self {
        let error = |code, remedy: &str| Self::new(code, refusal.to_string(), remedy);
        match refusal {
            Refusal::WouldLoseData { remedy, .. } => {
                let first = match remedy {
                    Remedy::Detach => {
                        "detach the volume in the old cluster, and wait until its protection is idle"
                    }
                    Remedy::Verify => {
                        "detach the volume and run `holdfast backup verify` in the old cluster, and \
                         wait until its protection is idle"
                    }
                    Remedy::PurgeOtherLine => {
                        "stop the copy that is not in production and purge its line"
                    }
                    Remedy::RepairTarget => "make the target usable",
                };
                error(ErrorCode::Conflict, &format!("{first}, or give --accept-data-loss"))
                    .because(Reason::WouldLoseData)
            }
            Refusal::Behind { .. } => error(
                ErrorCode::Timeout,
                "remove the cause and repeat the command, or give --accept-data-loss",
            ),
            Refusal::NoCopy { .. } => error(ErrorCode::Conflict, ""),
            Refusal::Stalled { .. } => error(
                ErrorCode::Timeout,
                "it continues in the background; if the target is lost, repeat the command with \
                 --accept-data-loss",
            ),
        }
    }
}

/// What the standby has.
pub(super) struct Copied {
    /// The state that the catalogue records. The standby has this state or a later one.
    pub(super) recorded: Option<Held>,
    /// The time that its engine has reported, or 0.
    pub(super) reported_ms: u64,
    pub(super) error: Option<String>,
}

impl Copied {
    /// The time of the standby's state, if it has a complete one. The time is 0 if it is not known.
    fn time_ms(&self) -> Option<u64> {
        match (self.recorded.as_ref()?, self.reported_ms) {
            (held, 0) => (held.position != Position::Unknown).then(|| unless_future(held.time_ms)),
            (_, reported_ms) => Some(reported_ms),
        }
    }
}

/// What the target has.
pub(super) struct Stored {
    pub(super) timeline: Timeline,
    /// The ids of the lines of other copies of the old cluster, and the time of their last write.
    pub(super) other_lines: (Vec<String>, u64),
}

/// What a promotion would keep if it takes over the stored volume.
pub(super) struct Assessment {
    prediction: Promotion,
    remedy: Remedy,
    /// Why the standby does not have the predicted state yet, or `None` if it has.
    pub(super) delay: Option<String>,
    /// The source's settings, which the promoted volume replaces in the target.
    former: FormerSettings,
}

impl Assessment {
    /// Whether the standby has yet to reach a lossless state, and the request has patience left.
    pub(super) fn is_worth_waiting(&self, waited: Duration, patience: Option<Duration>) -> bool {
        self.prediction.complete && self.delay.is_some() && patience.is_none_or(|it| waited < it)
    }
}

/// `copied` must have been observed before the target was read.
pub(super) fn assess(
    copied: &Copied,
    stored: &Stored,
    latest: &Point,
    (target, level): (&TargetName, FeatureLevel),
) -> Assessment {
    let (held_ms, timeline) = (copied.time_ms().unwrap_or(0), &stored.timeline);
    let complete = latest.stopped && held_ms <= latest.time_ms && target_has_every_write(timeline);
    let mut prediction = describe(false, latest.time_ms.max(held_ms), complete);
    if let Some(head_ms) = timeline.unrestorable_after(latest) {
        let time = format_time(head_ms);
        prediction.summary +=
            &format!(". It has shipped writes up to {time}, which need a complete base backup");
    }
    let mut remedy = Remedy::Detach;
    if let Some(problem) = timeline.problems().first().filter(|_| !complete) {
        prediction.summary += &format!(". The target is damaged ({problem})");
        remedy = Remedy::Verify;
    }
    if note_other_lines(stored, &mut prediction) {
        remedy = Remedy::PurgeOtherLine;
    }
    // An engine of an earlier release does not record its position on request.
    let has_reached = copied.recorded.as_ref().is_some_and(|it| it.has_reached(latest, timeline))
        || level < FeatureLevel::V7 && held_ms > 0 && held_ms == latest.time_ms;
    let delay = (!has_reached).then(|| "it is still copying".to_owned());
    let former = FormerSettings::stored(target, &stored_settings(&timeline.root));
    Assessment { prediction, remedy, delay, former }
}

#[derive(Debug)]
pub(super) enum Plan {
    /// The answer to a dry run.
    Predict(Promotion),
    /// The standby takes over the stored volume, whose source had these settings.
    TakeOver(FormerSettings),
}

pub(super) fn with_target(
    name: &str,
    request: Request,
    found: Assessment,
) -> Result<Plan, Refusal> {
    let Assessment { mut prediction, remedy, delay, former } = found;
    if request.dry_run {
        if prediction.complete && delay.is_some() {
            prediction.summary += ". The standby has yet to read the last writes from the target";
        }
        return Ok(Plan::Predict(prediction));
    }
    match delay {
        _ if request.may_lose() => Ok(Plan::TakeOver(former)),
        _ if !prediction.complete => {
            Err(Refusal::WouldLoseData { summary: prediction.summary, remedy })
        }
        Some(cause) => Err(Refusal::Behind { name: name.to_owned(), cause }),
        None => Ok(Plan::TakeOver(former)),
    }
}

/// Decides without the target, which is unusable because of `cause`. Returns the answer to a dry run,
/// or `None` if the standby is to be released with the state that it has.
pub(super) fn without_target(
    name: &str,
    request: Request,
    copied: Copied,
    cause: String,
) -> Result<Option<Promotion>, Refusal> {
    let Some(held_ms) = copied.time_ms() else {
        let cause = copied.error.unwrap_or(cause);
        return Err(Refusal::NoCopy { name: name.to_owned(), cause });
    };
    let mut prediction = describe(false, held_ms, false);
    prediction.summary += &format!(". It cannot take its backups over ({cause})");
    let remedy = Remedy::RepairTarget;
    match (request.dry_run, request.accept_data_loss) {
        (true, _) => Ok(Some(prediction)),
        (false, true) => Ok(None),
        (false, false) => Err(Refusal::WouldLoseData { summary: prediction.summary, remedy }),
    }
}

/// The standby's `report` as a waiting promotion sees it. A withdrawn request counts as a failure.
pub(super) fn progress(volume: &Volume, report: Option<TransferReport>) -> Option<TransferReport> {
    if wants_promotion(volume) || is_released(volume) {
        return report;
    }
    report.map(|it| TransferReport { error: Some("the request was withdrawn".to_owned()), ..it })
}

/// Reports which writes a promotion has kept. The old cluster may have shipped more between the
/// assessment and the fence. `is_owner` says whether the volume has taken its stored volume over, and
/// `stored` is absent otherwise.
pub(super) fn result(held_ms: Option<u64>, stored: Option<&Stored>, is_owner: bool) -> Promotion {
    if let Some(stored) = stored
        && let Some((until_ms, complete)) = stored.timeline.root.taken_over
        && held_ms.is_none_or(|held_ms| held_ms == until_ms)
    {
        let mut result =
            describe(true, until_ms, complete && target_has_every_write(&stored.timeline));
        note_other_lines(stored, &mut result);
        return result;
    }
    let mut result = describe(true, held_ms.unwrap_or(0), false);
    if !is_owner {
        result.summary += &format!(
            ". It has not taken its backups over, so the old cluster can still write to them, and \
             this volume needs backups and protection of its own; {SET_AGAIN}"
        );
    }
    result
}

/// Names the lines of other copies of the old cluster. The target cannot tell which copy was in
/// production, so the promotion is not complete if one has gone on for longer (ADR 0123). Returns
/// whether that has changed the verdict.
fn note_other_lines(stored: &Stored, promotion: &mut Promotion) -> bool {
    let (others, written_ms) = &stored.other_lines;
    let is_overtaken = promotion.complete && *written_ms > promotion.until_ms;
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

#[cfg(test)]
mod tests {
    use super::*;

    fn request([dry_run, accept_data_loss, is_repeated]: [u8; 3]) -> Request {
        Request {
            dry_run: dry_run > 0,
            accept_data_loss: accept_data_loss > 0,
            is_repeated: is_repeated > 0,
        }
    }

    #[test]
    fn a_standby_that_lacks_writes_is_promoted_only_with_consent() {
        for (flags, complete, is_copying, expected) in [
            ([0, 0, 0], true, false, "Ok(TakeOver"),
            ([0, 0, 0], true, true, "Err(Behind"),
            ([0, 0, 0], false, true, "Err(WouldLoseData"),
            ([0, 1, 0], false, true, "Ok(TakeOver"),
            ([0, 0, 1], false, true, "Ok(TakeOver"),
            ([1, 1, 1], true, false, "Ok(Predict"),
        ] {
            let (prediction, delay) = (describe(false, 1, complete), is_copying.then(String::new));
            let former = FormerSettings::default();
            let found = Assessment { prediction, remedy: Remedy::Detach, delay, former };
            let plan = format!("{:?}", with_target("db", request(flags), found));
            assert!(plan.starts_with(expected), "{flags:?} {complete} {is_copying}: {plan}");
        }
    }

    #[test]
    fn a_request_waits_only_for_a_lossless_state_and_within_its_patience() {
        let second = Duration::from_secs(1);
        for (complete, is_copying, patience, expected) in [
            (true, true, None, true),
            (true, true, Some(2 * second), true),
            (true, true, Some(second), false),
            (true, false, None, false),
            (false, true, None, false),
        ] {
            let (prediction, delay) = (describe(false, 1, complete), is_copying.then(String::new));
            let former = FormerSettings::default();
            let found = Assessment { prediction, remedy: Remedy::Detach, delay, former };
            assert_eq!(found.is_worth_waiting(second, patience), expected);
        }
    }

    #[test]
    fn without_its_target_a_standby_needs_a_complete_copy_and_new_consent() {
        let plan = |flags, reported_ms| {
            let copied = Copied { recorded: Some(Held::parse("")), reported_ms, error: None };
            without_target("db", request(flags), copied, String::new())
        };
        assert_eq!(plan([0, 1, 0], 5), Ok(None));
        assert_eq!(plan([1, 0, 0], 5).unwrap().unwrap().until_ms, 5);
        assert!(matches!(plan([0, 0, 1], 5), Err(Refusal::WouldLoseData { .. })));
        assert!(matches!(plan([0, 1, 0], 0), Err(Refusal::NoCopy { .. })));
    }
}
