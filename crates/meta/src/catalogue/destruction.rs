//! The rule by which a node destroys a replica that it has found on a disk (ADR 0101).

use super::{Catalogue, LifecyclePhase, ReplicaState, RetainReason};
use crate::{FeatureLevel, Incarnation, ReplicaLabel};
use holdfast_types::{DiskId, NodeId, ReplicaId, StripeId};
use std::sync::Arc;

/// The catalogue remembers this many deleted replicas.
const DELETED_REPLICAS_MAX: usize = 8192;

/// A replica, as a node has just read it from a working disk.
#[derive(Clone, Debug)]
pub struct FoundReplica {
    /// The node that has the disk open.
    pub node: NodeId,
    /// The id in the disk's superblock.
    pub disk: DiskId,
    /// The replica's stripe, which the catalogue may not know.
    pub stripe: StripeId,
    /// The replica's id and progress.
    pub state: ReplicaState,
    /// The stored label, unless it is missing or unreadable.
    pub label: Option<ReplicaLabel>,
    /// The node also has a usable replica of the volume from which this one was cloned.
    pub has_local_origin: bool,
}

/// What a node wants to do to a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Destruction {
    /// Delete it with its snapshots.
    Delete,
    /// Discard the damaged log of a learner, which then catches up.
    Reset,
}

impl Catalogue {
    /// Whether `found` may be destroyed, given the states that the volume's `voters` have just reported.
    /// The caller has passed a read barrier of the group `incarnation` since then.
    ///
    /// # Errors
    /// The reason to keep the replica.
    pub fn may_destroy(
        &self,
        incarnation: Incarnation,
        what: Destruction,
        found: &FoundReplica,
        voters: &[ReplicaState],
    ) -> Result<(), RetainReason> {
        let (replica, label) = (found.state.replica, found.label.as_ref());
        if self.part(found.disk).is_none_or(|disk| disk.drive.node != found.node) {
            return Err(RetainReason::NotOwned);
        }
        let is_deleted =
            self.stripe(found.stripe).is_some_and(|it| it.volume.phase == LifecyclePhase::Deleting);
        if !is_deleted && label.is_some_and(|it| !self.has_written(incarnation, it)) {
            return Err(RetainReason::Foreign);
        }
        let is_dropped = self.dropped.get(replica).is_some() || self.has_returned(replica);
        let Some(stripe) = self.stripe(found.stripe) else {
            // A damaged log can lose a deletion. An intact replica may show that the catalogue is old.
            let may_have_reappeared =
                !found.state.intact && self.last_gap(incarnation) == Incarnation::FIRST;
            let was_deleted = is_dropped || may_have_reappeared;
            let is_spare = was_deleted || self.is_spare_view(found);
            return if is_spare { Ok(()) } else { Err(RetainReason::Unknown) };
        };
        // A catalogue that was rolled back can drop a replica that has since become current, or purge
        // a volume that has since left the trash.
        let is_newer =
            |it: &ReplicaLabel| stripe.predates(incarnation, it) || stripe.has_missed_recovery(it);
        let has_later_epoch = !is_deleted
            && found.state.history == stripe.history
            && found.state.last_epoch > stripe.volume.epoch;
        if has_later_epoch || label.is_some_and(is_newer) {
            return Err(RetainReason::NewerLabel);
        }
        match what {
            Destruction::Delete => self.may_delete(stripe.id, &found.state, voters),
            Destruction::Reset if stripe.set.learners.iter().any(|it| it.replica == replica) => {
                self.check_successors(stripe, &found.state, voters)
            }
            Destruction::Reset => Err(RetainReason::Listed),
        }
    }

    /// Whether a node has already confirmed the deletion of a replica that was found on a disk. The
    /// disk was then restored from an image.
    #[must_use]
    pub fn has_returned(&self, replica: ReplicaId) -> bool {
        !self.is_listed(replica) && self.deleted_replicas.contains(&replica)
    }

    pub(super) fn record_deletion(&mut self, replica: ReplicaId) {
        if self.feature_level() >= FeatureLevel::V8 {
            let deleted = Arc::make_mut(&mut self.deleted_replicas);
            if deleted.len() >= DELETED_REPLICAS_MAX {
                deleted.pop_front();
            }
            deleted.push_back(replica);
        }
    }

    /// Whether a label comes from this cluster's group `incarnation`, or from one that it has replaced.
    fn has_written(&self, incarnation: Incarnation, label: &ReplicaLabel) -> bool {
        Some(label.cluster) == self.cluster() && label.incarnation <= incarnation
    }

    /// A snapshot view has no data of its own, but it stays while it may be its snapshot's last copy.
    fn is_spare_view(&self, found: &FoundReplica) -> bool {
        let view = found.label.as_ref().filter(|label| label.name.is_snapshot_view());
        view.and_then(|label| label.lineage.origin.as_ref()).is_some_and(|origin| {
            found.has_local_origin
                || self.stripe(origin.volume).is_some_and(|it| it.unconfirmed.is_none())
        })
    }
}
