//! Draining disks, and moves of replicas between the disks of one node (ADR 0028).

use super::{Catalogue, ReplicaMember};
use crate::{CommandOutcome, CommandResult, FeatureLevel, Rejected};
use holdfast_types::{DiskId, DriveId, Generation, StripeId};

impl Catalogue {
    /// Whether an operator asked to empty this disk.
    #[must_use]
    pub fn is_draining(&self, disk: DiskId) -> bool {
        self.part(disk).is_some_and(|disk| disk.drive.draining)
    }

    /// Whether every node supports disk drains and moves within a node.
    #[must_use]
    pub fn uses_disk_moves(&self) -> bool {
        self.feature_level() >= FeatureLevel::V3
    }

    pub(super) fn drain_disk(&mut self, drive: DriveId, draining: bool) -> CommandResult {
        let was_draining =
            self.update_drive(drive, |it| std::mem::replace(&mut it.draining, draining))?;
        if was_draining && !draining {
            // Unfinished moves are cancelled; the repair controller then drops their learners.
            for mut volume in self.volumes_on_drive(drive).cloned().collect::<Vec<_>>() {
                for stripe in &mut volume.stripes {
                    for copy in stripe.set.members.iter().filter(|it| it.disk.drive() == drive) {
                        stripe.replica_moves.remove(&copy.replica);
                    }
                }
                self.volumes.put(volume);
            }
        }
        Ok(CommandOutcome::Disk(self.known_part(drive.first_part())?.spec()))
    }

    pub(super) fn move_within_node(
        &mut self,
        stripe: StripeId,
        generation: Generation,
        member: ReplicaMember,
    ) -> CommandResult {
        let (_, held) = self.active_stripe(stripe)?;
        let others = held.set.all().filter(|copy| copy.replica != member.replica);
        let on_node = Vec::from_iter(others.filter(|copy| copy.node == member.node));
        let old = match on_node.as_slice() {
            [old] if old.disk != member.disk => old.replica,
            _ => {
                let cause = "a move within a node needs exactly one replica there, on another disk";
                return Err(Rejected::Members(cause.to_owned()));
            }
        };
        self.add_replica(stripe, generation, member, Some(old))
    }
}
