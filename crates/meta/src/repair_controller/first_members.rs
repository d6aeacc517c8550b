//! Starts a clone when at least half of its initial members cannot be created.
//!
//! Normally only an engine changes the voters, and it needs a quorum. A clone that has never had an
//! epoch holds no writes, so any replica that exists is complete. The catalogue rejects both
//! commands once an epoch has been granted.

use super::StripePlanner;
use crate::{CLONE_EPOCH, Command, ReplicaMember, SnapshotChange};
use holdfast_types::ReplicaId;

impl StripePlanner<'_> {
    /// Demotes a member that is overdue, which is then built like any learner. If no member can be
    /// created, the clone starts again on another disk that has the origin.
    pub(super) fn start_clone(&self, new_id: &mut dyn FnMut() -> ReplicaId) -> Option<Command> {
        let (stripe, set) = (self.stripe.id, &self.stripe.set);
        let generation = set.generation;
        if *self.observed.unstarted_ms.get(&stripe)? < self.rules.take_over_after_ms {
            return None;
        }
        if self.present().any(|copy| copy.ready) {
            let overdue = set.members.iter().find(|copy| !copy.ready)?;
            let others = set.members.iter().filter(|copy| *copy != overdue);
            let members = others.map(|copy| copy.replica).collect();
            return Some(Command::ChangeSet { stripe, epoch: CLONE_EPOCH, generation, members });
        }
        let source = self.catalogue.stripe(self.stripe.origin()?.volume)?;
        let is_usable = |copy: &&ReplicaMember| {
            self.observed.disks.contains_key(&copy.disk) && !self.observed.is_missing(copy)
        };
        // A node that answers may still never create the member.
        let is_stalled = |copy: &ReplicaMember| self.observed.is_stalled(copy.disk.drive());
        let usable = source.set.members.iter().filter(is_usable);
        let has_no_choice = usable.clone().all(is_stalled);
        let mut holders = usable.filter(|copy| has_no_choice || !is_stalled(copy));
        if holders.clone().any(|holder| self.present().any(|copy| copy.disk == holder.disk)) {
            return None;
        }
        // Avoid the clone's current disks: a dropped replica occupies its disk until the new member
        // exists.
        let holder = holders.find(|holder| set.all().all(|copy| copy.disk != holder.disk))?;
        let member = ReplicaMember { replica: new_id(), ready: false, ..*holder };
        Some(Command::Snapshot(SnapshotChange::RestartClone { stripe, generation, member }))
    }
}
