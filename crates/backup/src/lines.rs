//! The lines of a volume whose machine was copied (ADR 0123).
//!
//! Two copies of one machine are the same owner. Once both are known to have continued, the *main
//! line* keeps the repository. The other line gets a repository of its own, and the states that it
//! has already stored stay where they are, under the new id.

mod split;
mod view;

pub use split::Rivals;

use crate::{Backup, Error, Result, Root, root::Mark};
use holdfast_types::{HistoryId, VolumeId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The number of changes of history that a root remembers, which bounds its size.
const SUCCESSORS_MAX: usize = 64;

/// What distinguishes the processes of two copies of one cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Process {
    /// The Unix time at which the process started.
    pub started_ms: u64,
    /// A number that rises whenever the cluster's catalogue is known to have lost changes.
    pub incarnation: u64,
}

/// What a root records about lines.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Lines {
    /// The histories that the owner has begun after an earlier one, oldest first, each with its
    /// writer's [`Process::incarnation`].
    pub(crate) successors: Vec<(HistoryId, u64)>,
    /// The [`Process::started_ms`] of the last writer.
    writer_started_ms: Option<u64>,
    /// The lines that have left this repository.
    others: Vec<Line>,
    /// The repository that this line has left.
    pub(crate) parent: Option<VolumeId>,
    /// The repository from which all related lines descend.
    first: Option<VolumeId>,
}

/// The states that another line has left in a repository.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Line {
    /// The repository in which the line continues.
    id: VolumeId,
    /// The histories whose writers belong to the line.
    histories: BTreeSet<HistoryId>,
    backups: BTreeSet<u64>,
    runs: BTreeSet<u64>,
    /// The runs that the line has continued, each with the position at which the main line ends.
    shared_runs: BTreeMap<u64, Mark>,
}

impl Root {
    /// The repository to which the writer of `history` must move, if its line has left this one.
    #[must_use]
    pub fn moved_to(&self, history: HistoryId) -> Option<VolumeId> {
        self.lines.others.iter().rfind(|it| it.histories.contains(&history)).map(|it| it.id)
    }

    /// The lines that have left this repository, and the one that this line has left.
    pub fn other_lines(&self) -> impl Iterator<Item = VolumeId> {
        self.lines.parent.into_iter().chain(self.lines.others.iter().map(|it| it.id))
    }

    /// An id that all lines of one volume share, or `None` if it has always had one line.
    #[must_use]
    pub fn first_line(&self) -> Option<VolumeId> {
        self.lines.first
    }

    /// Whether the backup or base with this id belongs to the repository's own line.
    #[must_use]
    pub fn is_on_main_line(&self, backup: u64) -> bool {
        self.lines.others.iter().all(|it| !it.backups.contains(&backup))
    }

    /// The undeleted backups and bases of the repository's own line.
    pub(crate) fn main_line(&self) -> impl DoubleEndedIterator<Item = &Backup> {
        self.live().filter(|it| self.is_on_main_line(it.id))
    }

    /// Whether the last writer has started after `process`, or is of a release that does not say.
    #[must_use]
    pub fn has_younger_writer(&self, process: Process) -> bool {
        self.lines.writer_started_ms.is_none_or(|started_ms| started_ms > process.started_ms)
    }

    fn has_history(&self, history: HistoryId) -> bool {
        self.backups.iter().any(|it| it.history == history) || self.has_log_of(history)
    }

    /// Notes that `process` is about to add a state of `history`, unless that line has left.
    pub(crate) fn admit(&mut self, history: HistoryId, process: Option<Process>) -> Result<()> {
        if self.moved_to(history).is_some() {
            return Err(Error::Superseded);
        }
        let Some(process) = process else { return Ok(()) };
        let has_states = !self.backups.is_empty() || !self.runs.is_empty();
        let is_successor = has_states && !self.has_history(history);
        let Lines { successors, writer_started_ms, .. } = &mut self.lines;
        *writer_started_ms = Some(process.started_ms);
        if is_successor && successors.iter().all(|it| it.0 != history) {
            successors.push((history, process.incarnation));
            successors.drain(..successors.len().saturating_sub(SUCCESSORS_MAX));
        }
        Ok(())
    }

    /// Deletes the states that the line `id` has left here.
    pub(crate) fn purge_line(&mut self, id: VolumeId, now_ms: u64) {
        let Some(line) = self.lines.others.iter_mut().find(|it| it.id == id) else { return };
        for backup in self.backups.iter_mut().filter(|it| line.backups.contains(&it.id)) {
            backup.deleted_ms.get_or_insert(now_ms);
        }
        for run in &mut self.runs {
            if let Some(end) = line.shared_runs.remove(&run.id) {
                run.head = std::cmp::max_by_key(run.start, end, |it| it.next);
                self.garbage += 1;
            }
        }
        line.shared_runs.clear();
    }
}
