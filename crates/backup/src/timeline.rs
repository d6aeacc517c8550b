//! The states that a repository can restore, and the objects that each one needs.

use crate::{
    Backup, Error, Purpose, Repository, Result, Root,
    damage::Hole,
    dates::Correction,
    overlay::LogRange,
    root::{Contents, Mark, Run},
};
use holdfast_types::{HistoryId, VolumeId};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, ops::RangeInclusive, sync::Arc};

/// A state of the volume: a backup, and the part of the log that is replayed on top of it. Reading it
/// needs no root, so it stays readable during the grace period after its backup's deletion.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Point {
    /// The state has every write that was acknowledged before this time, which is 0 if it is not
    /// known.
    pub time_ms: u64,
    /// The volume's size.
    pub size_bytes: u64,
    /// Whether the volume's engine stopped in this state, and no other is known to have followed it.
    pub stopped: bool,
    pub(crate) backup: u64,
    pub(crate) contents: Contents,
    pub(crate) log: Option<LogRange>,
}

impl Point {
    /// The data of the point's backup. Its logged changes can add to that.
    #[must_use]
    pub fn data_bytes(&self) -> u64 {
        self.contents.data_bytes()
    }

    /// Whether the point consists of this backup, and of the logged changes up to this LSN.
    #[must_use]
    pub fn has_data(&self, backup: u64, replayed_lsn: Option<u64>) -> bool {
        self.backup == backup && self.log.as_ref().map(|log| log.last_lsn) == replayed_lsn
    }
}

impl From<&Backup> for Point {
    fn from(backup: &Backup) -> Self {
        let Backup { id, taken_ms, size_bytes, contents, .. } = *backup;
        // A base is dated after its snapshot, so it may lack writes from before that date.
        let time_ms = if backup.purpose == Purpose::Base { 0 } else { taken_ms };
        Self { time_ms, size_bytes, stopped: false, backup: id, contents, log: None }
    }
}

/// A root, and the end of the log when it was read.
#[derive(Clone)]
pub struct Timeline {
    pub(crate) repository: Repository,
    /// The root from which the timeline was built.
    pub root: Arc<Root>,
    /// The root's runs, of which the open one has its current head.
    pub(crate) runs: Vec<Run>,
    /// The first unused number for a log object.
    pub(crate) next_free: u64,
    /// The epoch of the engine that wrote the open run's last object.
    pub(crate) head_epoch: u64,
    /// The root's holes, plus one for a lost log tail that the root does not record yet.
    pub(crate) holes: Vec<Hole>,
    /// Why an object after the open run's head, which may belong to that run, cannot be read.
    pub(crate) unreadable_end: Option<Error>,
    /// See [`Self::find_leaps`].
    pub(crate) leaps: BTreeMap<u64, u64>,
    /// See [`Self::find_correction`].
    pub(crate) correction: Option<Correction>,
    /// See [`Self::id`].
    pub(crate) line: VolumeId,
    /// The root with the states of all lines.
    pub(crate) whole: Arc<Root>,
    /// See [`Self::sections`].
    pub(crate) earlier: Option<Box<Self>>,
}

impl Repository {
    /// Reads the root, and finds the end of the log.
    ///
    /// # Errors
    /// The store fails, or the key is wrong.
    pub async fn timeline(&self) -> Result<Timeline> {
        let seen = self.seen();
        self.timeline_of(self.root().await?, seen).await
    }

