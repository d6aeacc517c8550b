//! Clears the way for a repair that an existing replica would block for ever.
//!
//! A replica is dropped here only as a learner, and its node deletes it only after it has found a
//! majority of the voters intact ([`crate::Catalogue::may_delete`]).

use super::{
    Pass, StripePlanner,
    space::{fullness, limits},
};
use crate::{
    Command, FeatureLevel, Fullness, PartRef, ReplicaMember, catalogue::COPIES_MAX,
    planner::Refusal,
};
use holdfast_types::{DiskId, NodeId, ReplicaId};
use std::collections::BTreeSet;

impl StripePlanner<'_> {
    /// Drops a lost learner, so that its node can take a new replica. This is for when no other
    /// node can.
    pub(super) fn evict_lost_replica(
        &self,
        pass: &mut Pass<'_>,
        in_sync: &BTreeSet<ReplicaId>,
    ) -> Option<Command> {
        let set = &self.stripe.set;
        let voters_in_sync = set.members.iter().filter(|it| in_sync.contains(&it.replica)).count();
        if 2 * voters_in_sync <= set.members.len() {
            return None;
        }
        let mut lost = set.learners.iter().filter(|it| self.observed.lost.contains(&it.replica));
        lost.find(|copy| !self.successors(pass, copy).is_empty()).map(|copy| self.drop(copy))
    }

    /// The disks on the node of a lost replica that may take a new one once it is deleted. A lost replica
    /// may understate its data, so an open disk counts even if it seems to lack the room.
    pub(super) fn successors(&self, pass: &mut Pass<'_>, lost: &ReplicaMember) -> Vec<DiskId> {
        let opens = |(disk, verdict): &(PartRef<'_>, Result<(), Refusal>)| match verdict {
            Err(Refusal::Full) => self.is_filled_by(*disk, lost),
            Err(refusal) => refusal.is_lack_of_room(),
            Ok(()) => true,
        };
        let verdicts = pass.verdicts_without(self.stripe.id, lost);
        verdicts.into_iter().filter(opens).map(|it| it.0.id).collect()
    }

    /// Whether a disk would be below its fill limits without the data of `copy`.
    fn is_filled_by(&self, disk: PartRef<'_>, copy: &ReplicaMember) -> bool {
        let held = self.observed.held_bytes.get(&copy.replica).filter(|_| copy.disk == disk.id);
        let limits = limits(self.catalogue, self.rules, disk.id);
        self.observed.spaces.get(&disk.id).zip(held).is_some_and(|(space, held)| {
            fullness(space.without(*held), limits, disk.fullness) == Fullness::Normal
        })
    }

    /// Drops the newest failed learner of a volume that may have no more replicas.
    pub(super) fn evict_at_limit(&self) -> Option<Command> {
        let set = &self.stripe.set;
        let failed = set.learners.iter().rfind(|copy| self.needs_replacement(copy))?;
        (set.all().count() >= COPIES_MAX).then(|| self.drop(failed))
    }

    /// Schedules a failed voter to move to `to`, if the volume's minimum keeps it in a complete
    /// set. The engine then adds the new replica as an extra voter, and can remove the failed one.
    pub(super) fn release_voter(&self, node: NodeId, to: DiskId) -> Option<Command> {
        let set = &self.stripe.set;
        let is_pinned = set.members.len() == self.wanted()
            && set.members.len() <= usize::from(self.stripe.min_replicas)
            && !set.members.iter().any(|copy| self.is_leaving(copy));
        // A move within a node marks the old replica by itself.
        if !is_pinned || self.on_node(node).next().is_some() {
            return None;
        }
        let failed = set.members.iter().find(|copy| self.needs_replacement(copy))?;
        Some(self.move_to(failed, to))
    }

    /// Schedules a failed voter to move to a learner that is in sync, but finds the set complete. The
    /// engine keeps a voter that still streams, because it does not know that the drive has failed.
    pub(super) fn release_voter_for_learner(
        &self,
        in_sync: &BTreeSet<ReplicaId>,
    ) -> Option<Command> {
        let set = &self.stripe.set;
        let staying = || set.members.iter().filter(|it| !self.is_leaving(it));
        if staying().count() < self.wanted() || self.catalogue.feature_level() < FeatureLevel::V9 {
            return None;
        }
        let failed = staying().find(|it| self.observed.still_readable.contains(&it.replica))?;
        let can_vote = |it: &&ReplicaMember| {
            in_sync.contains(&it.replica)
                && !self.needs_replacement(it)
                && self.on_node(it.node).count() == 1
        };
        Some(self.move_to(failed, set.learners.iter().find(can_vote)?.disk))
    }

    /// Exactly half of the members intersect every majority, so they hold every committed write, and
    /// an engine can shrink the set to them. It does so only if the others must be replaced anyway.
    pub(super) fn can_shrink_to_half(&self) -> bool {
        let members = &self.stripe.set.members;
        2 * self.sources() == members.len()
            && members.iter().all(|it| !self.observed.is_missing(it) || self.needs_replacement(it))
    }

    /// Whether the engine needs a learner to start. At the volume's minimum, it
    /// removes a missing voter only if a learner can take its place.
    pub(super) fn is_start_blocked(&self) -> bool {
        let set = &self.stripe.set;
        set.members.len() <= usize::from(self.stripe.min_replicas)
            && !self.observed.served.contains_key(&self.stripe.id)
            && self.catalogue.engine_node(self.stripe.volume).is_some()
            && self.stripe.unconfirmed.is_none()
            && self.can_shrink_to_half()
            && set.learners.iter().all(|copy| self.needs_replacement(copy))
            && set.all().count() < COPIES_MAX
    }

    /// Adds that learner. The volume is unavailable, so it does not wait for other rebuilds.
    pub(super) fn unblock_start(
        &self,
        pass: &Pass<'_>,
        new_id: &mut dyn FnMut() -> ReplicaId,
    ) -> Option<Command> {
        let disk = pass.booked(self.stripe.id).filter(|_| self.is_start_blocked())?;
        let node = self.catalogue.drive(disk.drive())?.node;
        Some(self.add(ReplicaMember { replica: new_id(), node, disk, ready: false }))
    }

    /// Whether a voter stays damaged or behind for lack of an engine, and the others can repair it.
    pub(super) fn has_repairable_voter(&self) -> bool {
        let members = &self.stripe.set.members;
        // The delay covers the reports that were collected while an engine was stopping.
        let is_overdue = |copy: &ReplicaMember| {
            let outdated_ms = self.observed.outdated_ms.get(&copy.replica);
            outdated_ms.is_some_and(|ms| *ms >= self.rules.take_over_after_ms)
        };
        let intact = self.present().filter(|copy| !self.is_outdated(copy)).count();
        members.iter().any(is_overdue)
            && 2 * intact >= members.len()
            && self.stripe.unconfirmed.is_none()
    }
}
