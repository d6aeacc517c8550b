//! Finds the states that another copy of the owner has written, and makes them a line of their own.

use super::{Line, Lines};
use crate::{
    Backup, Owner, Purpose, Repository, Result, Root, Timeline,
    damage::unless_lost,
    root::{Mark, Run},
};
use holdfast_types::{HistoryId, VolumeId};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
};

/// The evidence that another copy of the owner has written to a repository.
#[derive(Clone, Debug)]
pub struct Rivals {
    /// The histories under which the other copy writes.
    histories: BTreeSet<HistoryId>,
    /// A root whose states all belong to the own line.
    earlier: Arc<Root>,
    /// The ids of the backups that the own cluster has begun since.
    jobs: BTreeSet<u64>,
    /// The last epoch that the own cluster has granted.
    epoch: u64,
}

impl Rivals {
    /// Finds the histories that have taken over from `history`, although its volume still exists. A
    /// catalogue of a later `incarnation` than theirs may merely have forgotten them.
    #[must_use]
    pub fn succeeding(
        root: &Root,
        (history, incarnation): (HistoryId, u64),
        jobs: BTreeSet<u64>,
        epoch: u64,
    ) -> Option<Self> {
        let successors = &root.lines.successors;
        let own = successors.iter().position(|it| it.0 == history);
        let first = own.map(|at| at + 1).or(root.has_history(history).then_some(0))?;
        let later = successors[first..].iter().filter(|it| it.1 >= incarnation);
        let histories: BTreeSet<_> = later.map(|it| it.0).collect();
        (!histories.is_empty()).then(|| Self { histories, earlier: Arc::default(), jobs, epoch })
    }

    /// Finds the writes since `earlier` that come from none of the own `jobs` and epochs. Without a
    /// complete list of the jobs, only the log is compared.
    #[must_use]
    pub fn writing_since(
        root: &Root,
        earlier: Arc<Root>,
        jobs: Option<BTreeSet<u64>>,
        epoch: u64,
    ) -> Option<Self> {
        let all = || root.backups.iter().map(|it| it.id).collect();
        let (jobs, epoch) = (jobs.unwrap_or_else(all), epoch.max(earlier.epoch));
        let mut rivals = Self { histories: BTreeSet::new(), earlier, jobs, epoch };
        let unknown = root.main_line().filter(|it| !rivals.knows(it.id)).map(|it| it.history);
        let logged = root.runs.last().filter(|_| root.epoch > epoch).map(|it| it.history);
        rivals.histories = unknown.chain(logged).collect();
        (!rivals.histories.is_empty()).then_some(rivals)
    }

    /// Finds the backups that follow those of the own `jobs` in `history`, if all were completed while
    /// the own machine was `off`, and `is_foreign` says of each that the volume never had its state. A backup from a
    /// future that a rollback has lost is ahead of the volume instead.
    #[must_use]
    pub fn writing_before(
        root: &Root,
        (history, off): (HistoryId, Range<u64>),
        (jobs, epoch): (BTreeSet<u64>, u64),
        is_foreign: impl Fn(&Backup) -> bool,
    ) -> Option<Self> {
        let own = root.backups.iter().filter(|it| jobs.contains(&it.id));
        let own_ms = own.map(|it| it.completed_ms).max()?;
        let first = root.backups.iter().rposition(|it| jobs.contains(&it.id))? + 1;
        let mut earlier = root.clone();
        let later = earlier.backups.split_off(first);
        // The dates can only veto. The catalogue forgets old jobs, and a machine that has run since a
        // backup may have passed its position after a rollback.
        let is_theirs = |it: &Backup| {
            it.history == history
                && it.purpose != Purpose::Base
                && it.completed_ms > own_ms
                && off.contains(&it.completed_ms)
                && is_foreign(it)
        };
        let exists = later.iter().any(|it| it.deleted_ms.is_none());
        (exists && later.iter().all(is_theirs)).then(|| Self {
            histories: BTreeSet::from([history]),
            epoch: epoch.max(earlier.epoch),
            earlier: Arc::new(earlier),
            jobs,
        })
    }

    /// Whether the other copy writes under `history`. The own volume must leave such a history
    /// before the split, because two lines cannot be ordered by their LSNs.
    #[must_use]
    pub fn use_history(&self, history: HistoryId) -> bool {
        self.histories.contains(&history)
    }

    fn knows(&self, backup: u64) -> bool {
        self.jobs.contains(&backup) || self.earlier.stored(backup).is_some()
    }

    fn made(&self, root: &Root, backup: &Backup) -> bool {
        self.use_history(backup.history)
            && !self.knows(backup.id)
            && root.is_on_main_line(backup.id)
    }

