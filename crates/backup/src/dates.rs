//! Decides which dates in a repository can be relied on (ADR 0088).
//!
//! **The rule: a date is valid unless a clock that was read afterwards contradicts it.** The log
//! gives the order of the readings, so the rule needs no correct clock.
//!
//! A step of the engine's clock ends a run, so dates ascend within each run. The later readings are
//! the starts of later runs and the present. The earliest of them is the run's *horizon*, and a date
//! beyond it is invalid. Two modules find the contradictions that this comparison cannot show:
//!
//! - [`steps`] finds the runs whose clock was corrected afterwards. They have no valid date at all.
//!   If the log ends before the correction, the store's date of its last object shows it.
//! - [`leaps`] finds the times that a clock skipped without ending its run.

mod leaps;
mod steps;

use crate::{Backup, Point, Purpose, Timeline, clock::is_future, root::Run};
use std::collections::BTreeMap;
pub(crate) use steps::Correction;

/// An engine leaves a date in the log once a minute. In a log of release 0.6, a longer silence may
/// be a step of its clock.
const SILENCE_MAX_MS: u64 = 90_000;

/// The clock readings against which the rule checks dates.
struct Horizons {
    present_ms: u64,
    /// See [`Timeline::limits`].
    limits: BTreeMap<u64, u64>,
}

impl Horizons {
    /// The horizon of a run, or `None` if it has no valid date.
    fn of_run(&self, run: u64) -> Option<u64> {
        self.limits.get(&run).map(|limit_ms| self.present_ms.min(*limit_ms))
    }

    fn is_valid_in_run(&self, run: u64, date_ms: u64) -> bool {
        self.of_run(run).is_some_and(|horizon_ms| !is_future(date_ms, horizon_ms))
    }

    /// Applies the rule with the present alone, which is all that is known to follow a backup.
    fn has_passed(&self, date_ms: u64) -> bool {
        !is_future(date_ms, self.present_ms)
    }
}

/// See [`Timeline::limits`].
fn limits_of(runs: &[Run]) -> BTreeMap<u64, u64> {
    let (mut limits, mut limit_ms) = (BTreeMap::new(), u64::MAX);
    for run in steps::uncorrected(runs).into_iter().rev() {
        limits.insert(run.id, limit_ms);
        // An engine that had no lease starts its run without a time.
        if run.start.time_ms > 0 {
            limit_ms = limit_ms.min(run.start.time_ms);
        }
    }
    limits
}

impl Timeline {
    fn horizons(&self) -> Horizons {
        Horizons { present_ms: self.repository.target.present_ms(), limits: self.limits() }
    }

    /// The earliest start of a later run, by the id of each run that has valid dates.
    pub(crate) fn limits(&self) -> BTreeMap<u64, u64> {
        limits_of(&self.corrected_runs())
    }

    /// Whether the log has no later date than `time_ms`, apart from dates in the future.
    #[must_use]
    pub fn ends_by(&self, time_ms: u64) -> bool {
        let horizons = self.horizons();
        let mut ends = horizons.limits.keys().filter_map(|run| self.head_ms(*run));
        ends.all(|end_ms| end_ms <= time_ms || !horizons.has_passed(end_ms))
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
        // A correction only shows that dates are too early, and such a date is still a lower bound.
        let present_ms = self.repository.target.present_ms();
        let horizons = Horizons { present_ms, limits: limits_of(&self.runs) };
        // A base is dated after its snapshot, and a superseded backup may lack the writes of another
        // owner, so their dates do not prove which writes they have.
        let proves = |it: &Backup| {
            it.purpose != Purpose::Base
                && self.root.is_current(it)
                && horizons.has_passed(it.taken_ms)
        };
        let (lsn, is_proven) = match &point.log {
            Some(log) => (log.last_lsn, horizons.is_valid_in_run(log.run, point.time_ms)),
            None => (base.lsn, proves(base)),
        };
        if is_proven {
            return point.time_ms;
        }
        let parts = self.parts();
        let log_dates = parts
            .iter()
            .filter(|run| run.history == base.history)
            .flat_map(|run| [(run.id, run.start), (run.id, run.head)])
            .filter(|(run, mark)| mark.lsn <= lsn && horizons.is_valid_in_run(*run, mark.time_ms))
            .map(|(_, mark)| mark.time_ms);
        let older_backups =
            self.root.backups.iter().filter(|it| it.history == base.history && it.lsn <= lsn);
        let backup_dates = older_backups.filter(|it| proves(it)).map(|it| it.taken_ms);
        log_dates.chain(backup_dates).max().unwrap_or(0)
    }
}
