//! How far a volume's log has come. Engines report this to the catalogue, so that later engines can
//! recognise a replica that was restored from an image (ADR 0102).

use crate::{Epoch, EpochSpan, Generation, HistoryId, Lsn, ReplicaId, StripeId};
use serde::{Deserialize, Serialize};

/// An engine's report, once it has committed the first record of its epoch. Log entries encode
/// these fields by position.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProgressReport {
    /// The stripe whose engine reports.
    pub stripe: StripeId,
    /// The history that the LSNs belong to.
    pub history: HistoryId,
    /// The generation of the replica set that the engine uses.
    pub generation: Generation,
    /// The engine's epoch, and the LSN of its first record.
    pub span: EpochSpan,
    /// The last committed record.
    pub commit: Lsn,
    /// The last committed record that each streaming voter holds durably.
    pub held: Vec<(ReplicaId, Lsn)>,
}

/// Lower bounds for the logs of a volume's replicas, which `Id` identifies. No crash takes an
/// undamaged log below them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProgressBounds<Id> {
    /// The epoch and LSN of a committed record.
    pub commit: (Epoch, Lsn),
    /// The LSN that each voter's log has reached.
    pub held: Vec<(Id, Lsn)>,
    /// The voters that are known to be rolled back, wherever their logs end.
    pub rolled_back: Vec<Id>,
}

impl<Id: Copy + PartialEq> ProgressBounds<Id> {
    /// The bounds of a volume whose progress was never recorded.
    pub const NONE: Self =
        Self { commit: (Epoch::ZERO, Lsn::ZERO), held: Vec::new(), rolled_back: Vec::new() };

    /// Whether a log that ends with this record can contain the committed one.
    #[must_use]
    pub fn is_reached_by(&self, last_epoch: Epoch, last: Lsn) -> bool {
        last_epoch >= self.commit.0 && last >= self.commit.1
    }

    /// Whether a replica whose log ends at `last` may lack records that it has acknowledged.
    #[must_use]
    pub fn is_rolled_back(&self, replica: Id, last: Lsn) -> bool {
        self.rolled_back.contains(&replica)
            || self.held.iter().any(|(id, held)| *id == replica && last < *held)
    }

    /// Translates the ids, and omits the replicas for which `to` has none.
    pub fn with_ids<To>(&self, to: impl Fn(Id) -> Option<To>) -> ProgressBounds<To> {
        ProgressBounds {
            commit: self.commit,
            held: self.held.iter().filter_map(|(id, lsn)| Some((to(*id)?, *lsn))).collect(),
            rolled_back: self.rolled_back.iter().filter_map(|id| to(*id)).collect(),
        }
    }
}