    /// Whether the other copy has started `run`. `end` is where the own epochs end in it.
    fn started(&self, root: &Root, run: &Run, end: Option<Mark>) -> bool {
        let is_new = self.earlier.runs.iter().all(|it| it.id != run.id)
            && root.lines.others.iter().all(|it| !it.runs.contains(&run.id));
        let bases = || root.backups.iter().filter(|it| run.has_base(it));
        let has_only_their_bases =
            bases().next().is_some() && bases().all(|it| self.made(root, it));
        let is_their_history = !self.earlier.has_history(run.history)
            && root.backups.iter().all(|it| it.history != run.history || !self.knows(it.id));
        self.use_history(run.history)
            && is_new
            && (is_their_history || has_only_their_bases || end == Some(run.start))
    }

    /// Records the other copy's states as the line `id`. `ends` has the runs with later epochs.
    fn split(
        &self,
        root: &mut Root,
        id: VolumeId,
        timeline: &Timeline,
        ends: &BTreeMap<u64, Mark>,
    ) {
        let theirs: Vec<_> = root.backups.iter().filter(|it| self.made(root, it)).collect();
        let since_ms = theirs.iter().map(|it| it.completed_ms).min();
        let backups: BTreeSet<_> = theirs.iter().map(|it| it.id).collect();
        let started = |run: &&Run| self.started(root, run, ends.get(&run.id).copied());
        let runs: BTreeSet<_> = root.runs.iter().filter(started).map(|it| it.id).collect();
        let mut shared_runs = ends.clone();
        shared_runs.retain(|run, _| !runs.contains(run));

        if let Some(last) = root.runs.last().filter(|it| self.use_history(it.history)).cloned() {
            root.close_run(timeline.runs.iter().find(|it| it.id == last.id).unwrap_or(&last));
            (root.epoch, root.waiting) = (root.epoch.min(self.epoch), None);
        }
        root.close_writers(|writer| !self.jobs.contains(&writer.backup));
        root.superseded.extend(&backups);
        root.lines.successors.retain(|it| !self.use_history(it.0));
        let histories = self.histories.clone();
        root.lines.others.push(Line { id, histories, backups, runs, shared_runs });
        since_ms.into_iter().for_each(|since_ms| root.undo_retention(since_ms));
    }
}

impl Root {
    /// Brings back the scheduled backups that were deleted while two lines counted as one. Their
    /// schedule deletes them again if they are due.
    fn undo_retention(&mut self, since_ms: u64) {
        for at in (0..self.backups.len()).rev() {
            let backup = &self.backups[at];
            let has_expired = backup.schedule().is_some() && backup.deleted_ms >= Some(since_ms);
            if has_expired && !self.is_damaged(backup) && self.backup(&backup.name).is_none() {
                self.backups[at].deleted_ms = None;
            }
        }
    }
}

impl Repository {
    /// Makes the states of `rivals` the line `id`, whose writers can no longer write here, and lets
    /// `restore_settings` undo their settings. Returns `false` if another call has done so.
    ///
    /// # Errors
    /// The store fails, or the repository is not `owner`'s.
    pub async fn split(
        &self,
        owner: Owner,
        rivals: &Rivals,
        id: VolumeId,
        restore_settings: impl Fn(&mut serde_json::Value) + Sync,
    ) -> Result<bool> {
        let (timeline, mut ends) = (self.timeline().await?, BTreeMap::new());
        let had_ended =
            |run: &Run| rivals.earlier.runs.iter().any(|it| it.id == run.id && it.closed);
        for run in
            timeline.runs.iter().filter(|it| rivals.use_history(it.history) && !had_ended(it))
        {
            ends.extend(self.end_of_epoch(run, rivals.epoch).await?.map(|end| (run.id, end)));
        }
        // The line's repository comes first, so that no root names a line that cannot be found. A
        // crash in between leaves an empty repository, which no listing shows.
        let first = timeline.root.lines.first.or(Some(self.id()));
        let create = |root: &mut Root| {
            (root.owner, root.settings) = (Some(owner), timeline.root.settings.clone());
            root.lines = Lines { parent: Some(self.id()), first, ..Lines::default() };
            Ok(())
        };
        self.target.repository(id).update(create).await?;
        let split = |root: &mut Root| {
            root.check_owner(owner)?;
            if rivals.histories.iter().any(|it| root.moved_to(*it).is_none()) {
                rivals.split(root, id, &timeline, &ends);
                root.lines.first = first;
                restore_settings(&mut root.settings);
            }
            Ok(root.other_lines().any(|it| it == id))
        };
        let is_split = self.update(split).await?;
        if is_split && timeline.runs.last().is_some_and(|it| rivals.use_history(it.history)) {
            self.fence(timeline.next_free).await?;
        }
        Ok(is_split)
    }

    /// The position in `run` after which later epochs than `epoch` have written, if any has. An
    /// unreadable object counts as theirs.
    async fn end_of_epoch(&self, run: &Run, epoch: u64) -> Result<Option<Mark>> {
        let (mut end, mut high) = (run.start, run.head.next);
        while end.next < high {
            let number = end.next.midpoint(high);
            match unless_lost(self.summary(number).await)? {
                Ok(summary) if summary.epoch <= epoch => end = summary.end(number),
                _ => high = number,
            }
        }
        Ok((end.next < run.head.next).then_some(end))
    }
}
