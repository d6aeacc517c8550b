//! Member sets and quorum arithmetic, including joint quorums during a replica set change.

use super::MemberId;
use holdfast_types::Lsn;
use holdfast_types::mutant::{Mutant, active};

/// The maximum number of members of a volume, counting both the old and the new set of a change.
pub const MEMBERS_MAX: u8 = 16;

/// A set of members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemberSet(u16);

impl MemberSet {
    /// The empty set.
    pub const EMPTY: Self = Self(0);

    /// Returns whether `member` is in the set.
    #[must_use]
    pub fn contains(self, member: MemberId) -> bool {
        self.0 & bit(member) != 0
    }

    /// Adds `member`.
    pub fn insert(&mut self, member: MemberId) {
        self.0 |= bit(member);
    }

    /// Removes `member`.
    pub fn remove(&mut self, member: MemberId) {
        self.0 &= !bit(member);
    }

    /// Number of members.
    #[must_use]
    pub fn len(self) -> u32 {
        self.0.count_ones()
    }

    /// Returns whether the set has no members.
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Returns the members that are in either set.
    #[must_use]
    pub fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Returns the members that are in both sets.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    /// Returns the members that are not in `other`.
    #[must_use]
    pub fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// The members in ascending order.
    pub fn iter(self) -> impl Iterator<Item = MemberId> {
        let mut left = self.0;
        std::iter::from_fn(move || {
            let lowest = left.trailing_zeros() as u8;
            left &= left.checked_sub(1)?;
            Some(MemberId(lowest))
        })
    }
}

impl FromIterator<MemberId> for MemberSet {
    fn from_iter<I: IntoIterator<Item = MemberId>>(members: I) -> Self {
        let mut set = Self::EMPTY;
        for member in members {
            set.insert(member);
        }
        set
    }
}

fn bit(member: MemberId) -> u16 {
    assert!(member.0 < MEMBERS_MAX, "member {member} of at most {MEMBERS_MAX}");
    1 << member.0
}

/// The current replica set and, during a change, the next one. While both exist, a quorum requires
/// a majority of each, as in Raft's joint consensus.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quorums {
    current: MemberSet,
    next: Option<MemberSet>,
}

impl Quorums {
    /// Creates the quorums of `current`, joint with `next` if it is given.
    ///
    /// # Panics
    ///
    /// Panics if either set is empty.
    #[must_use]
    pub fn new(current: MemberSet, next: Option<MemberSet>) -> Self {
        assert!(!current.is_empty() && next.is_none_or(|set| !set.is_empty()), "empty replica set");
        Self { current, next }
    }

    /// Returns the current replica set.
    #[must_use]
    pub fn current(self) -> MemberSet {
        self.current
    }

    /// Returns the union of the current and the next replica set.
    #[must_use]
    pub fn voters(self) -> MemberSet {
        self.current.union(self.next.unwrap_or_default())
    }

    /// Evaluates `of` for each set that needs a quorum, and combines the results with `both`.
    #[inline]
    fn joint<T>(self, of: impl Fn(MemberSet) -> T, both: impl Fn(T, T) -> T) -> T {
        match self.next {
            None => of(self.current),
            Some(next) if active(Mutant::JointAsksNewSet) => of(next),
            Some(next) => both(of(self.current), of(next)),
        }
    }

    fn in_all_sets(self, test: impl Fn(MemberSet) -> bool) -> bool {
        self.joint(test, |current, next| current && next)
    }

    /// Whether `have` contains a commit quorum.
    #[must_use]
    pub fn commits(self, have: MemberSet) -> bool {
        self.in_all_sets(|set| set.and(have) == set || set.and(have).len() >= majority(set))
    }

    /// Whether `have` contains a commit quorum, and at least `minimum` members of each set.
    pub(super) fn commits_on(self, have: MemberSet, minimum: u32) -> bool {
        self.in_all_sets(|set| set.and(have).len() >= majority(set).max(minimum))
    }

    /// Whether `have` shares a member with every commit quorum of each set:
    /// N − W + 1 members.
    #[must_use]
    pub fn intersects_every_quorum(self, have: MemberSet) -> bool {
        self.in_all_sets(|set| set.and(have).len() > set.len() - majority(set))
    }

