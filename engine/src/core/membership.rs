//! Changes to the volume's list of replicas while it is served: replicas are added or dropped, or
//! the wanted number changes.
//!
//! A new replica is only a learner until `sets` promotes it, and a dropped one is not a voter.
//! Safety therefore does not depend on when the engine learns of a change.

use super::{MEMBERS_MAX, MemberId, MemberSet, Members, ReplicaSet, member::MemberProgress};
use holdfast_types::{Generation, NodeId};
use std::time::Instant;

/// The target for the replica set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaTarget {
    /// The wanted number of members, excluding those that are leaving.
    pub replicas: u8,
    /// The number of members that must hold a write before it is acknowledged.
    pub min_replicas: u8,
    /// Members to remove as soon as there are enough others.
    pub leaving: MemberSet,
    /// Members that share a node. At most one of them votes in any set.
    pub colocated: Colocated,
}

/// For each member, the other members on its node. A node holds two replicas of a volume only while
/// one moves between its disks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Colocated([MemberSet; MEMBERS_MAX as usize]);

impl Colocated {
    /// Groups members by their node.
    #[must_use]
    pub fn of(members: impl Iterator<Item = (MemberId, NodeId)> + Clone) -> Self {
        let mut colocated = Self::default();
        for (id, node) in members.clone() {
            let others = members.clone().filter(|(other, on)| *other != id && *on == node);
            colocated.0[usize::from(id.0)] = others.map(|(other, _)| other).collect();
        }
        colocated
    }

    pub(super) fn with(&self, member: MemberId) -> MemberSet {
        self.0[usize::from(member.0)]
    }
}

/// An update to the volume's replicas, derived from the catalogue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MembershipUpdate {
    /// The generation of the replica set that the update belongs to.
    pub generation: Generation,
    /// The new members, each with whether reads should prefer it. They are down until
    /// [`EngineEvent::MemberUp`](super::EngineEvent::MemberUp).
    pub joined: Vec<(MemberId, bool)>,
    /// The members that no longer belong to the volume.
    /// [`EngineCommand::Dropped`](super::EngineCommand::Dropped) follows for each.
    pub dropped: MemberSet,
    /// The new target for the replica set.
    pub target: ReplicaTarget,
}

impl MembershipUpdate {
    /// Adds the new members and passes the target to the replica set.
    pub(super) fn apply(self, members: &mut Members, set: &mut ReplicaSet, now: Instant) {
        for (id, near) in self.joined {
            members.add(MemberProgress::new(id, now), near);
        }
        set.follow(self.generation, self.target, self.dropped);
    }
}
