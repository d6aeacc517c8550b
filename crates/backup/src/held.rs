//! The state that a standby holds.

use crate::{Point, Timeline};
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
        let base = timeline.root.backups.iter().find(|it| it.id == point.backup);
        let (position, lsn) = match &point.log {
            Some(log) => (Position::Log { run: log.run, next: log.objects.end }, log.last_lsn),
            None => (Position::Backup(point.backup), 0),
        };
        let version = base.map(|base| (base.history, base.lsn.max(lsn)));
        Self { position, time_ms: point.time_ms, backup: point.backup, version }
    }

    /// Compares by LSN within one history, so that clock skew does not matter, and by time across
    /// histories.
    pub(crate) fn is_newer_than(&self, other: &Self) -> bool {
        match self.version.zip(other.version) {
            Some((own, other)) if own.0 == other.0 => own.1 > other.1,
            Some(_) => self.time_ms > other.time_ms,
            None => false,
        }
    }
}