    /// Returns how much of the log the members hold, given the last LSN of each.
    pub(super) fn held(self, minimum: u32, matched: impl Fn(MemberId) -> Lsn) -> Held {
        let of_set = |set: MemberSet| {
            let mut descending = [Lsn::ZERO; MEMBERS_MAX as usize];
            for (mut at, lsn) in set.iter().map(&matched).enumerate() {
                while at > 0 && descending[at - 1] < lsn {
                    descending[at] = descending[at - 1];
                    at -= 1;
                }
                descending[at] = lsn;
            }
            let held_by =
                |count: u32| descending.get(count as usize - 1).copied().unwrap_or(Lsn::ZERO);
            Held {
                by_quorum: held_by(majority(set)),
                by_minimum: held_by(majority(set).max(minimum)),
            }
        };
        self.joint(of_set, |current, next| Held {
            by_quorum: current.by_quorum.min(next.by_quorum),
            by_minimum: current.by_minimum.min(next.by_minimum),
        })
    }
}

/// The highest LSNs that enough members hold durably.
#[derive(Clone, Copy, Debug)]
pub(super) struct Held {
    /// A commit quorum holds the log up to here.
    pub(super) by_quorum: Lsn,
    /// A commit quorum with at least the minimum number of members holds the log up to here.
    pub(super) by_minimum: Lsn,
}

fn majority(set: MemberSet) -> u32 {
    set.len() / 2 + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(members: &[u8]) -> MemberSet {
        members.iter().map(|m| MemberId(*m)).collect()
    }

    fn committed(quorums: Quorums, matched: &[u64]) -> u64 {
        quorums.held(1, |m| Lsn::new(matched[m.0 as usize])).by_quorum.get()
    }

    #[test]
    fn a_majority_commits() {
        let one = Quorums::new(set(&[0]), None);
        assert_eq!(committed(one, &[7]), 7);
        let three = Quorums::new(set(&[0, 1, 2]), None);
        assert_eq!(committed(three, &[9, 5, 7]), 7);
        assert_eq!(committed(three, &[9, 0, 0]), 0);
        let five = Quorums::new(set(&[0, 1, 2, 3, 4]), None);
        assert_eq!(committed(five, &[9, 8, 7, 6, 5]), 7);
        let four = Quorums::new(set(&[0, 1, 2, 3]), None);
        assert_eq!(committed(four, &[9, 8, 7, 6]), 7);
        let two = Quorums::new(set(&[0, 1]), None);
        assert_eq!(committed(two, &[9, 8]), 8);
    }

    #[test]
    fn a_joint_set_needs_both_majorities() {
        let joint = Quorums::new(set(&[0, 1, 2]), Some(set(&[2, 3, 4])));
        assert_eq!(committed(joint, &[9, 9, 0, 0, 0]), 0);
        assert_eq!(committed(joint, &[9, 9, 0, 8, 7]), 7);
        assert!(!joint.commits(set(&[0, 1, 3])));
        assert!(joint.commits(set(&[0, 2, 3])));
    }

    #[test]
    fn the_fenced_set_intersects_every_commit_quorum() {
        let one = Quorums::new(set(&[0]), None);
        assert!(
            !one.intersects_every_quorum(MemberSet::EMPTY)
                && one.intersects_every_quorum(set(&[0]))
        );
        let two = Quorums::new(set(&[0, 1]), None);
        assert!(
            two.intersects_every_quorum(set(&[1])),
            "every commit needs both members, so one intersects it"
        );
        let three = Quorums::new(set(&[0, 1, 2]), None);
        assert!(
            !three.intersects_every_quorum(set(&[1]))
                && three.intersects_every_quorum(set(&[1, 2]))
        );
        let four = Quorums::new(set(&[0, 1, 2, 3]), None);
        assert!(
            !four.intersects_every_quorum(set(&[1])) && four.intersects_every_quorum(set(&[1, 2]))
        );
        let joint = Quorums::new(set(&[0, 1, 2]), Some(set(&[3, 4, 5])));
        assert!(!joint.intersects_every_quorum(set(&[0, 1, 3])));
        assert!(joint.intersects_every_quorum(set(&[0, 1, 3, 5])));
    }

    /// Brute force over every pair of subsets of five members.
    #[test]
    fn quorum_intersection_matches_a_brute_force_search() {
        for n in 1..=5u8 {
            let all: Vec<u8> = (0..n).collect();
            let quorums = Quorums::new(set(&all), None);
            for a in 0..1u16 << n {
                let have = MemberSet(a);
                let disjoint = (0..1u16 << n)
                    .any(|b| quorums.commits(MemberSet(b)) && have.and(MemberSet(b)).is_empty());
                assert_eq!(quorums.intersects_every_quorum(have), !disjoint, "{n} {a:b}");
            }
        }
    }
}
