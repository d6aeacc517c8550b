//! Finds the times that a clock skipped within a run. The writes of those times carry later dates,
//! so a restore to one of them would lack acknowledged writes.

use super::SILENCE_MAX_MS;
use crate::{
    Change, Error, Result, Timeline, clock::is_future, damage::unless_lost, log::Summary, root::Run,
};
use std::collections::BTreeMap;

/// A log object's number, summary and changes.
type NumberedObject<'a> = (u64, &'a Summary, &'a [Change]);

/// Two consecutive dates in a log, whose distance is not elapsed time.
struct Leap {
    from_ms: u64,
    to_ms: u64,
}

impl Timeline {
    /// The horizon of `run`, or the present if it has none.
    fn horizon_ms(&self, run: u64) -> u64 {
        let horizons = self.horizons();
        horizons.of_run(run).unwrap_or(horizons.present_ms)
    }

    /// For each run whose dates leap over its horizon, the last date before the leap, by the run's
    /// id. The times after it cannot be restored, so they are not offered.
    pub(crate) async fn find_leaps(&self) -> Result<BTreeMap<u64, u64>> {
        let mut leaps = BTreeMap::new();
        for part in self.parts() {
            let horizon_ms = self.horizon_ms(part.id);
            let crosses_horizon = part.start.next < part.head.next
                && part.start.time_ms <= horizon_ms
                && is_future(part.head.time_ms, horizon_ms);
            if !crosses_horizon {
                continue;
            }
            let find = async {
                let end = self.repository.search(&part, |mark| mark.time_ms > horizon_ms).await?;
                let (object, changes) = self.repository.log_object(end.next - 1).await?;
                self.leap_across(&part, (end.next - 1, &object.summary, &changes), horizon_ms).await
            };
            // A lost object becomes a hole at the next check, which ends the part.
            if let Ok(Some(Leap { from_ms, .. })) = unless_lost(find.await)? {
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
        (number, summary, changes): NumberedObject<'_>,
        time_ms: u64,
    ) -> Result<Option<Leap>> {
        let previous = match number > part.start.next {
            true => unless_lost(self.repository.summary(number - 1).await)?.ok(),
            false => None,
        };
        let before_ms = previous.map_or(part.start.time_ms, |it| it.until_ms);
        let dates = || changes.iter().map(|it| it.time_ms).chain([before_ms, summary.until_ms]);
        let from_ms = dates().filter(|it| *it <= time_ms).max().unwrap_or(time_ms);
        let to_ms = dates().filter(|it| *it >= time_ms).min().unwrap_or(time_ms);
        let (head_ms, horizon_ms) = (self.head_ms(part.id).unwrap_or(0), self.horizon_ms(part.id));
        let is_other_engine = previous.is_some_and(|it| it.epoch != summary.epoch);
        let has_leapt = match is_other_engine {
            // The gap at a failover is large enough to explain why the run ends beyond its horizon.
            true => is_future(head_ms, horizon_ms) && to_ms - from_ms >= head_ms - horizon_ms,
            // The engine did not watch its clock, so only a long silence reveals a step.
            false => !summary.is_steady && to_ms - from_ms > SILENCE_MAX_MS,
        };
        Ok(has_leapt.then_some(Leap { from_ms, to_ms }))
    }

    /// Refuses `time_ms` if the log object that covers it may have been dated by a clock that was
    /// ahead. Writes that were acknowledged before `time_ms` would then carry later dates.
    pub(crate) async fn check_date(
        &self,
        part: &Run,
        object @ (_, summary, _): NumberedObject<'_>,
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
        } else if let Some(Leap { from_ms, to_ms }) =
            self.leap_across(part, object, time_ms).await?
        {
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
