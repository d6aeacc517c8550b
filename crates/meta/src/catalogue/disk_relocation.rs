//! Moves a disk from a lost node to another node.
//!
//! The disk carries its replicas and their promises, so they continue unchanged at a new address.
//! The move is a compare-and-swap on the disk's owner: if two nodes have copies of one disk, only
//! one succeeds. Moving a voter advances the epoch, so that the old engine cannot continue with a
//! copy at the old location.

use super::{Catalogue, LifecyclePhase, ReplicaMember, Volume, limits::check_disk};
use crate::{CommandOutcome, DiskSpec, Rejected};
use holdfast_types::{DiskId, NodeId};

impl Catalogue {
    pub(super) fn move_disk(
        &mut self,
        disk: &DiskSpec,
        from: NodeId,
    ) -> Result<CommandOutcome, Rejected> {
        for id in self.registered_parts(disk.id).into_iter().filter(|part| *part != disk.id) {
            self.move_part(&DiskSpec { id, ..disk.clone() }, from)?;
        }
        self.move_part(disk, from)
    }

    fn move_part(&mut self, disk: &DiskSpec, from: NodeId) -> Result<CommandOutcome, Rejected> {
        check_disk(disk)?;
        self.known_node(disk.node)?;
        let held = self.known_disk(disk.id)?.clone();
        if held.node == disk.node {
            // The command is a retry.
            return Ok(CommandOutcome::Disk(held.spec()));
        }
        if held.node != from {
            return Err(Rejected::DiskElsewhere { disk: disk.id, node: held.node });
        }
        let volumes: Vec<Volume> = self.volumes_on_disk(disk.id).cloned().collect();
        if let Some(volume) = volumes.iter().find(|volume| has_colocated_members(volume, disk)) {
            return Err(Rejected::Members(format!(
                "volume {} has a voting replica on this disk and another replica on that node; \
                 move the disk to a node that has none",
                volume.name
            )));
        }
        for mut volume in volumes {
            if let Some(dropped) = relocate_replica(&mut volume, disk.id, disk.node) {
                volume.replica_moves.remove(&dropped.replica);
                self.mark_dropped(volume.id, [dropped]);
            }
            self.volumes.put(volume);
        }
        // The new node has to confirm the deletion of the disk's dropped replicas.
        let dropped: Vec<_> =
            self.dropped().filter(|it| it.copy.disk == disk.id).copied().collect();
        for it in dropped {
            self.mark_dropped(it.volume, [ReplicaMember { node: disk.node, ..it.copy }]);
        }
        self.disks.put(disk.id, held.with_spec(disk.clone()));
        Ok(CommandOutcome::Disk(disk.clone()))
    }
}

/// Whether the move would put two voters of the volume on one node.
fn has_colocated_members(volume: &Volume, disk: &DiskSpec) -> bool {
    let has_voter = |on: &dyn Fn(&ReplicaMember) -> bool| volume.set.members.iter().any(on);
    volume.phase == LifecyclePhase::Active
        && has_voter(&|copy| copy.disk == disk.id)
        && has_voter(&|copy| copy.disk != disk.id && copy.node == disk.node)
}

/// Reassigns the volume's replica on `disk` to node `to`. If that node then has two replicas,
/// returns the one to drop. A voter is kept, or else the replica that was already there.
fn relocate_replica(volume: &mut Volume, disk: DiskId, to: NodeId) -> Option<ReplicaMember> {
    let set = &mut volume.set;
    let has_voter = set.members.iter().any(|copy| copy.disk == disk);
    let here = set.all_mut().find(|copy| copy.disk == disk)?;
    here.node = to;
    // An unconfirmed set keeps its generation for comparison with the labels, and has no engine.
    if volume.phase == LifecyclePhase::Deleting || volume.unconfirmed.is_some() {
        return None;
    }
    set.generation = set.generation.next();
    if has_voter {
        volume.epoch = volume.epoch.next();
    }
    let is_colocated = set.all().any(|copy| copy.disk != disk && copy.node == to);
    let is_redundant = |copy: &ReplicaMember| copy.node == to && (copy.disk == disk) != has_voter;
    let at = set.learners.iter().position(is_redundant).filter(|_| is_colocated)?;
    Some(set.learners.remove(at))
}
