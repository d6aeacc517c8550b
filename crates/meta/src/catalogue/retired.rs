//! Decides when a replica that its volume no longer lists may be deleted (ADR 0101).
//!
//! The catalogue alone is not enough: it records that the replica was superseded, but the replicas
//! that superseded it may have been lost since. So the node first asks the volume's members what
//! they hold.

use super::{Catalogue, DroppedReplica, LifecyclePhase};
use crate::StripeRef;
use holdfast_types::{
    DiskId, Epoch, HistoryId, Lsn, ReplicaId, StripeId,
    mutant::{self, Mutant},
};

/// The state of a replica, as its node has just read it from a working disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaState {
    /// The replica that is described.
    pub replica: ReplicaId,
    /// The history that its log belongs to.
    pub history: HistoryId,
    /// The last record in its log.
    pub last: Lsn,
    /// The epoch of that record.
    pub last_epoch: Epoch,
    /// The last record that it knows to be committed.
    pub commit: Lsn,
    /// The replica's log and map are undamaged, and it is not in the middle of a rebuild.
    pub intact: bool,
}

/// Why a retired replica is not deleted yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RetainReason {
    /// A volume recovery, or the correction of a restored catalogue, has listed the replica again.
    #[error("the volume lists it again")]
    Listed,
    /// The replica set comes from a restored catalogue and may be outdated.
    #[error("the volume's replica set has not been confirmed since the cluster was recovered")]
    Unconfirmed,
    /// No majority of the members is known to be intact.
    #[error("only {intact} of the volume's {members} voting replicas are reachable and intact")]
    NoQuorum {
        /// Members that are intact and of the volume's history.
        intact: usize,
        /// The size of the replica set.
        members: usize,
    },
    /// The catalogue is wrong about which replicas are current.
    #[error("it holds committed writes that the volume's voting replicas lack")]
    Ahead,
    /// Only a disk's owner decides about it.
    #[error("its disk is not registered to this node")]
    NotOwned,
    /// The replica's label is from another cluster, or from a later recovery of this one.
    #[error("another cluster or a newer metadata group has written it")]
    Foreign,
    /// The catalogue has lost a change that the replica has seen.
    #[error("its label is newer than the catalogue's record of its volume")]
    NewerLabel,
    /// The catalogue may predate the volume.
    #[error("the catalogue does not know its volume; see `holdfast volume adopt`")]
    Unknown,
}

impl Catalogue {
    /// Whether a replica found on `disk` is a candidate for deletion: it was dropped from its
    /// volume, or it is a [`Self::reappeared_replica`]. [`Self::may_delete`] makes the final
    /// decision.
    #[must_use]
    pub fn retired(
        &self,
        disk: DiskId,
        (stripe, replica): (StripeId, ReplicaId),
        suspect: bool,
    ) -> Option<DroppedReplica> {
        let dropped = self.dropped.get(replica).filter(|it| it.copy.disk == disk);
        dropped.copied().or_else(|| self.reappeared_replica(disk, (stripe, replica), suspect))
    }

    /// Whether the `retired` replica of `stripe` may be deleted, given the state that `others` of
    /// its replicas have just reported. The caller passes a read barrier after it has collected
    /// them.
    ///
    /// A majority of the members holds every committed write. Requiring more would block rebuilds
    /// that need the retired replica's disk or node.
    ///
    /// # Errors
    /// The reason to keep the replica.
    pub fn may_delete(
        &self,
        stripe: StripeId,
        retired: &ReplicaState,
        others: &[ReplicaState],
    ) -> Result<(), RetainReason> {
        let Some(stripe) =
            self.stripe(stripe).filter(|it| it.volume.phase == LifecyclePhase::Active)
        else {
            // The user has deleted the volume.
            return Ok(());
        };
        if stripe.set.all().any(|copy| copy.replica == retired.replica) {
            return Err(RetainReason::Listed);
        }
        if stripe.has_given_up(retired.replica) && stripe.unconfirmed.is_none() {
            return Ok(());
        }
        self.check_successors(stripe, retired, others)
    }

    /// Checks that the voters of `stripe` hold all that `retired` knows to be committed.
    pub(super) fn check_successors(
        &self,
        stripe: StripeRef<'_>,
        retired: &ReplicaState,
        others: &[ReplicaState],
    ) -> Result<(), RetainReason> {
        if mutant::active(Mutant::DeletesWithoutEvidence) {
            return Ok(());
        }
        if self.unconfirmed_stripe(stripe.id).is_some() {
            return Err(RetainReason::Unconfirmed);
        }
        let members = &stripe.set.members;
        let intact: Vec<_> = members
            .iter()
            .filter_map(|member| others.iter().find(|state| state.replica == member.replica))
            .filter(|state| state.intact && state.history == stripe.history)
            .filter(|state| !stripe.doubts.contains_key(&state.replica))
            .collect();
        if 2 * intact.len() <= members.len() {
            return Err(RetainReason::NoQuorum { intact: intact.len(), members: members.len() });
        }
        // Compare LSNs only within the current history. By recovering the volume, the user accepted
        // the loss of an earlier history's writes.
        let is_ahead = retired.history == stripe.history
            && (intact.iter().all(|state| state.last < retired.commit)
                || self.was_overwritten(stripe, retired.last_epoch, retired.commit));
        let has_diverged = stripe.doubts.get(&retired.replica) == Some(&super::Doubt::Diverged);
        if is_ahead || has_diverged { Err(RetainReason::Ahead) } else { Ok(()) }
    }
}
