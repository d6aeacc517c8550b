//! What the new node of a reinstalled or returning machine gets from its predecessor (ADR 0101).
//!
//! These rules only choose among existing commands, none of which destroys anything.

use super::{Catalogue, Node, TagOwner, nodes::lost_name};
use crate::{Command, Incarnation, NodeSpec, ReplicaLabel};
use holdfast_types::{DiskId, DriveId, NodeId};

/// The tag of a node whose machine has lost its data directory. While that node is down, a new node
/// may take its name, and those of its disks that the new node finds.
pub const REINSTALLED_TAG: &str = "machine-reinstalled";

/// What a node does with a disk that it has open and does not own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskClaim {
    /// Register the disk with whatever it holds. The catalogue refuses if another node owns it.
    Register,
    /// Take the disk over from this node, unless that node answers.
    Inherit(NodeId),
    /// Leave the disk alone, because an operator has removed it or its node.
    Removed,
    /// Leave the disk alone, because its replicas are not known to be this cluster's.
    Foreign,
}

impl Node {
    fn is_reinstalled(&self) -> bool {
        self.added_tags.iter().any(|tag| tag.as_str() == REINSTALLED_TAG)
    }
}

impl Catalogue {
    /// The commands that free the name of `old` for the node `new`, if `old` does not answer. A node
    /// whose data directory turns up again gets its name back in the same way.
    #[must_use]
    pub fn name_release(&self, old: &Node, new: NodeId) -> Vec<Command> {
        // A restricted node is replaced by the registration itself, which also revokes its token.
        if self.is_idle(old) && !old.is_restricted() {
            return vec![Command::Compute(super::ComputeChange::Forget(old.id))];
        }
        let is_replaced = old.is_reinstalled() || self.node(new).is_some_and(Node::is_reinstalled);
        if old.is_compute || !is_replaced {
            return Vec::new();
        }
        let (add, remove) = (REINSTALLED_TAG.parse().into_iter().collect(), Default::default());
        vec![
            Command::ChangeTags { owner: TagOwner::Node(old.id), add, remove },
            Command::PutNode(NodeSpec { name: lost_name(old.id), ..old.spec() }),
        ]
    }

    /// The command that withdraws [`REINSTALLED_TAG`] from a node that runs with its data directory.
    /// The node keeps the tag until it has its name back, because it needs the tag for that.
    #[must_use]
    pub fn reinstallation_end(&self, running: &NodeSpec) -> Option<Command> {
        let node =
            self.node(running.id).filter(|it| it.is_reinstalled() && it.name == running.name)?;
        let (add, remove) = (Default::default(), REINSTALLED_TAG.parse().into_iter().collect());
        Some(Command::ChangeTags { owner: TagOwner::Node(node.id), add, remove })
    }

    /// Decides about a drive with these `labels`, one for each replica on any of its parts.
    #[must_use]
    pub fn disk_claim(
        &self,
        incarnation: Incarnation,
        drive: DriveId,
        labels: &[Option<ReplicaLabel>],
    ) -> DiskClaim {
        if let Some(known) = self.drive(drive) {
            let is_replaced = |it: &&Node| it.is_reinstalled() && it.name == lost_name(it.id);
            let owner = self.node(known.node).filter(is_replaced);
            return owner.map_or(DiskClaim::Register, |it| DiskClaim::Inherit(it.id));
        }
        let ours = || labels.iter().flatten().filter(|it| Some(it.cluster) == self.cluster());
        let was_forgotten =
            |label| self.cluster.forgotten.iter().any(|it| Some(*it) == owner(label, drive));
        match ours().next() {
            _ if labels.is_empty() => DiskClaim::Register,
            None => DiskClaim::Foreign,
            // A recovered catalogue may lack any disk.
            Some(_) if incarnation != Incarnation::FIRST => DiskClaim::Register,
            Some(_) if ours().any(|it| it.incarnation > incarnation) => DiskClaim::Foreign,
            // A catalogue that was restored from an image lacks the disks that were added since.
            Some(_) if self.last_gap(incarnation) != Incarnation::FIRST => DiskClaim::Register,
            Some(_) if ours().any(was_forgotten) => DiskClaim::Register,
            Some(_) => DiskClaim::Removed,
        }
    }

    /// Whether a removed node has left the replica with this label on `disk`, and its volume does not
    /// list a replica there. It is then a candidate for [`Self::may_destroy`].
    #[must_use]
    pub fn is_left_behind(&self, disk: DiskId, label: &ReplicaLabel) -> bool {
        let own = label.set.all().find(|it| it.disk == disk);
        own.is_some_and(|it| self.was_removed(it.node) && !self.is_listed(it.replica))
    }
}

/// The node that owned a drive when the label was written.
fn owner(label: &ReplicaLabel, drive: DriveId) -> Option<NodeId> {
    label.set.all().find(|it| it.disk.drive() == drive).map(|it| it.node)
}