    pub(crate) async fn timeline_of(&self, root: Arc<Root>, seen: crate::Seen) -> Result<Timeline> {
        let mut unreadable_end = None;
        let (mut runs, mut next_free, mut head_epoch) = (root.runs.clone(), root.log_floor, 0);
        if let Some(run) = runs.last_mut() {
            let listed = self.list_numbered("log", run.head.next).await?;
            next_free = next_free.max(listed.last().map_or(run.head.next, |(last, _)| last + 1));
            // Search backwards for the open run's last object, skipping fences, objects of stale
            // shippers and damaged objects.
            let candidates = if run.closed { &[] } else { &listed[..] };
            if let Some((absent, _)) =
                (run.head.next..).zip(candidates).find(|(at, it)| *at != it.0)
            {
                self.target.suspect(&self.log_name(absent));
            }
            for &(number, _) in candidates.iter().rev() {
                match self.summary(number).await {
                    Ok(summary) if summary.run == run.id => {
                        (run.head, head_epoch) = (summary.end(number), summary.epoch);
                        break;
                    }
                    Err(error) if !error.is_data_loss() => return Err(error),
                    Err(error) => unreadable_end = Some(error),
                    Ok(_) => {}
                }
            }
        }
        let (repository, holes) = (self.clone(), root.damage.holes.clone());
        let leaps = BTreeMap::new();
        let listed = Timeline {
            repository,
            line: self.id(),
            whole: root.clone(),
            earlier: None,
            root,
            runs,
            next_free,
            head_epoch,
            holes,
            unreadable_end,
            leaps,
            correction: None,
        };
        let mut timeline = listed.extend_to(seen).await?;
        if let Some(run) = timeline.runs.last_mut() {
            run.head.stopped &= timeline.root.waiting <= Some(timeline.head_epoch);
        }
        timeline.correction = timeline.find_correction().await?;
        timeline.leaps = timeline.find_leaps().await?;
        Ok(timeline)
    }

    /// Binary-searches `run` for the first position that satisfies `is_past`. The predicate must be
    /// monotonic, and true at the run's head.
    pub(crate) async fn search(
        &self,
        run: &Run,
        is_past: impl Fn(&Mark) -> bool + Send,
    ) -> Result<Mark> {
        let (mut low, mut high) = (run.start, run.head);
        if is_past(&low) {
            return Ok(low);
        }
        while low.next + 1 < high.next {
            let number = low.next.midpoint(high.next) - 1;
            let middle = self.summary(number).await?.end(number);
            *(if is_past(&middle) { &mut high } else { &mut low }) = middle;
        }
        Ok(high)
    }
}

impl Timeline {
    /// The times that the log can restore, oldest first (I16).
    #[must_use]
    pub fn spans(&self) -> Vec<RangeInclusive<u64>> {
        self.dated_parts().into_iter().map(|(_, span)| span).collect()
    }

    /// The parts of the log that can restore a time, each with those times.
    fn dated_parts(&self) -> Vec<(Run, RangeInclusive<u64>)> {
        let limits = self.limits();
        let dated = |run: Run| {
            let (from_ms, until_ms) = self.span(&run)?.into_inner();
            let limit_ms = *limits.get(&run.id)?;
            let span = from_ms..=until_ms.min(*self.leaps.get(&run.id).unwrap_or(&limit_ms));
            (!span.is_empty()).then_some((run, span))
        };
        self.parts().into_iter().filter_map(dated).collect()
    }

    /// Whether the log of the newest run has reached a base that does not come from a superseded
    /// owner.
    #[must_use]
    pub fn is_last_run_restorable(&self) -> bool {
        self.parts().last().is_some_and(|run| {
            self.span(run).is_some() && self.bases(run).any(|base| self.root.is_current(base))
        })
    }

    /// The intact bases that the log of `run` has reached.
    fn bases(&self, run: &Run) -> impl Iterator<Item = &Backup> {
        self.root.intact().filter(|it| run.has_base(it) && it.lsn <= run.head.lsn)
    }

    fn span(&self, run: &Run) -> Option<RangeInclusive<u64>> {
        let from_ms = self.bases(run).map(|base| base.taken_ms).min()?.max(run.start.time_ms);
        (from_ms <= run.head.time_ms).then_some(from_ms..=run.head.time_ms)
    }

    /// The last LSN of `history` in the log.
    #[must_use]
    pub fn logged_lsn(&self, history: HistoryId) -> Option<u64> {
        self.runs.iter().filter(|run| run.history == history).map(|run| run.head.lsn).max()
    }

    /// The time and the epoch of the last engine, if that stopped with all its writes shipped.
    #[must_use]
    pub fn stopped(&self) -> Option<(u64, u64)> {
        let run = self.runs.last().filter(|run| !run.closed && run.head.stopped)?;
        Some((run.head.time_ms, self.head_epoch))
    }

    /// The time that the log has reached, if it has changes after `latest` that cannot be restored.
    #[must_use]
    pub fn unrestorable_after(&self, latest: &Point) -> Option<u64> {
        self.runs.last().filter(|run| self.root.is_beyond(run, latest)).map(|run| run.head.time_ms)
    }

