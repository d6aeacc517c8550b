//! The stored setting `as_of`, which says when and by whom a volume's settings were written.

use super::Backups;
use holdfast_api::types::CataloguePosition;
use holdfast_local::clock::now_ms;
use serde::{Deserialize, Serialize};

/// The cluster's clock has whole seconds, so a node that differs by this much may still be right.
const SKEW_MAX_S: u64 = 1;

/// A [`CataloguePosition`], and what only the writers of a stored volume need to know about it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Stamp {
    #[serde(flatten)]
    position: CataloguePosition,
    /// The volume's trash version, which shows whether it has had its name without interruption.
    #[serde(default)]
    trash_version: u32,
}

impl Stamp {
    /// This node's place in the catalogue's changes. Call it before reading the catalogue, so that a
    /// volume never gets a position after its deletion.
    pub(super) fn now(backups: &Backups) -> Self {
        let status = backups.cluster.meta.status();
        let cluster = status.cluster.map(|id| id.to_string()).unwrap_or_default();
        let written_ms = Some(steady_ms(backups));
        let position = CataloguePosition {
            sequence: format!("{cluster}/{}", backups.cluster.last_gap().0),
            index: status.last_applied,
            since: Some(status.last_applied),
            since_ms: written_ms,
            first_ms: written_ms,
            written_ms,
            writer_started_ms: Some(backups.targets.process().started_ms),
        };
        Self { position, trash_version: 0 }
    }

    /// The stamp of stored `settings`. Those of a release before 0.8 get one that is in no sequence.
    pub(super) fn of(settings: &serde_json::Value) -> Self {
        Self::deserialize(&settings[Self::KEY]).unwrap_or_default()
    }

    /// The stored name of [`holdfast_api::types::StoredSettings::as_of`].
    pub(super) const KEY: &str = "as_of";

    /// This stamp for a volume with `trash_version`, whose settings had the stamp `stored` under the
    /// same name, if they had that name.
    pub(super) fn following(&self, stored: Option<&Self>, trash_version: u32) -> Self {
        let unbroken =
            stored.filter(|it| self.shares_sequence(it) && it.trash_version == trash_version);
        let first = unbroken.map(|it| it.position.since.unwrap_or(it.position.index));
        let since = first.into_iter().chain(self.position.since).min();
        let since_ms = unbroken.and_then(|it| it.position.since_ms).or(self.position.since_ms);
        let first_ms = stored.and_then(|it| it.position.first_ms).or(self.position.first_ms);
        let position = CataloguePosition { since, since_ms, first_ms, ..self.position.clone() };
        Self { position, trash_version }
    }

    /// This stamp for the data with the stamp `stored`, which has just got its name back.
    pub(super) fn renewing(&self, stored: &Self) -> Self {
        let first_ms = stored.position.first_ms.or(self.position.first_ms);
        let position = CataloguePosition { first_ms, ..self.position.clone() };
        Self { position, trash_version: stored.trash_version }
    }

    /// The stamp `stored`, after this stamp's writer has changed a setting that has no position.
    pub(super) fn amending(&self, mut stored: Self) -> Self {
        stored.position.writer_started_ms = self.position.writer_started_ms;
        stored
    }

    pub(super) fn shares_sequence(&self, other: &Self) -> bool {
        self.position.sequence == other.position.sequence
    }

    pub(super) fn precedes(&self, other: &Self) -> bool {
        self.shares_sequence(other) && self.position.index < other.position.index
    }

    /// Whether readers take the namesake with the stamp `other` for the successor of a volume that has
    /// this stamp, and has not been in the trash since.
    pub(super) fn is_succeeded_by(&self, other: &Self, trash_version: u32) -> bool {
        self.trash_version == trash_version
            && self.precedes(other)
            && !other.position.is_contested_by(&self.position, None)
    }

    /// Whether the process that wrote `other` started later than the one that wrote this stamp.
    pub(super) fn has_older_writer_than(&self, other: &Self) -> bool {
        let (own, its) = (&self.position, other.position.writer_started_ms);
        // A start in the future comes from a wrong clock.
        own.writer_started_ms < its && its <= own.written_ms
    }
}

/// This node's time, unless the other nodes' clocks outvote it.
fn steady_ms(backups: &Backups) -> u64 {
    let (own_ms, cluster_s) = (now_ms(), backups.cluster.clock.read().now_s);
    match (own_ms / 1000).abs_diff(cluster_s) <= SKEW_MAX_S {
        true => own_ms,
        false => cluster_s.saturating_mul(1000),
    }
}
