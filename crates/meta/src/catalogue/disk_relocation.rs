//! A disk that was brought to another node, because its own is gone.
//!
//! It carries its replicas with all that they have promised, so they go on as they are, at another address.
//! By compare-and-swap on whose disk it is: of two nodes that have a copy of one disk, one has the replicas,
//! and the other is refused. An engine that counts on a replica where it was is not to go on with a copy
//! there: what it was granted is void.

use super::{Catalogue, LifecyclePhase, ReplicaMember, Volume, limits::check_disk};
use crate::{CommandOutcome, DiskSpec, Rejected};
use holdfast_types::{DiskId, NodeId};

impl Catalogue {
    pub(super) fn move_disk(
        &mut self,
        disk: &DiskSpec,
        from: NodeId,
    ) -> Result<CommandOutcome, Rejected> {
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

/// Whether two members would be on one node.
fn has_colocated_members(volume: &Volume, disk: &DiskSpec) -> bool {
    let counts = |on: &dyn Fn(&ReplicaMember) -> bool| volume.set.members.iter().any(on);
    volume.phase == LifecyclePhase::Active
        && counts(&|copy| copy.disk == disk.id)
        && counts(&|copy| copy.disk != disk.id && copy.node == disk.node)
}

/// A volume's copy on that disk is on node `to` now. What has to go for it, if anything: of two copies
/// on a node the one that counts stays, or else the one that was there.
fn relocate_replica(volume: &mut Volume, disk: DiskId, to: NodeId) -> Option<ReplicaMember> {
    let set = &mut volume.set;
    let counts = set.members.iter().any(|copy| copy.disk == disk);
    let here = set.all_mut().find(|copy| copy.disk == disk)?;
    here.node = to;
    // An unconfirmed set keeps its generation for comparison with the labels, and has no engine.
    if volume.phase == LifecyclePhase::Deleting || volume.unconfirmed.is_some() {
        return None;
    }
    set.generation = set.generation.next();
    if counts {
        volume.epoch = volume.epoch.next();
    }
    let beside = set.all().any(|copy| copy.disk != disk && copy.node == to);
    let goes = |copy: &ReplicaMember| copy.node == to && (copy.disk == disk) != counts;
    let at = set.learners.iter().position(goes).filter(|_| beside)?;
    Some(set.learners.remove(at))
}
