//! Changes of a replica set: by compare-and-swap on epoch and generation, one member at a time, so
//! that any quorum of the old set intersects any quorum of the new set. The exception is a swap of
//! two replicas on one node: there, the quorums still share a node. From level 6 on, several
//! members can leave at once, because full disks may need that (ADR 0070).
//!
//! A set may become smaller than `min_replicas`. The engine then acknowledges no write (ADR 0086).

use super::{Catalogue, ReplicaMember, ReplicaSet};
use crate::{CommandResult, FeatureLevel, Rejected};
use holdfast_types::{
    Epoch, Generation, ReplicaId, StripeId, VolumeId,
    mutant::{self, Mutant},
};
use std::collections::BTreeSet;

impl Catalogue {
    pub(super) fn change_set(
        &mut self,
        stripe: StripeId,
        epoch: Epoch,
        generation: Generation,
        members: &[ReplicaId],
    ) -> CommandResult {
        self.require_confirmed(stripe.volume())?;
        let (volume, mut held) = self.active_stripe(stripe)?;
        if volume.epoch != epoch && !mutant::active(Mutant::StaleProposalAccepted) {
            return Err(Rejected::EpochMoved { held: volume.epoch, expected: epoch });
        }
        let wanted: BTreeSet<_> = members.iter().copied().collect();
        let present: BTreeSet<_> = held.set.members.iter().map(|m| m.replica).collect();
        if held.set.generation.prev() == Some(generation) && wanted == present {
            // This is a retry, which gets the original result. An engine proposes one change at a
            // time. The node of a damaged replica also proposes, but always the unchanged set. It
            // reads the current generation first, so any command that advanced the generation came
            // after that read.
            return Ok(self.stripe_outcome(stripe));
        }
        if held.set.generation != generation {
            let (held, expected) = (held.set.generation, generation);
            return Err(Rejected::GenerationMoved { held, expected });
        }
        held.set = changed(&held.set, volume.id, &wanted, &present, self.feature_level())?;
        if volume.settings.min_replicas.is_none() {
            held.raise_default_minimum(volume.settings.replicas);
        }
        if !volume.is_in_trash() && held.set.members.len() >= usize::from(volume.settings.replicas)
        {
            held.given_up = None;
        }
        self.release_bounds(&held);
        Ok(self.store_stripe(volume, held))
    }
}

fn changed(
    set: &ReplicaSet,
    volume: VolumeId,
    wanted: &BTreeSet<ReplicaId>,
    present: &BTreeSet<ReplicaId>,
    level: FeatureLevel,
) -> Result<ReplicaSet, Rejected> {
    let no = |cause: &str| Err(Rejected::Members(cause.to_owned()));
    let node = |id: &ReplicaId| set.all().find(|m| m.replica == *id).map(|m| m.node);
    let changes: Vec<_> = wanted.symmetric_difference(present).map(node).collect();
    let is_swap = wanted.len() == present.len()
        && matches!(changes.as_slice(), [Some(one), Some(other)] if one == other);
    let may_shrink = level >= FeatureLevel::V6 && wanted.is_subset(present);
    if changes.len() > 1 && !is_swap && !may_shrink {
        return no("a replica set can change by only one member at a time");
    }
    if wanted.is_empty() {
        return no("a volume must keep at least one member");
    }
    if let Some(&replica) = wanted.iter().find(|id| set.all().all(|m| m.replica != **id)) {
        return Err(Rejected::NoReplica { volume, replica });
    }
    let is_voter = |member: &&ReplicaMember| wanted.contains(&member.replica);
    let members: Vec<ReplicaMember> = set.all().filter(is_voter).copied().collect();
    if members.iter().any(|m| !m.ready && !present.contains(&m.replica)) {
        return no("a new member must be created before it can vote");
    }
    let shares_node =
        |new: &ReplicaMember| members.iter().filter(|m| m.node == new.node).count() > 1;
    if members.iter().any(|m| !present.contains(&m.replica) && shares_node(m)) {
        return no("each member must be on a different node");
    }
    Ok(ReplicaSet {
        generation: set.generation.next(),
        members,
        learners: set.all().filter(|member| !is_voter(member)).copied().collect(),
    })
}
