//! Follows the steps of the engines' clocks from run to run. A step that undoes an earlier one
//! contradicts every date between the two.

use super::SILENCE_MAX_MS;
use crate::{
    Result, Timeline,
    clock::{SKEW_MS, is_future},
    damage::{unless_lost, unless_unusable},
    root::{Mark, Run},
};
use std::borrow::Cow;

/// Evidence that the clock of the log's last run was behind, although no run has followed it.
#[derive(Clone, Copy)]
pub(crate) struct Correction {
    run: u64,
    /// The [`Run::clock_offset_ms`] of the earlier run whose clock was right.
    clock_offset_ms: i64,
}

/// How far the clocks of two runs are apart.
fn distance_ms(one: &Run, other: &Run) -> u64 {
    one.clock_offset_ms.abs_diff(other.clock_offset_ms)
}

/// The runs, in order, without those whose clock was stepped away before them and back after them.
pub(super) fn uncorrected(runs: &[Run]) -> Vec<&Run> {
    let Some(newest) = runs.last() else { return Vec::new() };
    let error_ms = |run: &Run| distance_ms(run, newest);
    let mut kept: Vec<&Run> = Vec::new();
    for run in runs {
        // A return to an earlier clock corrects the runs in between, unless the newest clock is at
        // least as near to one of them as this clock is.
        if let Some(same_clock) = kept.iter().rposition(|it| distance_ms(it, run) <= SKEW_MS)
            && kept[same_clock + 1..].iter().all(|it| distance_ms(it, run) < error_ms(it))
        {
            kept.truncate(same_clock + 1);
        }
        let has_stepped_away =
            kept.iter().any(|it| error_ms(run).saturating_sub(error_ms(it)) > SKEW_MS);
        if !has_stepped_away {
            kept.push(run);
        }
    }
    kept
}

impl Timeline {
    /// Finds out whether the log has ended while its clock was behind. The present cannot show that
    /// alone, because it also passes the earlier dates if the clock was set back for good. The
    /// store's date of the last object must therefore agree with the earlier clock too.
    pub(crate) async fn find_correction(&self) -> Result<Option<Correction>> {
        let has_dated_object = |run: &&Run| run.start.next < run.head.next && run.head.time_ms > 0;
        let Some(last) = self.runs.last().filter(has_dated_object) else { return Ok(None) };
        let shown_by = |reading_ms: u64| {
            let silence_ms = reading_ms.saturating_sub(last.head.time_ms);
            let clock_offset_ms = self.resumed_offset_ms(last, silence_ms)?;
            let is_other_clock = clock_offset_ms.abs_diff(last.clock_offset_ms) > SKEW_MS;
            is_other_clock.then_some(Correction { run: last.id, clock_offset_ms })
        };
        let target = &self.repository.target;
        let present_ms = target.present_ms();
        if shown_by(present_ms).is_none() {
            return Ok(None);
        }
        let written = target.modified_ms(&self.repository.log_name(last.head.next - 1)).await;
        let written_ms = unless_unusable(written)?.ok().flatten();
        Ok(written_ms.and_then(|written_ms| shown_by(written_ms.min(present_ms))))
    }

    /// The runs, followed by one without an id or a date that stands for the [`Correction`].
    pub(super) fn corrected_runs(&self) -> Cow<'_, [Run]> {
        let mut runs = Cow::from(&self.runs[..]);
        // The view of a line may end with another run.
        if let Some((last, Correction { clock_offset_ms, .. })) =
            self.runs.last().zip(self.correction).filter(|(last, it)| last.id == it.run)
        {
            let start = Mark { time_ms: 0, ..last.head };
            runs.to_mut().push(Run { id: 0, start, head: start, clock_offset_ms, ..last.clone() });
        }
        runs
    }

    /// Estimates [`Run::clock_offset_ms`] for a new shipper whose first change has the date
    /// `start_ms`. No monotonic clock connects that shipper with its predecessor.
    pub(crate) async fn clock_offset_at(&self, start_ms: u64) -> Result<i64> {
        let Some(last) = self.runs.last() else { return Ok(0) };
        if start_ms > 0 && is_future(last.head.time_ms, start_ms) {
            let step_ms = last.head.time_ms - start_ms;
            return Ok(last.clock_offset_ms.saturating_sub_unsigned(step_ms));
        }
        let silence_ms = start_ms.saturating_sub(last.head.time_ms);
        if let Some(offset_ms) = self.resumed_offset_ms(last, silence_ms) {
            return Ok(offset_ms);
        }
        let step_ms = self.excess_silence_ms(last.head, silence_ms).await?;
        Ok(last.clock_offset_ms.saturating_add_unsigned(step_ms))
    }

    /// The clock offset of an earlier run, if the clock of `last` was behind it and the silence since
    /// `last` is long enough to contain the correction.
    fn resumed_offset_ms(&self, last: &Run, silence_ms: u64) -> Option<i64> {
        let limits = self.limits();
        let resumed = self.runs.iter().rfind(|run| {
            let was_ahead = limits.contains_key(&run.id) && run.head.time_ms > last.head.time_ms;
            was_ahead && !is_future(distance_ms(run, last), silence_ms)
        })?;
        (resumed.clock_offset_ms != last.clock_offset_ms).then_some(resumed.clock_offset_ms)
    }

    /// Compares `silence_ms`, the time since `head` by the engines' clocks, with the age of the last log
    /// object by the store's clock. Returns the excess, which means that one of the engines has a wrong
    /// clock. Returns 0 if a late upload can explain the difference.
    async fn excess_silence_ms(&self, head: Mark, silence_ms: u64) -> Result<u64> {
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
}
