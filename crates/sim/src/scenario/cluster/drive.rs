//! The disks of a machine, and the damage injected into each.

use super::{
    World,
    machine::{Machine, MachineState},
};
use crate::disk::{BitFlip, SimDisk};
use holdfast_types::{DiskId, NodeId};

/// Where a replica is: the index of its machine, and that of the disk in the machine.
pub(super) type ReplicaLocation = (usize, usize);

/// A disk of a machine. It outlives the machine's processes.
pub(super) struct Drive {
    pub(super) id: DiskId,
    pub(super) disk: SimDisk,
    /// The disk's error count when the process started.
    pub(super) io_errors: u64,
    /// Damage was injected into the log.
    pub(super) damaged: bool,
    /// Damage was injected into the store. Reads must return correct data or an error.
    pub(super) store_damaged: bool,
    /// The last injected bit flip.
    pub(super) flip: Option<BitFlip>,
}

impl Drive {
    pub(super) fn new(id: DiskId, disk: SimDisk) -> Self {
        Self { id, disk, io_errors: 0, damaged: false, store_damaged: false, flip: None }
    }

    /// Returns whether the disk has injected damage, detected or not.
    pub(super) fn has_damage(&self) -> bool {
        self.damaged || self.store_damaged || self.disk.has_stray_writes()
    }
}

impl Machine {
    /// Returns whether any of the machine's disks has injected damage.
    pub(super) fn has_damage(&self) -> bool {
        self.drives.iter().any(Drive::has_damage)
    }

    /// Returns whether the machine is down with a damaged disk, which can keep it from starting.
    pub(super) fn is_down_with_damage(&self) -> bool {
        let harm = |drive: &Drive| drive.damaged || drive.store_damaged;
        self.state == MachineState::Down && self.drives.iter().any(harm)
    }

    /// Returns whether an operation on any of the machine's disks has failed with ENOSPC.
    pub(super) fn lacked_space(&self) -> bool {
        self.drives.iter().any(|drive| drive.disk.counts().no_space > 0)
    }
}

impl World {
    pub(super) fn drive_at(&self, (node, at): ReplicaLocation) -> &Drive {
        &self.machines[node].drives[at]
    }

    /// Returns the location of a disk, or `None` if its node no longer exists.
    pub(super) fn site_of(&self, node: NodeId, disk: DiskId) -> Option<ReplicaLocation> {
        let node = self.node_of(node)?;
        Some((node, self.machines[node].drives.iter().position(|drive| drive.id == disk)?))
    }

    /// Returns whether the replica at `site` is exempt from the liveness checks. A replica with a
    /// damaged store is exempt because nothing has to repair it, although it must return correct
    /// data or an error. So is one whose node cannot read its log, or has lost the record of the
    /// replica's creation.
    pub(super) fn is_exempt(&self, site: ReplicaLocation) -> bool {
        let fails_with_sibling =
            self.params.divided && self.machines[site.0].drives.iter().any(|it| it.store_damaged);
        self.drive_at(site).store_damaged
            || fails_with_sibling
            || self.machines[site.0].is_down_with_damage()
    }
}
