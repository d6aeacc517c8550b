//! The record of unreadable objects, and its effect on what a repository can restore (ADR 0066).

use crate::{
    Backup, Error, Image, LogEnd, Point, Repository, Result, Root, Seen, Timeline,
    pack::PackId,
    root::{Mark, Run},
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
};

/// The maximum number of objects that a damage report lists.
pub(crate) const PROBLEMS_MAX: usize = 100;

/// What is wrong with an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Fault {
    Missing,
    Truncated,
    /// The object fails authentication or the store cannot read it, which a listing does not show.
    Corrupt,
}

impl Fault {
    pub(crate) fn of(error: &Error) -> Self {
        if matches!(error, Error::Missing(_)) { Self::Missing } else { Self::Corrupt }
    }
}

/// Turns a missing or damaged object into an inner `Err(Fault)`. All other errors stay in the outer
/// result.
pub(crate) fn unless_lost<T>(read: Result<T>) -> Result<Result<T, Fault>> {
    match read {
        Err(error) if error.is_data_loss() => Ok(Err(Fault::of(&error))),
        read => read.map(Ok),
    }
}

/// Like [`unless_lost`], but an object that the store cannot read counts as corrupt too. The caller
/// must give nothing up because of that fault.
pub(crate) fn unless_unusable<T>(read: Result<T>) -> Result<Result<T, Fault>> {
    match read {
        Err(Error::Unreadable(..)) => Ok(Err(Fault::Corrupt)),
        read => unless_lost(read),
    }
}

/// The damage in a repository. Each check replaces everything but `roots`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Damage {
    /// The roots that were unreadable while they were the newest, by number.
    pub(crate) roots: BTreeMap<u64, Fault>,
    pub(crate) packs: Vec<BadPack>,
    /// The ids of the backups and bases that need an unreadable chunk.
    pub(crate) backups: BTreeSet<u64>,
    /// The unreadable ranges of the log, in log order.
    pub(crate) holes: Vec<Hole>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BadPack {
    pub(crate) pack: PackId,
    pub(crate) fault: Fault,
    /// The range from the pack's first unreadable chunk to its last.
    pub(crate) bytes: Range<u64>,
}

/// Consecutive log objects that cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hole {
    pub(crate) run: u64,
    pub(crate) before: Mark,
    pub(crate) after: Mark,
    /// What is wrong with the first object.
    pub(crate) fault: Fault,
    /// Whether an operator has accepted the loss of this time range, which makes it an ordinary
    /// gap.
    pub(crate) accepted: bool,
}

impl Hole {
    pub(crate) fn is_in(&self, run: &Run) -> bool {
        self.run == run.id && self.after.next > run.start.next
    }
}

impl Damage {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn is_valid(&self) -> bool {
        self.holes.iter().all(|it| {
            it.before.next < it.after.next && it.after.next.max(it.after.lsn) < u64::MAX / 2
        })
    }
}

impl Root {
    /// Whether the root records any unreadable object, even one that nothing needs.
    #[must_use]
    pub fn records_damage(&self) -> bool {
        !self.damage.is_empty()
    }

    /// Whether the last check found that `backup` needs an unreadable object.
    #[must_use]
    pub fn is_damaged(&self, backup: &Backup) -> bool {
        self.damage.backups.contains(&backup.id)
    }

    /// The undeleted backups and bases that are not known to be damaged.
    pub(crate) fn intact(&self) -> impl DoubleEndedIterator<Item = &Backup> {
        self.live().filter(|backup| !self.is_damaged(backup))
    }

    /// Deletes the damaged backups, and accepts lost roots and log objects as permanently lost.
    pub(crate) fn accept_damage(&mut self, now_ms: u64) {
        for backup in self.backups.iter_mut().filter(|it| self.damage.backups.contains(&it.id)) {
            backup.deleted_ms.get_or_insert(now_ms);
        }
        self.damage.holes.iter_mut().for_each(|hole| hole.accepted = true);
        if !std::mem::take(&mut self.damage.roots).is_empty() {
            // Close all writers, because a lost root may have closed any of them. A writer that is
            // still running restarts.
            self.close_writers(|_| true);
            self.garbage += 1;
        }
    }
}

impl Repository {
    /// Fails if `root` replaces a lost root or descends from such a replacement.
    pub(crate) fn check_no_lost_root(&self, root: &Root) -> Result<()> {
        let Some((&number, &fault)) = root.damage.roots.last_key_value() else { return Ok(()) };
        Err(Error::LostRoot {
            object: self.target.url_of(&self.numbered("roots", number)),
            fault: if fault == Fault::Missing { "missing" } else { "damaged" },
            volume: self.id(),
        })
    }

    fn describe_fault(&self, name: &str, fault: Fault) -> Error {
        let object = self.target.url_of(name);
        let detail = match fault {
            Fault::Missing => return Error::Missing(object),
            Fault::Truncated => "it is truncated",
            Fault::Corrupt => {
                "it was truncated or altered, or the store has archived it or cannot read it"
            }
        };
        Error::Damaged { object, detail: detail.to_owned() }
    }
}

