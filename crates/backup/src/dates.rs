//! Decides which dates in a repository can be relied on (ADR 0088).
//!
//! A step of the engine's clock ends a run, so times ascend within each run. The dates of different
//! runs can contradict the order of those runs, and a contradicted date is never restored to.

use crate::{
    Change, Error, Point, Purpose, Result, Timeline,
    clock::{SKEW_MS, is_future},
    damage::unless_lost,
    log::Summary,
    root::{Mark, Run},
};
use std::collections::BTreeMap;

/// An engine leaves a date in the log once a minute. In a log of release 0.6, a longer silence may
/// be a step of its clock.
const SILENCE_MAX_MS: u64 = 90_000;

impl Timeline {
    /// The time up to which the dates of each run are valid, by its id. That is the earliest start
    /// of a later run. A run has no entry if the clock was stepped away before it and back after it.
    pub(crate) fn limits(&self) -> BTreeMap<u64, u64> {
        let current_ms = self.runs.last().map_or(0, |run| run.clock_offset_ms);
        let error_ms = |run: &Run| run.clock_offset_ms.abs_diff(current_ms);
        let mut dated: Vec<&Run> = Vec::new();
        for run in &self.runs {
            let distance_ms = |other: &Run| other.clock_offset_ms.abs_diff(run.clock_offset_ms);
            // The clock has come back to that of an earlier run. The runs in between were wrong, unless
            // they are nearer to the current clock than to this one.
            if let Some(same) = dated.iter().rposition(|it| distance_ms(it) <= SKEW_MS)
                && dated[same + 1..].iter().all(|it| distance_ms(it) < error_ms(it))
            {
                dated.truncate(same + 1);
            }
            if dated.iter().all(|it| error_ms(run).saturating_sub(error_ms(it)) <= SKEW_MS) {
                dated.push(run);
            }
        }
        let (mut limits, mut limit_ms) = (BTreeMap::new(), u64::MAX);
        for run in dated.into_iter().rev() {
            limits.insert(run.id, limit_ms);
            // An engine that had no lease starts its run without a time.
            if run.start.time_ms > 0 {
                limit_ms = limit_ms.min(run.start.time_ms);
            }
        }
        limits
    }

    /// Estimates [`Run::clock_offset_ms`] for a new shipper whose first change has the date
    /// `start_ms`. No monotonic clock connects that shipper with its predecessor.
    pub(crate) async fn clock_offset_at(&self, start_ms: u64) -> Result<i64> {
        let Some(last) = self.runs.last() else { return Ok(0) };
        if start_ms > 0 && is_future(last.head.time_ms, start_ms) {
            let step_ms = last.head.time_ms - start_ms;
            return Ok(last.clock_offset_ms.saturating_sub_unsigned(step_ms));
        }
        // The last run's clock was behind that of an earlier run, and has made up the difference.
        let (limits, leap_ms) = (self.limits(), start_ms.saturating_sub(last.head.time_ms));
        let is_resumed = |run: &&Run| {
            limits.contains_key(&run.id)
                && run.head.time_ms > last.head.time_ms
                && !is_future(run.clock_offset_ms.abs_diff(last.clock_offset_ms), leap_ms)
        };
        match self.runs.iter().rfind(is_resumed).map(|run| run.clock_offset_ms) {
            Some(offset_ms) if offset_ms != last.clock_offset_ms => Ok(offset_ms),
            _ => Ok(last
                .clock_offset_ms
                .saturating_add_unsigned(self.refuted_ms(last.head, leap_ms).await?)),
        }
    }

    /// Compares `silence_ms`, the time since `head` by the engines' clocks, with the age of the last log
    /// object by the store's clock. Returns the excess, which means that one of the engines has a wrong
    /// clock. Returns 0 if a late upload can explain the difference.
    async fn refuted_ms(&self, head: Mark, silence_ms: u64) -> Result<u64> {
        let Some(last) =
            head.next.checked_sub(1).filter(|_| head.time_ms > 0 && silence_ms > SILENCE_MAX_MS)
        else {
            return Ok(0);
        };
        let age = self.repository.target.age_ms(&self.repository.log_name(last)).await;
        Ok(match unless_lost(age)? {
            Ok(Some(age_ms)) if age_ms < silence_ms - SILENCE_MAX_MS => silence_ms - age_ms,
            _ => 0,
        })
    }

    /// Whether the log has no later date than `time_ms`, apart from dates in the future.
    #[must_use]
    pub fn ends_by(&self, time_ms: u64) -> bool {
        let now_ms = self.repository.target.present_ms();
        let mut ends = self.limits().into_keys().filter_map(|id| self.head_ms(id));
        ends.all(|end_ms| end_ms <= time_ms || is_future(end_ms, now_ms))
    }

    /// The date of `point` itself, if that is in the future.
    pub(crate) fn future_ms(&self, point: &Point) -> Option<u64> {
        let date_ms = match &point.log {
            Some(log) => self.head_ms(log.run),
            None => self.root.stored(point.backup).map(|backup| backup.taken_ms),
        };
        date_ms.filter(|date_ms| is_future(*date_ms, self.repository.target.present_ms()))
    }

    fn head_ms(&self, run: u64) -> Option<u64> {
        self.runs.iter().find(|it| it.id == run).map(|it| it.head.time_ms)
    }

