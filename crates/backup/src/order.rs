//! The order of a volume's states (ADR 0088). Within a history it is the order of their LSNs, and
//! across histories it is the order in which the root has received their backups.

use crate::{Backup, Point, Purpose, Root, root::Run};
use holdfast_types::HistoryId;

/// The number of failbacks whose abandoned states a root remembers, which bounds its size.
const FAILBACKS_MAX: usize = 256;

impl Backup {
    /// Whether `time_ms` lies between the snapshot and the upload. A user can back up a snapshot that
    /// predates a failover, and only its date shows that another history came in between. A clock
    /// that is far off cannot satisfy both bounds.
    pub(crate) fn was_overtaken_at(&self, time_ms: u64) -> bool {
        self.purpose == Purpose::Manual && self.taken_ms < time_ms && time_ms <= self.completed_ms
    }
}

impl Root {
    /// Notes that a volume with snapshots up to `last_lsn` takes the repository's state in place of
    /// its own. Whatever the repository lacks of its history is no ancestor of that state.
    pub(crate) fn abandon(&mut self, history: HistoryId, last_lsn: u64) {
        let backups = self.backups.iter().map(|backup| (backup.history, backup.lsn));
        let stored = backups.chain(self.runs.iter().map(|run| (run.history, run.head.lsn)));
        let received = stored.filter(|it| it.0 == history).map(|it| it.1).max();
        let lsns = received.map_or(0, |lsn| lsn.saturating_add(1))..=last_lsn;
        self.abandoned.extend((!lsns.is_empty()).then_some((history, lsns)));
        self.abandoned.drain(..self.abandoned.len().saturating_sub(FAILBACKS_MAX));
    }

    /// Adds a backup before the first one that has a newer state.
    pub(crate) fn insert(&mut self, backup: Backup) {
        self.superseded.retain(|id| self.backups.iter().any(|it| it.id == *id));
        let mut abandoned = self.abandoned.iter().filter(|it| it.0 == backup.history);
        if abandoned.any(|(_, lsns)| lsns.contains(&backup.lsn)) {
            self.superseded.insert(backup.id);
        }
        let is_older = |it: &Backup| it.history == backup.history && it.lsn <= backup.lsn;
        let is_newer = |it: &Backup| match it.history == backup.history {
            true => it.lsn > backup.lsn,
            false => backup.was_overtaken_at(it.taken_ms),
        };
        let first = self.backups.iter().rposition(is_older).map_or(0, |at| at + 1);
        let at = self.backups[first..].iter().position(is_newer);
        self.backups.insert(at.map_or(self.backups.len(), |at| first + at), backup);
    }

    /// Orders neighbouring backups of one history by LSN. Release 0.6 also consulted their dates.
    pub(crate) fn sort_backups(&mut self) {
        for backups in self.backups.chunk_by_mut(|a, b| a.history == b.history) {
            backups.sort_by_key(|backup| backup.lsn);
        }
    }

    /// A key that is greater for the backup with the newer state, or `None` if the root lacks it.
    pub(crate) fn age_rank(&self, id: u64) -> Option<(bool, usize)> {
        let at = self.backups.iter().position(|backup| backup.id == id)?;
        Some((self.is_current(&self.backups[at]), at))
    }

    /// The undeleted backup or base with the newest state, even if it is damaged.
    #[must_use]
    pub fn newest_backup(&self) -> Option<&Backup> {
        self.live().max_by_key(|backup| self.is_current(backup))
    }

    /// Whether `backup` has a newer state than `point`.
    pub(crate) fn is_newer(&self, backup: &Backup, point: &Point) -> bool {
        let replayed = self.stored(point.backup).zip(point.log.as_ref());
        let is_replayed = replayed.is_some_and(|(base, log)| {
            base.history == backup.history && backup.lsn <= log.last_lsn
        });
        !is_replayed && self.age_rank(backup.id) > self.age_rank(point.backup)
    }

    /// Whether the log of `run` reaches beyond `point`.
    pub(crate) fn is_beyond(&self, run: &Run, point: &Point) -> bool {
        let Some(base) = self.stored(point.backup) else { return false };
        match &point.log {
            Some(log) if log.run == run.id => run.head.next > log.objects.end,
            log if base.history == run.history => {
                run.head.lsn > log.as_ref().map_or(base.lsn, |log| log.last_lsn)
            }
            // A run without a base is beyond the point if its history has no backup at all, or the
            // point's log precedes it.
            log => match self.backups.iter().rfind(|it| run.has_base(it)) {
                Some(own) => self.age_rank(own.id) > self.age_rank(base.id),
                None => match log {
                    Some(log) => {
                        let precedes = |it: &Run| it.start.next <= run.start.next;
                        self.runs.iter().any(|it| it.id == log.run && precedes(it))
                    }
                    None => self.backups.iter().all(|it| it.history != run.history),
                },
            },
        }
    }
}
