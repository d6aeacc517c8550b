//! What a cluster remembers about its repositories. Nothing in a target refers to the newest root or
//! the last log object, so only an outside record shows that they were deleted.

use crate::{Promotion, Repository, Root, Target, root::Mark};
use holdfast_types::VolumeId;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The newest objects that a repository is known to have had. An outdated value is harmless.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Seen {
    /// The highest root number seen, or 0 if none.
    pub root: u64,
    /// The end of the log.
    pub log: Option<LogEnd>,
    /// The last promotion.
    pub promotion: Option<Promotion>,
}

/// A position that a run of the log has reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogEnd {
    pub(crate) run: u64,
    pub(crate) head: Mark,
}

impl Seen {
    /// Returns the last log object's number plus one, or 0 if no log was seen.
    #[must_use]
    pub fn log_next(&self) -> u64 {
        self.log.map_or(0, |end| end.head.next)
    }

    /// Whether an engine stopped at the end of the log, in which case the next object may not come
    /// for a long time.
    #[must_use]
    pub fn has_stopped(&self) -> bool {
        self.log.is_some_and(|end| end.head.stopped)
    }

    /// Combines two observations, keeping the newer root, log end and promotion.
    #[must_use]
    pub fn merge(self, other: Self) -> Self {
        let log = if other.log_next() > self.log_next() { other.log } else { self.log };
        let promotion =
            std::cmp::max_by_key(other.promotion, self.promotion, |it| Promotion::rank(*it));
        Self { root: self.root.max(other.root), log, promotion }
    }
}

/// Observes all readers and writers of a target. No method may block.
pub trait Witness: Send + Sync {
    /// Merges all observations of a repository that were passed to [`Self::saw`].
    fn seen(&self, repository: VolumeId) -> Seen;
    /// Notes objects that were just read or written.
    fn saw(&self, repository: VolumeId, seen: Seen);
    /// Notes the contents of the current root, which was just read or written.
    fn saw_root(&self, repository: VolumeId, number: u64, root: &Root);
    /// Notes an object that could not be read, for [`Check::suspects`](crate::Check::suspects). The
    /// collector may have deleted it as garbage.
    fn suspect(&self, repository: VolumeId, object: &str);
}

impl Target {
    /// Makes `witness` observe every repository that is opened from now on.
    #[must_use]
    pub fn with_witness(mut self, witness: Arc<dyn Witness>) -> Self {
        self.witness = Some(witness);
        self
    }

    pub(crate) fn suspect(&self, object: &str) {
        let id = object.split('/').nth(1).and_then(|id| id.parse().ok());
        if let Some((witness, id)) = self.witness.as_ref().zip(id) {
            witness.suspect(id, object);
        }
    }
}

impl Repository {
    /// Returns what the witness has seen. Call it before taking the listing that the result is
    /// compared with.
    pub(crate) fn seen(&self) -> Seen {
        self.target.witness.as_ref().map(|witness| witness.seen(self.id())).unwrap_or_default()
    }

    pub(crate) fn saw(&self, seen: Seen) {
        self.target.witness.iter().for_each(|witness| witness.saw(self.id(), seen));
    }

    pub(crate) fn saw_root(&self, number: u64, root: &Root) {
        self.target.witness.iter().for_each(|witness| witness.saw_root(self.id(), number, root));
    }

    pub(crate) fn saw_log(&self, log: Option<LogEnd>) {
        self.saw(Seen { log, ..Seen::default() });
    }
}