    /// The time before which `point` is known to have every acknowledged write, or 0. If the point's
    /// own date does not prove that, the date of an older state does.
    pub(crate) fn covered_ms(&self, point: &Point) -> u64 {
        let Some(base) = self.root.stored(point.backup) else { return 0 };
        let (now_ms, limits) = (self.repository.target.present_ms(), self.limits());
        let is_valid = |run: u64, time_ms: u64| {
            limits.get(&run).is_some_and(|limit_ms| !is_future(time_ms, now_ms.min(*limit_ms)))
        };
        let (lsn, is_dated) = match &point.log {
            Some(log) => (log.last_lsn, is_valid(log.run, point.time_ms)),
            None => (base.lsn, base.purpose != Purpose::Base && !is_future(point.time_ms, now_ms)),
        };
        if is_dated {
            return point.time_ms;
        }
        let parts = self.parts();
        let runs = parts.iter().filter(|run| run.history == base.history);
        let logged = runs.flat_map(|run| [(run.id, run.start), (run.id, run.head)]);
        let logged = logged.filter(|(run, mark)| mark.lsn <= lsn && is_valid(*run, mark.time_ms));
        let backups = self.root.backups.iter().filter(|it| {
            it.purpose != Purpose::Base
                && it.history == base.history
                && it.lsn <= lsn
                && !is_future(it.taken_ms, now_ms)
        });
        let times = logged.map(|(_, mark)| mark.time_ms).chain(backups.map(|it| it.taken_ms));
        times.max().unwrap_or(0)
    }

    /// The latest date that a log object of `run` can plausibly have.
    fn plausible_ms(&self, run: u64) -> u64 {
        let now_ms = self.repository.target.present_ms();
        self.limits().get(&run).map_or(now_ms, |it| now_ms.min(*it))
    }

    /// For each run whose dates leap into the future, the last date before the leap, by the run's
    /// id. The times after it cannot be restored, so they are not offered.
    pub(crate) async fn find_leaps(&self) -> Result<BTreeMap<u64, u64>> {
        let mut leaps = BTreeMap::new();
        for part in self.parts() {
            let limit_ms = self.plausible_ms(part.id);
            let crosses_limit = part.start.next < part.head.next
                && part.start.time_ms <= limit_ms
                && is_future(part.head.time_ms, limit_ms);
            if !crosses_limit {
                continue;
            }
            let find = async {
                let end = self.repository.search(&part, |mark| mark.time_ms > limit_ms).await?;
                let (object, changes) = self.repository.log_object(end.next - 1).await?;
                self.leap_across(&part, (end.next - 1, &object.summary, &changes), limit_ms).await
            };
            // A lost object becomes a hole at the next check, which ends the part.
            if let Ok(Some((from_ms, _))) = unless_lost(find.await)? {
                leaps.insert(part.id, from_ms);
            }
        }
        Ok(leaps)
    }

    /// The dates before and after `time_ms` in the log object that covers it, if only a clock that
    /// was ahead explains their distance.
    async fn leap_across(
        &self,
        part: &Run,
        (number, summary, changes): (u64, &Summary, &[Change]),
        time_ms: u64,
    ) -> Result<Option<(u64, u64)>> {
        let previous = match number > part.start.next {
            true => unless_lost(self.repository.summary(number - 1).await)?.ok(),
            false => None,
        };
        let before_ms = previous.map_or(part.start.time_ms, |it| it.until_ms);
        let dates = || changes.iter().map(|it| it.time_ms).chain([before_ms, summary.until_ms]);
        let from_ms = dates().filter(|it| *it <= time_ms).max().unwrap_or(time_ms);
        let to_ms = dates().filter(|it| *it >= time_ms).min().unwrap_or(time_ms);
        let (head_ms, limit_ms) = (self.head_ms(part.id).unwrap_or(0), self.plausible_ms(part.id));
        let is_other_engine = previous.is_some_and(|it| it.epoch != summary.epoch);
        let has_leapt = match is_other_engine {
            true => is_future(head_ms, limit_ms) && to_ms - from_ms >= head_ms - limit_ms,
            false => !summary.is_steady && to_ms - from_ms > SILENCE_MAX_MS,
        };
        Ok(has_leapt.then_some((from_ms, to_ms)))
    }

    /// Refuses `time_ms` if the log object that covers it may have been dated by a clock that was
    /// ahead. Writes that were acknowledged before `time_ms` would then carry later dates.
    pub(crate) async fn check_date(
        &self,
        part: &Run,
        object @ (_, summary, _): (u64, &Summary, &[Change]),
        time_ms: u64,
    ) -> Result<()> {
        let (head_ms, now_ms) =
            (self.head_ms(part.id).unwrap_or(0), self.repository.target.present_ms());
        let is_ahead = summary.is_steady
            && self.runs.last().is_some_and(|run| run.id == part.id)
            && summary.epoch == self.head_epoch
            && is_future(head_ms, now_ms);
        let cause = if is_ahead {
            format!(
                "the log ends at {}, which is in the future, so the clock of this machine or of the \
                 volume's engine is wrong; correct that clock, or restore the newest state",
                show(head_ms)
            )
        } else if let Some((from_ms, to_ms)) = self.leap_across(part, object, time_ms).await? {
            format!(
                "the dates in the log leap from {} to {}, so the engine's clock may have been wrong; \
                 restore the first of these times, or the newest state",
                show(from_ms),
                show(to_ms)
            )
        } else {
            return Ok(());
        };
        Err(Error::NotRestorable(cause))
    }
}

fn show(time_ms: u64) -> String {
    let at = i64::try_from(time_ms).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    at.map_or_else(|| time_ms.to_string(), |at| format!("{at:.3}"))
}
