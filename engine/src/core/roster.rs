//! The volume's replicas change while it is served: some are added, some are dropped, and another
//! number may be wanted. Whoever is new only receives, until `sets` takes it in; whoever is dropped
//! counts for nothing, so that nothing depends on when the engine hears of it.

use super::{MEMBERS_MAX, MemberId, MemberSet, Members, ReplicaSet, member::Member};
use holdfast_types::{Generation, NodeId};
use std::time::Instant;

/// What the replica set is to become.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Aim {
    /// So many members, not counting those that are to leave.
    pub replicas: u8,
    /// The set gets no smaller, but for members with a damaged log; and takes no writes if it
    /// would commit them on fewer copies than a set of so many does.
    pub min_replicas: u8,
    /// Members that go as soon as there are enough others.
    pub leaving: MemberSet,
    /// Members that share a node. At most one of them votes in any set.
    pub colocated: Colocated,
}

/// For each member, the other members on its node. A node holds two replicas of a volume only while one
/// moves between its disks.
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

/// The volume's replicas as the catalogue has them now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Roster {
    /// The generation of the set that this is of.
    pub generation: Generation,
    /// New ones, which are down until [`Event::MemberUp`](super::Event::MemberUp); and whether reads should prefer them.
    pub joined: Vec<(MemberId, bool)>,
    /// Those that are no part of the volume any more. [`Command::Dropped`](super::Command::Dropped) follows for each.
    pub dropped: MemberSet,
    /// What is wanted.
    pub aim: Aim,
}

impl Roster {
    /// Adds the new members, and tells the set what is wanted.
    pub(super) fn apply(self, members: &mut Members, set: &mut ReplicaSet, now: Instant) {
        for (id, near) in self.joined {
            members.add(Member::new(id, now), near);
        }
        set.follow(self.generation, self.aim, self.dropped);
    }
}
