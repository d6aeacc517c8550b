//! A disk that was brought to another node, because its own is gone.
//!
//! It carries its replicas with all that they have promised, so they go on as they are, at another address.
//! By compare-and-swap on whose disk it is: of two nodes that have a copy of one disk, one has the replicas,
//! and the other is refused. An engine that counts on a replica where it was is not to go on with a copy
//! there: what it was granted is void.

use super::{Catalogue, DroppedReplica, LifecyclePhase, ReplicaMember, Volume, limits::check_disk};
use crate::{CommandOutcome, Disk, Rejected};
use holdfast_types::{DiskId, NodeId};

impl Catalogue {
    pub(super) fn move_disk(
        &mut self,
        disk: &Disk,
        from: NodeId,
    ) -> Result<CommandOutcome, Rejected> {
        check_disk(disk)?;
        if !self.nodes.contains_key(&disk.node) {
            return Err(Rejected::NoNode(disk.node));
        }
        match self.disks.get(&disk.id) {
            None => return Err(Rejected::NoDisk(disk.id)),
            // A repetition.
            Some(held) if held.node == disk.node => return Ok(CommandOutcome::Disk(held.clone())),
            Some(held) if held.node != from => {
                return Err(Rejected::DiskElsewhere { disk: disk.id, node: held.node });
            }
            Some(_) => {}
        }
        if let Some(volume) = self.volumes().find(|volume| has_colocated_members(volume, disk)) {
            return Err(Rejected::Members(format!(
                "volume {} has a voting replica on this disk and another replica on that node; \
                 move the disk to a node that has none",
                volume.name
            )));
        }
        // What is in doubt is compared by the generation that it had, and no engine counts on it.
        let is_certain = |volume: &Volume| !self.unconfirmed.contains(volume.id);
        let dropped: Vec<DroppedReplica> = self
            .volumes
            .values_mut()
            .flat_map(|volume| relocate_replica(volume, disk.id, disk.node, is_certain(volume)))
            .collect();
        dropped.iter().for_each(|dropped| self.placement.forget_replica(dropped.copy.replica));
        self.repair_state.drop_all(dropped.into_iter());
        self.repair_state.follow_disk(disk.id, disk.node);
        self.disks.insert(disk.id, disk.clone());
        Ok(CommandOutcome::Disk(disk.clone()))
    }
}

/// Whether two members would be on one node.
fn has_colocated_members(volume: &Volume, disk: &Disk) -> bool {
    let counts = |on: &dyn Fn(&ReplicaMember) -> bool| volume.set.members.iter().any(on);
    volume.phase == LifecyclePhase::Active
        && counts(&|copy| copy.disk == disk.id)
        && counts(&|copy| copy.disk != disk.id && copy.node == disk.node)
}

/// A volume's copy on that disk is on node `to` now. What has to go for it, if anything: of two copies
/// on a node the one that counts stays, or else the one that was there.
fn relocate_replica(
    volume: &mut Volume,
    disk: DiskId,
    to: NodeId,
    is_certain: bool,
) -> Option<DroppedReplica> {
    let (id, set) = (volume.id, &mut volume.set);
    let counts = set.members.iter().any(|copy| copy.disk == disk);
    let here = set.members.iter_mut().chain(&mut set.learners).find(|copy| copy.disk == disk)?;
    here.node = to;
    if volume.phase == LifecyclePhase::Deleting || !is_certain {
        return None;
    }
    set.generation = set.generation.next();
    if counts {
        volume.epoch = volume.epoch.next();
    }
    let beside = set.all().any(|copy| copy.disk != disk && copy.node == to);
    let goes = |copy: &ReplicaMember| copy.node == to && (copy.disk == disk) != counts;
    let at = set.learners.iter().position(goes).filter(|_| beside)?;
    Some(DroppedReplica { volume: id, copy: set.learners.remove(at) })
}