impl Timeline {
    /// Extends the open run to the furthest position that it is known to have reached. Unreadable
    /// objects before that position become holes, so that their numbers are not reused.
    pub(crate) async fn extend_to(mut self, seen: Seen) -> Result<Self> {
        self.next_free = self.next_free.max(seen.log_next());
        let Some(run) = self.runs.last_mut().filter(|run| !run.closed) else { return Ok(self) };
        if let Some(hole) =
            self.holes.last().filter(|it| it.run == run.id && it.after.next > run.head.next)
        {
            run.head = hole.after;
        }
        if let Some(end) = seen.log.filter(|it| it.run == run.id && it.head.next > run.head.next) {
            // Read the object before declaring a hole, because a network file system's listing can
            // be stale.
            match unless_lost(self.repository.summary(end.head.next - 1).await)? {
                Ok(summary) if summary.run != run.id => return Ok(self),
                Ok(summary) => self.head_epoch = summary.epoch,
                Err(fault) => {
                    let (before, after) = (run.head, end.head);
                    self.holes.push(Hole { run: run.id, before, after, fault, accepted: false });
                }
            }
            run.head = end.head;
        }
        self.next_free = self.next_free.max(run.head.next);
        self.unreadable_end.take_if(|_| run.head.next == self.next_free);
        self.repository.saw_log(Some(LogEnd { run: run.id, head: run.head }));
        Ok(self)
    }

    /// The runs, split at their holes. Each part is restorable from a base of its own.
    pub(crate) fn parts(&self) -> Vec<Run> {
        let mut parts = Vec::new();
        for run in &self.runs {
            let (first, mut start) = (parts.len(), run.start);
            for hole in
                self.holes.iter().filter(|it| it.is_in(run) && it.before.next < run.head.next)
            {
                if start.next <= hole.before.next {
                    parts.push(Run { start, head: hole.before, closed: true, ..run.clone() });
                }
                start = hole.after;
            }
            parts.extend((start.next <= run.head.next).then(|| Run { start, ..run.clone() }));
            // Holes have the dates of log objects, which exceed the head of a superseded owner's run.
            parts[first..].iter_mut().for_each(|part| part.limit_dates(run.head.time_ms));
        }
        parts
    }

    /// Returns the holes of `run` that make some time unrestorable, excluding holes that an
    /// operator has accepted.
    fn harmful_holes<'a>(&'a self, run: &'a Run) -> impl Iterator<Item = &'a Hole> {
        self.holes.iter().filter(move |hole| {
            hole.is_in(run)
                && !hole.accepted
                && self.root.live().any(|base| run.has_base(base) && base.lsn <= hole.after.lsn)
        })
    }

    /// Returns an error if the timeline may be incomplete, because a root is lost or the end of the
    /// log is unreadable.
    #[must_use]
    pub fn uncertainty(&self) -> Option<Error> {
        self.repository.check_no_lost_root(&self.root).err().or_else(|| self.unreadable_end.clone())
    }

    /// Refuses a timeline that is empty only because its root is lost.
    ///
    /// # Errors
    /// The timeline is empty, and a root is lost.
    pub fn unless_all_lost(self) -> Result<Self> {
        self.uncertainty().filter(|_| self.root.is_empty()).map_or(Ok(self), Err)
    }

    /// The needed objects that are known to be unreadable. A hole is named by its first object.
    #[must_use]
    pub fn problems(&self) -> Vec<Error> {
        let Self { repository, root, .. } = self;
        let needs_packs = root.live().any(|backup| root.is_damaged(backup));
        let packs = root.damage.packs.iter().filter(|_| needs_packs);
        let packs = packs.map(|it| (repository.pack_name(it.pack), it.fault));
        let holes = self.runs.iter().flat_map(|run| self.harmful_holes(run));
        let holes = holes.map(|it| (repository.log_name(it.before.next), it.fault));
        let objects =
            packs.chain(holes).map(|(name, fault)| repository.describe_fault(&name, fault));
        self.uncertainty().into_iter().chain(objects).take(PROBLEMS_MAX).collect()
    }

    /// Returns the newest state, even if it is recorded as damaged, since its objects may have been
    /// put back. [`Self::latest`] would return an older state instead, which is wrong for a user
    /// who asked for the newest.
    ///
    /// # Errors
    /// The repository is empty, or the log of that state cannot be read.
    pub async fn newest(&self) -> Result<Point> {
        let intact = self.latest().await?;
        let damaged = || self.root.live().filter(|backup| self.root.is_damaged(backup));
        let has_lost_tail = |run: &Run| {
            self.root.is_beyond(run, &intact)
                && (self.harmful_holes(run).next().is_some()
                    || damaged().any(|it| run.has_base(it)))
        };
        let is_newer = |backup: &Backup| self.root.is_newer(backup, &intact);
        if !self.runs.iter().any(has_lost_tail) && !damaged().any(is_newer) {
            return Ok(intact);
        }
        let mut unaware = self.clone();
        unaware.holes.retain(|hole| hole.accepted);
        Arc::make_mut(&mut unaware.root).damage.backups.clear();
        let point = unaware.latest().await?;
        Image::open(&self.repository, point.clone()).await.map(|_| point)
    }
}
