//! The state that a standby holds.

use crate::{Point, Timeline, is_future};
use holdfast_types::HistoryId;
use serde::{Deserialize, Serialize};

/// A standby's position in the shipped log. After a crash, the standby may also hold any of the
/// later changes of the same run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Position {
    /// The volume may hold anything.
    #[default]
    Unknown,
    /// The backup with this id.
    Backup(u64),
    /// A run up to a log object.
    Log {
        /// The run's id.
        run: u64,
        /// The number of the first object that is not applied.
        next: u64,
    },
}

/// A state of the source, described so that it can be compared after the repository has lost it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Held {
    /// The state's position in the repository.
    pub position: Position,
    /// The standby has every write that was acknowledged before this time. Zero means unknown.
    pub time_ms: u64,
    /// The id of the backup that the state equals, or on which the log was replayed.
    pub backup: u64,
    /// The state's history and LSN, unless only the position is known.
    pub(crate) version: Option<(HistoryId, u64)>,
}

impl From<Position> for Held {
    fn from(position: Position) -> Self {
        Self { position, ..Self::default() }
    }
}

impl Held {
    /// Decodes the JSON of a state, or of the bare position that release 0.5 stored.
    #[must_use]
    pub fn parse(json: &str) -> Self {
        let bare = |_| serde_json::from_str::<Position>(json).unwrap_or_default().into();
        serde_json::from_str(json).unwrap_or_else(bare)
    }

    pub(crate) fn of(point: &Point, timeline: &Timeline) -> Self {
        let base = timeline.root.stored(point.backup);
        let (position, lsn) = match &point.log {
            Some(log) => (Position::Log { run: log.run, next: log.objects.end }, log.last_lsn),
            None => (Position::Backup(point.backup), 0),
        };
        let version = base.map(|base| (base.history, base.lsn.max(lsn)));
        Self { position, time_ms: point.time_ms, backup: point.backup, version }
    }

    /// Whether the state is `point` or a newer one.
    #[must_use]
    pub fn has_reached(&self, point: &Point, timeline: &Timeline) -> bool {
        let goal = Self::of(point, timeline);
        match self.version.zip(goal.version) {
            _ if self.position == Position::Unknown => false,
            Some((own, other)) => own == other || self.is_newer_than(&goal, timeline),
            None => self.position == goal.position,
        }
    }

    /// Adopts the base of `other` if both are in one run, because the run's older bases expire.
    pub(crate) fn rebase(&mut self, other: &Self) {
        if let (Position::Log { run, next }, Position::Log { run: same, next: reached }) =
            (self.position, other.position)
            && run == same
            && next >= reached
        {
            self.backup = other.backup;
        }
    }

    /// Compares by LSN within one history, and by the order of the backups across histories. Dates
    /// are the only evidence once the repository has no trace of one of the states.
    pub(crate) fn is_newer_than(&self, other: &Self, timeline: &Timeline) -> bool {
        let (root, now_ms) = (&timeline.root, timeline.repository.target.present_ms());
        match self.version.zip(other.version) {
            // A standby follows the main line, whatever it has copied before the lines were split.
            _ if root.is_on_main_line(self.backup) != root.is_on_main_line(other.backup) => {
                root.is_on_main_line(self.backup)
            }
            Some((own, other)) if own.0 == other.0 => own.1 > other.1,
            Some(_) => match root.age_rank(self.backup).zip(root.age_rank(other.backup)) {
                Some((own, other)) => own > other,
                None => self.time_ms > other.time_ms && !is_future(self.time_ms, now_ms),
            },
            None => false,
        }
    }
}
