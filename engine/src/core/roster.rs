//! The volume's replicas change while it is served: some are added, some are dropped, and another
//! number may be wanted. Whoever is new only receives, until `sets` takes it in; whoever is dropped
//! counts for nothing, so that nothing depends on when the engine hears of it.

use super::{MemberId, MemberSet, Members, ReplicaSet, member::Member};
use holdfast_types::Generation;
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
