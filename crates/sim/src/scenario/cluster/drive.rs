//! The disks of a machine, and what was done to each.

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
    /// Operations that it had failed when the process started.
    pub(super) io_errors: u64,
    /// Something in its log was damaged on purpose.
    pub(super) damaged: bool,
    /// Something in its store was: what it answers is right, or an error.
    pub(super) harmed: bool,
    /// The bit that flipped in it.
    pub(super) flip: Option<BitFlip>,
}

impl Drive {
    pub(super) fn new(id: DiskId, disk: SimDisk) -> Self {
        Self { id, disk, io_errors: 0, damaged: false, harmed: false, flip: None }
    }

    /// It has lost something, or may find out that it has.
    pub(super) fn is_hurt(&self) -> bool {
        self.damaged || self.harmed || self.disk.has_stray_writes()
    }
}

impl Machine {
    /// One of its disks has lost something, or may find out that it has.
    pub(super) fn is_hurt(&self) -> bool {
        self.drives.iter().any(Drive::is_hurt)
    }

    /// It does not start because of what was done to a disk.
    pub(super) fn is_ruined(&self) -> bool {
        let harm = |drive: &Drive| drive.damaged || drive.harmed;
        self.state == MachineState::Down && self.drives.iter().any(harm)
    }

    /// An operation of one of its disks has found no room.
    pub(super) fn lacked_space(&self) -> bool {
        self.drives.iter().any(|drive| drive.disk.counts().no_space > 0)
    }
}

impl World {
    pub(super) fn drive_at(&self, (node, at): ReplicaLocation) -> &Drive {
        &self.machines[node].drives[at]
    }

    /// Where a disk is, unless its node is unknown by now.
    pub(super) fn site_of(&self, node: NodeId, disk: DiskId) -> Option<ReplicaLocation> {
        let node = self.node_of(node)?;
        Some((node, self.machines[node].drives.iter().position(|drive| drive.id == disk)?))
    }

    /// What a replica at `site` stores was damaged: it answers what is right, or an
    /// error, and nothing heals it yet, so nothing is asked of it. Nor of one whose node has a log
    /// that cannot be read at all, or that has lost that it was created.
    pub(super) fn is_excused(&self, site: ReplicaLocation) -> bool {
        self.drive_at(site).harmed || self.machines[site.0].is_ruined()
    }
}
