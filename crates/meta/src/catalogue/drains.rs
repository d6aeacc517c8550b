//! Draining disks, and moves of replicas between the disks of one node (ADR 0040).

use super::{Catalogue, ReplicaMember};
use crate::{CommandOutcome, FeatureLevel, Rejected};
use holdfast_types::{DiskId, Generation, VolumeId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The last section of a snapshot. It is written from feature level 3 on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Drains {
    disks: BTreeSet<DiskId>,
}

impl Drains {
    pub(super) fn forget_disk(&mut self, disk: DiskId) {
        self.disks.remove(&disk);
    }
}

impl Catalogue {
    /// Whether an operator asked to empty this disk.
    #[must_use]
    pub fn is_draining(&self, disk: DiskId) -> bool {
        self.drains.disks.contains(&disk)
    }

    /// Whether every node supports disk drains and moves within a node.
    #[must_use]
    pub fn uses_disk_moves(&self) -> bool {
        self.feature_level() >= FeatureLevel::V3
    }

    pub(super) fn drain_disk(
        &mut self,
        disk: DiskId,
        draining: bool,
    ) -> Result<CommandOutcome, Rejected> {
        let known = self.disks.get(&disk).cloned().ok_or(Rejected::NoDisk(disk))?;
        self.raise_feature_level(FeatureLevel::V3);
        if draining {
            self.drains.disks.insert(disk);
        } else if self.drains.disks.remove(&disk) {
            // Unfinished moves are cancelled; the repair controller then drops their learners.
            let members = self.volumes.values().flat_map(|volume| &volume.set.members);
            for copy in members.filter(|copy| copy.disk == disk) {
                self.placement.forget_replica(copy.replica);
            }
        }
        Ok(CommandOutcome::Disk(known))
    }

    pub(super) fn move_within_node(
        &mut self,
        volume: VolumeId,
        generation: Generation,
        member: ReplicaMember,
    ) -> Result<CommandOutcome, Rejected> {
        let others = self.active(volume)?.set.all().filter(|copy| copy.replica != member.replica);
        let on_node: Vec<ReplicaMember> =
            others.filter(|copy| copy.node == member.node).copied().collect();
        let old = match on_node.as_slice() {
            [old] if old.disk != member.disk => old.replica,
            _ => {
                let cause = "a move within a node needs exactly one replica there, on another disk";
                return Err(Rejected::Members(cause.to_owned()));
            }
        };
        let added = self.add_replica(volume, generation, member, Some(old))?;
        self.raise_feature_level(FeatureLevel::V3);
        Ok(added)
    }
}
