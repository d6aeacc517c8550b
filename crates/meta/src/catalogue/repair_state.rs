//! The state for repairs: added and dropped replicas, maintenance attachments, and the scheduling
//! states of nodes.
//!
//! A replica is added as a learner, and only a learner can be dropped. The voters change only
//! through [`Command::ChangeSet`](crate::Command::ChangeSet), which the engine proposes because it
//! knows each replica's progress.

use super::limits::{COPIES_MAX, MEMBERS_MAX, check_capacity, check_dropped};
use super::{Catalogue, ReplicaMember, ReplicaSet, Volume};
use crate::{CommandOutcome, CommandResult, Rejected, SnapshotRejection, record::fields};
use holdfast_types::{
    DiskId, Epoch, Generation, NodeId, ReplicaId, StripeId, VolumeId,
    mutant::{self, Mutant},
};
use serde::{Deserialize, Serialize};

/// Whether a node accepts new replicas and keeps its existing ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SchedulingState {
    /// The node is fully schedulable.
    #[default]
    Full,
    /// The node keeps its replicas, but gets no new ones.
    Cordoned,
    /// The node gets no new replicas, and its existing ones are moved elsewhere.
    Draining,
}

/// A replica that was dropped from its volume, and whose deletion is not yet confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DroppedReplica {
    /// The replica's former stripe, which may have been deleted since.
    pub stripe: StripeId,
    /// The replica's id and location.
    pub copy: ReplicaMember,
}

fields!(DroppedReplica {
    required: {
        1 => stripe,
        2 => copy,
    }
    optional: {}
});

impl Catalogue {
    /// A node's scheduling state, or the default for an unknown node.
    #[must_use]
    pub fn scheduling_state(&self, node: NodeId) -> SchedulingState {
        self.node(node).map(|node| node.scheduling_state).unwrap_or_default()
    }

    /// The node that runs a maintenance engine for a detached volume.
    #[must_use]
    pub fn maintenance_attachment(&self, volume: VolumeId) -> Option<NodeId> {
        self.volume(volume)?.maintenance_node
    }

    /// The dropped replicas whose deletion is not yet confirmed.
    pub fn dropped(&self) -> impl Iterator<Item = &DroppedReplica> {
        self.dropped.values()
    }

    /// Remembers replicas that left `stripe` until their deletion is confirmed.
    pub(super) fn mark_dropped(
        &mut self,
        stripe: StripeId,
        replicas: impl IntoIterator<Item = ReplicaMember>,
    ) {
        for copy in replicas {
            self.dropped.put(copy.replica, DroppedReplica { stripe, copy });
        }
    }

    /// Returns a replica on `disk` whose deletion was confirmed, if it must be deleted again. Such
    /// a replica reappears when a damaged log loses the deletion record, and that log is unusable
    /// while the replica is `suspect`. A replica that is not suspect is left alone until its volume
    /// needs a new replica on that disk.
    ///
    /// The catalogue must be current, so the caller passes a read barrier first.
    #[must_use]
    pub fn reappeared_replica(
        &self,
        disk: DiskId,
        (stripe, replica): (StripeId, ReplicaId),
        suspect: bool,
    ) -> Option<DroppedReplica> {
        let node = self.part(disk)?.drive.node;
        let set = &self.stripe(stripe).filter(|it| it.unconfirmed.is_none())?.get().set;
        let known =
            set.all().any(|copy| copy.replica == replica) || self.dropped.get(replica).is_some();
        let in_the_way = set.learners.iter().any(|copy| copy.disk == disk && !copy.ready);
        let copy = ReplicaMember { replica, node, disk, ready: true };
        (!known && (suspect || in_the_way)).then_some(DroppedReplica { stripe, copy })
    }

