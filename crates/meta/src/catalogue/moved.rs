//! A disk that was brought to another node, because its own is gone.
//!
//! It carries its replicas with all that they have promised, so they go on as they are, at another address.
//! By compare-and-swap on whose disk it is: of two nodes that have a copy of one disk, one has the replicas,
//! and the other is refused. An engine that counts on a replica where it was is not to go on with a copy
//! there: what it was granted is void.

use super::{Catalogue, Dropped, Member, Phase, Volume, limits::check_disk};
use crate::{Disk, Outcome, Rejected};
use holdfast_types::{DiskId, NodeId};

impl Catalogue {
    pub(super) fn move_disk(&mut self, disk: &Disk, from: NodeId) -> Result<Outcome, Rejected> {
        check_disk(disk)?;
        if !self.nodes.contains_key(&disk.node) {
            return Err(Rejected::NoNode(disk.node));
        }
        match self.disks.get(&disk.id) {
            None => return Err(Rejected::NoDisk(disk.id)),
            // A repetition.
            Some(held) if held.node == disk.node => return Ok(Outcome::Disk(held.clone())),
            Some(held) if held.node != from => {
                return Err(Rejected::DiskElsewhere { disk: disk.id, node: held.node });
            }
            Some(_) => {}
        }
        if let Some(volume) = self.volumes().find(|volume| is_crowded(volume, disk)) {
            return Err(Rejected::Members(format!(
                "volume {} has a voting replica on this disk and another replica on that node; \
                 move the disk to a node that has none",
                volume.name
            )));
        }
        // What is in doubt is compared by the generation that it had, and no engine counts on it.
        let is_certain = |volume: &Volume| !self.doubts.contains(volume.id);
        let dropped: Vec<Dropped> = self
            .volumes
            .values_mut()
            .flat_map(|volume| bring(volume, disk.id, disk.node, is_certain(volume)))
            .collect();
        dropped.iter().for_each(|dropped| self.places.forget_replica(dropped.copy.replica));
        self.care.drop_all(dropped.into_iter());
        self.care.follow_disk(disk.id, disk.node);
        self.disks.insert(disk.id, disk.clone());
        Ok(Outcome::Disk(disk.clone()))
    }
}

/// Whether two members would be on one node.
fn is_crowded(volume: &Volume, disk: &Disk) -> bool {
    let counts = |on: &dyn Fn(&Member) -> bool| volume.set.members.iter().any(on);
    volume.phase == Phase::Active
        && counts(&|copy| copy.disk == disk.id)
        && counts(&|copy| copy.disk != disk.id && copy.node == disk.node)
}

/// A volume's copy on that disk is on node `to` now. What has to go for it, if anything: of two copies
/// on a node the one that counts stays, or else the one that was there.
fn bring(volume: &mut Volume, disk: DiskId, to: NodeId, is_certain: bool) -> Option<Dropped> {
    let (id, set) = (volume.id, &mut volume.set);
    let counts = set.members.iter().any(|copy| copy.disk == disk);
    let here = set.members.iter_mut().chain(&mut set.learners).find(|copy| copy.disk == disk)?;
    here.node = to;
    if volume.phase == Phase::Deleting || !is_certain {
        return None;
    }
    set.generation = set.generation.next();
    if counts {
        volume.epoch = volume.epoch.next();
    }
    let beside = set.all().any(|copy| copy.disk != disk && copy.node == to);
    let goes = |copy: &Member| copy.node == to && (copy.disk == disk) != counts;
    let at = set.learners.iter().position(goes).filter(|_| beside)?;
    Some(Dropped { volume: id, copy: set.learners.remove(at) })
}
