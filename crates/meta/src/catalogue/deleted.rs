//! The evidence that a volume was deleted, once its record has left the catalogue (ADR 0122).
//!
//! A missing record proves nothing, because the catalogue may have lost the volume's creation. Nor
//! does [`crate::Command::ReplicaGone`], which nodes also propose for replicas that they keep.

use super::{Catalogue, LifecyclePhase, ReplicaState, RetainReason, Volume};
use crate::{FeatureLevel, Incarnation, ReplicaLabel, StripeRef, record::fields};
use holdfast_types::{Epoch, Generation, HistoryId, ReplicaId, StripeId, VolumeId};
use std::{collections::VecDeque, sync::Arc};

/// The catalogue remembers this many unlisted replicas.
const UNLISTED_REPLICAS_MAX: usize = 8192;
/// The catalogue remembers this many deleted stripes, which covers those replicas at two per stripe.
const DELETED_STRIPES_MAX: usize = 4096;

/// The state in which a stripe was deleted. The deletion does not cover a replica that has seen a later
/// one. No command carries this record, so no node can make it from a refusal or an absence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DeletedStripe {
    id: StripeId,
    history: HistoryId,
    generation: Generation,
    epoch: Epoch,
    size_bytes: u64,
    trash_version: u32,
}

fields!(DeletedStripe {
    required: {
        1 => id,
        2 => history,
        3 => generation,
        4 => epoch,
        5 => size_bytes,
    }
    optional: {
        6 => trash_version,
    }
});

impl DeletedStripe {
    pub(super) fn of(stripe: StripeRef<'_>) -> Self {
        let Volume { epoch, size_bytes, trash_version, .. } = *stripe.volume;
        let (id, history, generation) = (stripe.id, stripe.history, stripe.set.generation);
        Self { id, history, generation, epoch, size_bytes, trash_version }
    }

    /// Whether a replica has seen a change that the group `incarnation` lacked when it deleted the stripe.
    pub(super) fn predates(
        &self,
        incarnation: Incarnation,
        state: &ReplicaState,
        label: Option<&ReplicaLabel>,
    ) -> bool {
        let is_newer = |label: &ReplicaLabel| {
            let version = label.lineage.trash_version;
            has_missed_undelete(self.trash_version, version)
                || label.incarnation == incarnation
                    && (label.set.generation > self.generation
                        || label.size_bytes > self.size_bytes
                        || version > self.trash_version)
        };
        let has_later_epoch = state.history == self.history && state.last_epoch > self.epoch;
        has_later_epoch || label.is_some_and(is_newer)
    }
}

/// Whether a volume left the trash after the trash version `known`, and up to `seen`. An odd version
/// stands for a volume in the trash.
pub(super) fn has_missed_undelete(known: u32, seen: u32) -> bool {
    seen - seen % 2 > known
}

impl Catalogue {
    /// Whether a replica that was found on a disk has already left the catalogue's lists, as after the
    /// disk was restored from an image. That makes it a candidate for [`Self::may_destroy`].
    #[must_use]
    pub fn has_returned(&self, replica: ReplicaId) -> bool {
        !self.is_listed(replica) && self.unlisted_replicas.contains(&replica)
    }

    /// Whether this catalogue of the group `incarnation` knows neither a replica's volume nor a deletion
    /// that covers the replica. Such a replica stays for `volume adopt`.
    #[must_use]
    pub fn is_orphan(
        &self,
        incarnation: Incarnation,
        stripe: StripeId,
        state: &ReplicaState,
        label: Option<&ReplicaLabel>,
    ) -> bool {
        self.stripe(stripe).is_none()
            && self.check_deleted(incarnation, stripe, state, label).is_err()
    }

    /// Whether the catalogue lacks a volume, and would remember if it had deleted it.
    #[must_use]
    pub fn has_never_known(&self, volume: VolumeId) -> bool {
        self.feature_level() >= FeatureLevel::V9
            && self.deleted_stripes.len() < DELETED_STRIPES_MAX
            && self.volume(volume).is_none()
            && self.deleted_stripe(volume.first_stripe()).is_none()
    }

    /// Checks that the deletion of `stripe`, whose record is gone, covers a replica.
    pub(super) fn check_deleted(
        &self,
        incarnation: Incarnation,
        stripe: StripeId,
        state: &ReplicaState,
        label: Option<&ReplicaLabel>,
    ) -> Result<(), RetainReason> {
        if self.dropped.get(state.replica).is_none() && !self.has_returned(state.replica) {
            return Err(RetainReason::Unknown);
        }
        let was_undeleted =
            label.is_some_and(|it| has_missed_undelete(0, it.lineage.trash_version));
        match self.deleted_stripe(stripe) {
            Some(it) if it.predates(incarnation, state, label) => Err(RetainReason::NewerLabel),
            Some(_) => Ok(()),
            // The catalogue has known the volume, but not the state in which it was deleted. A node
            // records a gap before it unlists a replica that it keeps, and a purge may have missed
            // any undelete.
            None if self.cluster.outdated_at == Incarnation::FIRST && !was_undeleted => Ok(()),
            None => Err(RetainReason::Unknown),
        }
    }

    /// Whether this catalogue has deleted `volume`, which an `earlier` one of the same group lists.
    pub(crate) fn has_deleted(&self, earlier: &Self, volume: &Volume) -> bool {
        let covers = |version| !has_missed_undelete(version, volume.trash_version);
        match (self.volume(volume.id), self.deleted_stripe(volume.id.first_stripe())) {
            (Some(now), _) => now.phase == LifecyclePhase::Deleting && covers(now.trash_version),
            (None, Some(deleted)) => covers(deleted.trash_version),
            // A view has only a copy of its source's key.
            (None, None) if volume.name.is_snapshot_view() => true,
            // Below feature level 8, a deletion leaves no trace.
            (None, None) => {
                self.cluster.outdated_at == earlier.cluster.outdated_at
                    && (earlier.feature_level() < FeatureLevel::V8
                        || volume.copies().any(|it| self.has_returned(it.replica)))
            }
        }
    }

    /// The latest deletion of a stripe. An adoption can lead to several.
    pub(super) fn deleted_stripe(&self, id: StripeId) -> Option<&DeletedStripe> {
        self.deleted_stripes.iter().rfind(|it| it.id == id)
    }

    /// Remembers the stripes of a deleted volume whose last replica has left the catalogue.
    pub(super) fn remember_deleted(&mut self, volume: &Volume) {
        // Every backup deletes a view, and those would displace the stripes that hold data.
        if self.feature_level() >= FeatureLevel::V9 && !volume.name.is_snapshot_view() {
            for stripe in volume.stripes().filter(|it| it.set.all().next().is_none()) {
                push(&mut self.deleted_stripes, DeletedStripe::of(stripe), DELETED_STRIPES_MAX);
            }
        }
    }

    pub(super) fn remember_unlisted(&mut self, replica: ReplicaId) {
        if self.feature_level() >= FeatureLevel::V8 {
            push(&mut self.unlisted_replicas, replica, UNLISTED_REPLICAS_MAX);
        }
    }
}

fn push<T: Clone>(latest: &mut Arc<VecDeque<T>>, item: T, max: usize) {
    let latest = Arc::make_mut(latest);
    if latest.len() >= max {
        latest.pop_front();
    }
    latest.push_back(item);
}
