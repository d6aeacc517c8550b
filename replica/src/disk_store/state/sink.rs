//! What a replica remembers of the catch-up that fills it.

use holdfast_types::Lsn;
use holdfast_wire::{catchup::SourceState, snapshot::FrozenMap};

/// The map that a replica's catch-up is filling.
#[derive(Debug, Default)]
pub(crate) enum SinkPass {
    /// The head, from a source without snapshots.
    #[default]
    None,
    Running(Box<RunningPass>),
    /// The last pass has ended, and no slots are accepted until the next one begins.
    Ended,
}

#[derive(Debug)]
pub(crate) struct RunningPass {
    pub(crate) serial: u64,
    /// The frozen map that is fetched, or `None` for the head.
    pub(crate) frozen: Option<FrozenMap>,
    /// For a staging head, an LSN that none of its slots exceeds.
    pub(crate) staged: Option<Lsn>,
    /// The source's applied LSN when it listed its maps.
    pub(crate) opened: Lsn,
}

impl SinkPass {
    pub(crate) fn is_of_frozen_map(&self) -> bool {
        matches!(self, Self::Running(pass) if pass.frozen.is_some())
    }

    /// Whether this pass was begun for a source in this state.
    pub(crate) fn is_for(&self, opened: &SourceState) -> bool {
        match self {
            Self::None => opened.maps.is_empty(),
            Self::Running(pass) => pass.opened == opened.applied,
            Self::Ended => false,
        }
    }

    /// Records that a slot as of `applied` was stored. Returns whether it went to a staging head.
    pub(crate) fn note_staged(&mut self, applied: Lsn) -> bool {
        let Self::Running(pass) = self else { return false };
        pass.staged.as_mut().map(|newest| *newest = applied.max(*newest)).is_some()
    }
}

/// The times that pace a replica's catch-ups, on the clock of the disk store.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SinkTimes {
    /// When the replica received its first and its latest slots.
    pub(crate) fetched_ms: Option<(u64, u64)>,
    /// A rebuild that did not fit starts again at this time.
    pub(crate) paused_until_ms: u64,
    /// When the last fetched slots were refused for lack of space, unless later ones were stored.
    pub(crate) refused_ms: Option<u64>,
    /// When the replica of a clone began to wait for its origin.
    pub(crate) awaits_origin_ms: Option<u64>,
}
