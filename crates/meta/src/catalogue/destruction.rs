//! The rule by which a node destroys a replica that it has found on a disk (ADR 0101).

use super::{Catalogue, DeletedStripe, LifecyclePhase, ReplicaState, RetainReason};
use crate::{Incarnation, ReplicaLabel};
use holdfast_types::{DiskId, NodeId, StripeId};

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
        let Some(stripe) = self.stripe(found.stripe) else {
            return match self.is_spare_view(incarnation, found) {
                true => Ok(()),
                false => self.check_deleted(incarnation, found.stripe, &found.state, label),
            };
        };
        // A catalogue that was rolled back can drop a replica that has since become current, or purge
        // a volume that has since left the trash.
        let is_newer = if is_deleted {
            !stripe.volume.name.is_snapshot_view()
                && DeletedStripe::of(stripe).predates(incarnation, &found.state, label)
        } else {
            found.state.history == stripe.history && found.state.last_epoch > stripe.volume.epoch
                || label.is_some_and(|it| {
                    stripe.predates(incarnation, it) || stripe.has_missed_recovery(it)
                })
        };
        if is_newer {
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

    /// Whether a label comes from this cluster's group `incarnation`, or from one that it has replaced.
    fn has_written(&self, incarnation: Incarnation, label: &ReplicaLabel) -> bool {
        Some(label.cluster) == self.cluster() && label.incarnation <= incarnation
    }

    /// A snapshot view has no data of its own, but it stays while it may be its snapshot's last copy.
    fn is_spare_view(&self, incarnation: Incarnation, found: &FoundReplica) -> bool {
        let view = found.label.as_ref().filter(|label| label.name.is_snapshot_view());
        view.and_then(|label| label.lineage.origin.as_ref()).is_some_and(|origin| {
            // A damaged log can lose a view's deletion, of which the catalogue keeps no record.
            let may_have_reappeared =
                !found.state.intact && self.last_gap(incarnation) == Incarnation::FIRST;
            found.has_local_origin
                || may_have_reappeared
                || self.deleted_stripe(origin.volume).is_some()
                || self.stripe(origin.volume).is_some_and(|it| it.unconfirmed.is_none())
        })
    }
}