    /// Adds a learner. Only the replica that it `replaces` may be on the same node.
    pub(super) fn add_replica(
        &mut self,
        stripe: StripeId,
        generation: Generation,
        member: ReplicaMember,
        replaces: Option<ReplicaId>,
    ) -> CommandResult {
        let no = |cause: &str| Err(Rejected::Members(cause.to_owned()));
        self.check_location(&member)?;
        self.require_confirmed(stripe.volume())?;
        let (volume, mut held) = self.active_stripe(stripe)?;
        if held.set.all().any(|copy| (copy.replica, copy.disk) == (member.replica, member.disk)) {
            return Ok(self.stripe_outcome(stripe));
        }
        check_generation(&held.set, generation)?;
        if self.is_listed(member.replica) || self.dropped.get(member.replica).is_some() {
            return no("each member must have a unique replica id");
        }
        let is_crowded =
            held.set.all().any(|copy| copy.node == member.node && Some(copy.replica) != replaces);
        if is_crowded && !mutant::active(Mutant::OvertakenPlanAccepted) {
            return no("each member must be on a different node");
        }
        let copies = held.set.all().count();
        check_capacity(copies, COPIES_MAX, "replicas per volume, including learners")?;
        held.set.learners.push(ReplicaMember { ready: false, ..member });
        held.set.generation = held.set.generation.next();
        held.replica_moves.extend(replaces.map(|old| (old, member.disk)));
        Ok(self.store_stripe(volume, held))
    }

    pub(super) fn drop_replica(
        &mut self,
        stripe: StripeId,
        generation: Generation,
        replica: ReplicaId,
    ) -> CommandResult {
        self.require_confirmed(stripe.volume())?;
        let (volume, mut held) = self.active_stripe(stripe)?;
        let voter_index = held.set.members.iter().position(|copy| copy.replica == replica);
        if let Some(at) = voter_index.filter(|_| mutant::active(Mutant::DropsWhatCounts)) {
            self.mark_dropped(stripe, [held.set.members.remove(at)]);
            return Ok(self.store_stripe(volume, held));
        }
        let Some(at) = held.set.learners.iter().position(|copy| copy.replica == replica) else {
            return match voter_index.is_some() {
                true => Err(Rejected::Members("a voting replica cannot be dropped".to_owned())),
                // The replica is already dropped, perhaps by an earlier attempt of this command.
                false => Ok(self.stripe_outcome(stripe)),
            };
        };
        check_generation(&held.set, generation)?;
        check_dropped(self.dropped.len())?;
        self.mark_dropped(stripe, [held.set.learners.remove(at)]);
        held.set.generation = held.set.generation.next();
        held.replica_moves.remove(&replica);
        Ok(self.store_stripe(volume, held))
    }

    pub(super) fn attach_for_maintenance(
        &mut self,
        volume: VolumeId,
        epoch: Epoch,
        node: Option<NodeId>,
    ) -> CommandResult {
        node.map(|node| self.known_node(node)).transpose()?;
        let mut held = self.active(volume)?;
        if let Some(attached) = held.attached {
            return Err(Rejected::Attached(attached.node));
        }
        held.check_epoch(epoch)?;
        let is_needed = held.lowest_stripe().unconfirmed.is_none() && self.has_engine_work(&held);
        if node.is_none() && is_needed {
            return Err(SnapshotRejection::Busy(held.name).into());
        }
        held.maintenance_node = node;
        Ok(self.store(held))
    }

    pub(super) fn set_scheduling_state(
        &mut self,
        node: NodeId,
        state: SchedulingState,
    ) -> CommandResult {
        self.update_node(node, |held| held.scheduling_state = state)?;
        Ok(CommandOutcome::Node(self.known_node(node)?.spec()))
    }

    /// The node that may run the volume's engine.
    #[must_use]
    pub fn engine_node(&self, volume: &Volume) -> Option<NodeId> {
        let attached = volume.attached.map(|attached| attached.node);
        attached.or_else(|| self.maintenance_attachment(volume.id))
    }
}

/// Validates the desired and the minimum replica count.
pub(crate) fn check_numbers(replicas: u8, min_replicas: u8) -> Result<(), Rejected> {
    let no = |cause: &str| Err(Rejected::Members(cause.to_owned()));
    if !(1..=MEMBERS_MAX).contains(&usize::from(replicas)) {
        return no("a volume must have 1 to 7 replicas");
    }
    if !(1..=replicas).contains(&min_replicas) {
        return no("the minimum number of replicas must be between 1 and the number of replicas");
    }
    Ok(())
}

pub(super) fn check_generation(set: &ReplicaSet, expected: Generation) -> Result<(), Rejected> {
    match set.generation == expected || mutant::active(Mutant::OvertakenPlanAccepted) {
        true => Ok(()),
        false => Err(Rejected::GenerationMoved { held: set.generation, expected }),
    }
}
