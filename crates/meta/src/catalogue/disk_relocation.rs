//! Moves a disk from a lost node to another node.
//!
//! The disk carries its replicas and their promises, so they continue unchanged at a new address.
//! The move is a compare-and-swap on the disk's owner: if two nodes have copies of one disk, only
//! one succeeds. Moving a voter advances the epoch, so that the old engine cannot continue with a
//! copy at the old location.

use super::{Catalogue, LifecyclePhase, ReplicaMember, Volume, limits::check_disk};
use crate::{CommandOutcome, CommandResult, DiskSpec, Rejected, Stripe};
use holdfast_types::{DiskId, NodeId};

impl Catalogue {
    pub(super) fn move_disk(&mut self, disk: &DiskSpec, from: NodeId) -> CommandResult {
        check_disk(disk)?;
        self.known_node(disk.node)?;
        let part = self.known_part(disk.id)?;
        let held = part.drive.clone();
        if held.node == disk.node {
            // The command is a retry.
            return Ok(CommandOutcome::Disk(part.spec()));
        }
        if held.node != from {
            return Err(Rejected::DiskElsewhere { drive: held.id, node: held.node });
        }
        let volumes: Vec<Volume> = self.volumes_on_drive(held.id).cloned().collect();
        if let Some(volume) = volumes.iter().find(|volume| has_colocated_members(volume, disk)) {
            return Err(Rejected::Members(format!(
                "volume {} has a voting replica on this disk and another replica on that node; \
                 move the disk to a node that has none",
                volume.name
            )));
        }
        for mut volume in volumes {
            let (is_active, next_epoch) =
                (volume.phase == LifecyclePhase::Active, volume.epoch.next());
            for stripe in &mut volume.stripes {
                for part in held.id.parts() {
                    let Some(here) = stripe.set.all_mut().find(|it| it.disk == part) else {
                        continue;
                    };
                    here.node = disk.node;
                    // An unconfirmed set keeps its generation for comparison with the labels, and has no engine.
                    if is_active && stripe.unconfirmed.is_none() {
                        stripe.set.generation = stripe.set.generation.next();
                        if stripe.set.members.iter().any(|it| it.disk == part) {
                            volume.epoch = next_epoch;
                        }
                        self.mark_dropped(stripe.id, drop_colocated(stripe, part, disk.node));
                    }
                }
            }
            self.volumes.put(volume);
        }
        // The new node has to confirm the deletion of the disk's dropped replicas.
        let dropped: Vec<_> =
            self.dropped().filter(|it| it.copy.disk.drive() == held.id).copied().collect();
        for it in dropped {
            self.mark_dropped(it.stripe, [ReplicaMember { node: disk.node, ..it.copy }]);
        }
        self.drives.put(held.id, held.with_spec(disk.clone()));
        Ok(CommandOutcome::Disk(disk.clone()))
    }
}

/// Whether the move would put two voters of a stripe on one node.
fn has_colocated_members(volume: &Volume, disk: &DiskSpec) -> bool {
    let moves = |copy: &ReplicaMember| copy.disk.drive() == disk.id.drive();
    volume.phase == LifecyclePhase::Active
        && volume.stripes.iter().map(|it| &it.set.members).any(|voters| {
            voters.iter().any(moves) && voters.iter().any(|it| !moves(it) && it.node == disk.node)
        })
}

/// Removes and returns a learner if node `to` has two replicas, now that it has `disk`. A voter is
/// kept, or else the replica that was already there.
fn drop_colocated(stripe: &mut Stripe, disk: DiskId, to: NodeId) -> Option<ReplicaMember> {
    let set = &mut stripe.set;
    let has_voter = set.members.iter().any(|copy| copy.disk == disk);
    let is_colocated = set.all().any(|copy| copy.disk != disk && copy.node == to);
    let is_redundant = |copy: &ReplicaMember| copy.node == to && (copy.disk == disk) != has_voter;
    let at = set.learners.iter().position(is_redundant).filter(|_| is_colocated)?;
    stripe.replica_moves.remove(&set.learners[at].replica);
    Some(set.learners.remove(at))
}