    /// The state at `time_ms`.
    ///
    /// # Errors
    /// No span contains that time, its date is in doubt, or the log cannot be read.
    pub async fn at(&self, time_ms: u64) -> Result<Point> {
        let refused = || Error::NotRestorable("the log does not cover that time".to_owned());
        let parts = self.dated_parts();
        let (run, _) = parts.iter().rfind(|(_, it)| it.contains(&time_ms)).ok_or_else(refused)?;
        // A base and the log are dated by different clocks, so a base's LSN can be ahead of the
        // log's position at the base's time. All writes in the base were sent before that time, so
        // the replay may end at the base's LSN instead.
        let bases = self.bases(run).filter(|base| base.taken_ms <= time_ms);
        let base_lsn = bases.map(|base| base.lsn).min().ok_or_else(refused)?;
        // Stop at the first object that reaches both bounds. Later objects can start with changes
        // from the same millisecond, but those changes were not acknowledged before `time_ms`.
        let is_past = |mark: &Mark| mark.time_ms >= time_ms && mark.lsn >= base_lsn;
        let mut end = self.repository.search(run, is_past).await?;
        if end.next > run.start.next {
            let (object, changes) = self.repository.log_object(end.next - 1).await?;
            self.check_date(run, (end.next - 1, &object.summary, &changes), time_ms).await?;
            if let Some(later) = changes.iter().find(|it| it.time_ms > time_ms && it.lsn > base_lsn)
            {
                (end.lsn, end.stopped) = (later.lsn - 1, false);
            }
        }
        self.replay(run, Mark { time_ms, ..end }).await?.ok_or_else(refused)
    }

    /// The newest state that is not known to be damaged, from the log or from a backup. If there is
    /// none, this is the newest backup.
    ///
    /// # Errors
    /// The repository is empty, or the log cannot be read.
    pub async fn latest(&self) -> Result<Point> {
        let (root, parts) = (&self.root, self.parts());
        let rank = |it: &Backup| (!root.is_damaged(it), root.is_current(it));
        let backup = root.live().max_by_key(|it| rank(it));
        let can_compete = |base: &Backup| Some(rank(base)) >= backup.map(rank);
        let run =
            parts.iter().rev().find(|run| root.base_of(run, run.head.lsn).is_some_and(can_compete));
        let is_in = |backup: &Backup, run: &Run| match backup.history == run.history {
            true => backup.lsn <= run.head.lsn,
            false => backup.was_overtaken_at(run.head.time_ms),
        };
        let logged = match run.filter(|run| backup.is_none_or(|backup| is_in(backup, run))) {
            Some(run) => self.replay(run, run.head).await?,
            None => None,
        };
        let empty = || Error::NotRestorable("the volume has no complete backup yet".to_owned());
        let point = logged.or(backup.map(Point::from)).ok_or_else(empty)?;
        Ok(Point { time_ms: self.covered_ms(&point), ..point })
    }

    /// The state at `end`, unless `run` has no base before it.
    pub(crate) async fn replay(&self, run: &Run, end: Mark) -> Result<Option<Point>> {
        let Some(base) = self.root.base_of(run, end.lsn) else { return Ok(None) };
        let first = self.first_object_after(run, base.lsn).await?.min(end.next);
        let size_bytes = match end.next > run.start.next {
            true => self.repository.summary(end.next - 1).await?.size_bytes,
            false => 0,
        };
        let (objects, after_lsn, last_lsn) = (first..end.next, base.lsn, end.lsn);
        Ok(Some(Point {
            time_ms: end.time_ms,
            size_bytes: size_bytes.max(base.size_bytes),
            stopped: end.stopped && !run.closed,
            log: Some(LogRange { run: run.id, objects, after_lsn, last_lsn }),
            ..base.into()
        }))
    }

    /// The number of the log object that has the LSN after `lsn`, or the run's end.
    pub(crate) async fn first_object_after(&self, run: &Run, lsn: u64) -> Result<u64> {
        if run.head.lsn <= lsn {
            return Ok(run.head.next);
        }
        let after = self.repository.search(run, |mark| mark.lsn > lsn).await?;
        Ok(after.next.saturating_sub(1).max(run.start.next))
    }
}
