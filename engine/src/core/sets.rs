//! Changes of the replica set, one member at a time: only the engine that holds the
//! epoch proposes, only the metadata group decides.
//!
//! From the moment that a change is considered until its outcome is known, commits and
//! leases need a quorum of both sets. It is proposed once a quorum of the new set
//! holds all that is committed; joint as the sets are by then, that
//! stays so. Before it is proposed it can be given up, afterwards not.
//!
//! A member that has not streamed for a while goes, so that the set can lose its next
//! one too, and so does a slow one (`pace`); a learner that streams comes in. A member whose disk is full stays: space
//! is the user's to make, and a smaller set would be no fuller.
//!
//! A set has as many members as are wanted. One that is to leave stays until there are so many
//! others, and then goes though nothing is wrong with it.
//!
//! No set has two members on one node, because losing that node would cost two votes. A learner
//! therefore replaces the leaving member on its node in a single change (ADR 0040).
//!
//! `min_replicas` keeps members that are away, not those with a damaged log: these count for no
//! log as it is, and start over only out of the set. While fewer copies commit than a set of
//! `min_replicas` wants, writes wait.

use super::member::Member;
use super::quorum::majority_of;
use super::{
    Aim, Attach, Command, Count, Link, Log, MEMBERS_MAX, MemberId, MemberSet, Members, Output,
    Quorums, State, StateName, StopReason, Time,
};
use holdfast_types::mutant::{Mutant, active};
use holdfast_types::{Generation, Lsn};
use holdfast_wire::Refusal;
use smallvec::SmallVec;
use std::time::{Duration, Instant};

/// A learner comes in once it lacks no more records than these: writes wait for it from
/// then on, for as long as it takes to confirm so many.
const GROW_LAG_RECORDS: u64 = 1024;

/// And writes wait for it no longer than this before it is proposed: one that is too slow
/// to be level by then is not what they should depend on.
const LEVEL_MAX: Duration = Duration::from_millis(500);

/// Who holds the volume, and how that changes.
#[derive(Debug)]
pub(super) struct ReplicaSet {
    generation: Generation,
    aim: Aim,
    /// Not part of the volume any more, and named by a set that is in force or asked for.
    dropped: MemberSet,
    shrink_after: Duration,
    quorums: Quorums,
    /// A change that is under way.
    change: Option<Change>,
    /// No further change before.
    change_after: Option<Instant>,
}

impl ReplicaSet {
    /// Before an engine is attached.
    pub(super) fn new(aim: Aim, shrink_after_ms: u64) -> Self {
        Self {
            generation: Generation::ZERO,
            aim,
            dropped: MemberSet::EMPTY,
            shrink_after: Duration::from_millis(shrink_after_ms),
            quorums: Quorums::new([MemberId(0)].into_iter().collect(), None),
            change: None,
            change_after: None,
        }
    }

    pub(super) fn attach(&mut self, attach: &Attach) {
        let known: MemberSet = attach.members.iter().copied().collect();
        let wanted = attach.current.union(attach.next.unwrap_or_default());
        assert_eq!(wanted.without(known), MemberSet::EMPTY, "a set names an unknown member");
        self.generation = attach.generation;
        self.quorums = Quorums::new(attach.current, attach.next);
        self.change = attach.next.map(Change::proposed);
    }

    pub(super) fn generation(&self) -> Generation {
        self.generation
    }

    pub(super) fn quorums(&self) -> Quorums {
        self.quorums
    }

    /// The other members on the node of `member`.
    pub(super) fn colocated(&self, member: MemberId) -> MemberSet {
        self.aim.colocated.with(member)
    }

    pub(super) fn shrink_after(&self) -> Duration {
        self.shrink_after
    }

    pub(super) fn is_changing(&self) -> bool {
        self.change.is_some()
    }

    /// Whether the set is what it should be, with all members of the volume in it; `able` can be.
    pub(super) fn is_as_wanted(&self, members: &Members, able: MemberSet) -> bool {
        let current = self.quorums.current();
        current == able
            && able == members.which(|_| true)
            && current.len() <= u32::from(self.aim.replicas)
            && self.aim.leaving.is_empty()
    }

    fn members_min(&self) -> u32 {
        u32::from(self.aim.min_replicas).max(1)
    }

    /// Members of which the set may lose one: at the minimum those with a damaged log only.
    fn dispensable(&self, suspects: MemberSet) -> MemberSet {
        let current = self.quorums.current();
        match current.len() {
            0 | 1 => MemberSet::EMPTY,
            all if all > self.members_min() => current,
            _ => current.and(suspects),
        }
    }

    /// Whether what is written would be committed on fewer copies than the smallest set that
    /// the user wants does.
    pub(super) fn is_short_of_copies(&self) -> bool {
        majority_of(self.quorums.current().len()) < majority_of(self.members_min())
    }

    /// Whether a commit quorum of `alive` is there, or can be once the set is a smaller one.
    pub(super) fn may_commit_with(&self, alive: MemberSet, suspects: MemberSet) -> bool {
        let current = self.quorums.current();
        if self.quorums.commits(alive) {
            return true;
        }
        if let Some(change) = self.change.filter(|change| change.proposed) {
            return Quorums::new(change.members, None).commits(alive);
        }
        self.dispensable(suspects).without(alive).iter().any(|gone| {
            let rest = current.without([gone].into_iter().collect());
            Quorums::new(rest, None).commits(alive)
        })
    }

    /// Takes the metadata group's answer; `false` if none was awaited.
    pub(super) fn set_decided(
        &mut self,
        generation: Generation,
        members: MemberSet,
        accepted: bool,
        now: Option<Instant>,
    ) -> Result<bool, StopReason> {
        let Some(change) = self.change.filter(|change| change.proposed) else { return Ok(false) };
        if accepted && members == change.members && generation > self.generation {
            self.settle_set(members);
        } else if members == self.quorums.current() {
            self.change_later(now);
            self.settle_set(members);
        } else {
            return Err(StopReason::SetChanged { generation });
        }
        self.generation = self.generation.max(generation);
        Ok(true)
    }

    /// Leaves the set alone for a while.
    fn change_later(&mut self, now: Option<Instant>) {
        self.change_after = now.map(|now| now + self.shrink_after);
    }

    /// The set stays as it is, if no one was asked to change it.
    pub(super) fn give_up_change(&mut self) -> Count {
        if self.change.is_some_and(|change| !change.proposed) {
            self.settle_set(self.quorums.current());
            return Count::Changed;
        }
        Count::Same
    }

    fn settle_set(&mut self, members: MemberSet) {
        self.change = None;
        self.quorums = Quorums::new(members, None);
    }

    /// Takes over what the catalogue has at `generation`.
    pub(super) fn follow(&mut self, generation: Generation, aim: Aim, dropped: MemberSet) {
        self.aim = aim;
        self.dropped = self.dropped.union(dropped);
        // One that was asked for is void now, and the answer says so.
        if self.change.is_none() {
            self.generation = self.generation.max(generation);
        }
    }

    /// Whether a set that is in force or to come names a member that was dropped.
    pub(super) fn names_dropped(&self) -> bool {
        !self.quorums.voters().and(self.dropped).is_empty()
    }

    /// Takes the members that were dropped and that no set names.
    #[must_use]
    pub(super) fn take_dropped(&mut self) -> MemberSet {
        let going = self.dropped.without(self.quorums.voters());
        self.dropped = self.dropped.without(going);
        going
    }
}

/// A change of the replica set under way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Change {
    members: MemberSet,
    /// The metadata group was asked.
    proposed: bool,
    /// Given up then, unless it was proposed.
    until: Option<Instant>,
}

impl Change {
    /// One that the metadata group was asked for.
    fn proposed(members: MemberSet) -> Self {
        Self { members, proposed: true, until: None }
    }
}

/// Decides which set to ask for, and when.
pub(super) struct SetChanger<'a> {
    pub(super) state: &'a State,
    pub(super) time: &'a Time,
    pub(super) log: &'a Log,
    pub(super) members: &'a Members,
    pub(super) set: &'a mut ReplicaSet,
    pub(super) out: &'a mut Output,
}

impl SetChanger<'_> {
    /// Begins, proposes or gives up a change of the set. [`Count::Changed`] if it gave one up.
    pub(super) fn change_set(&mut self) -> Count {
        let name = self.state.name();
        if matches!(name, StateName::Idle | StateName::Fencing | StateName::Stopped) {
            return Count::Same;
        }
        let streaming = self.members.streaming();
        match self.set.change {
            Some(change) if change.proposed => {}
            Some(change) => {
                // Before the epoch has started, all of the best log may be committed.
                let inherited = self.log.past().epoch_start().prev().unwrap_or(Lsn::ZERO);
                let held = self.log.commit().max(inherited);
                let complete = self.members.which(|m| {
                    m.is(Link::Streaming)
                        && (m.matched >= held || active(Mutant::ProposedIncomplete))
                });
                let next = Quorums::new(change.members, None);
                let newcomers = change.members.without(self.set.quorums.current());
                if next.commits(complete) && newcomers.without(streaming).is_empty() {
                    self.set.change = Some(Change { proposed: true, ..change });
                    let (generation, members) = (self.set.generation, change.members);
                    self.out.push(Command::ProposeSet { generation, members });
                } else if change.until <= self.time.now {
                    self.set.change_later(self.time.now);
                    return self.set.give_up_change();
                } else if !next.commits(streaming) || !newcomers.without(streaming).is_empty() {
                    return self.set.give_up_change();
                }
            }
            None if self.set.is_as_wanted(self.members, self.members.brisk()) => {}
            None => return self.begin_change(streaming),
        }
        Count::Same
    }

    fn begin_change(&mut self, streaming: MemberSet) -> Count {
        // An earlier engine that still serves reads counts with the set as it was.
        let may_lead = self.state.may_lead(self.time.boot_ms);
        if !may_lead || self.set.change_after > self.time.now {
            return Count::Same;
        }
        let members = self.smaller_set(streaming).or_else(|| self.set_with_learner(streaming));
        if let Some(members) = members {
            let until = self.time.now.map(|now| now + LEVEL_MAX);
            self.set.change = Some(Change { members, proposed: false, until });
            self.set.quorums = Quorums::new(self.set.quorums.current(), Some(members));
            return self.change_set();
        }
        Count::Same
    }

    /// The set without a member that is absent for long enough: one with a damaged log first,
    /// whatever the minimum is, then the one that is absent for longest, then a slow one.
    fn smaller_set(&self, streaming: MemberSet) -> Option<MemberSet> {
        let current = self.set.quorums.current();
        let dispensable = self.set.dispensable(self.members.suspects());
        let now = self.time.now?;
        let gone = |member: &&Member| {
            let since = |at| now.saturating_duration_since(at) >= self.set.shrink_after;
            let full = member.refused == Some(Refusal::Full);
            dispensable.contains(member.id)
                && (member.is(Link::Lost) || !full && member.absent_since.is_some_and(since))
        };
        let mut gone: SmallVec<[&Member; MEMBERS_MAX as usize]> =
            self.members.iter().filter(gone).collect();
        gone.sort_by_key(|m| (!m.suspect, !m.is(Link::Lost), m.absent_since));
        let spare = self.spare_member(streaming).filter(|id| dispensable.contains(*id));
        let without = |id| current.without([id].into_iter().collect());
        let ids = gone.into_iter().map(|member| member.id).chain(spare);
        let smaller = ids.map(without).find(|set| Quorums::new(*set, None).commits(streaming));
        // The rest has to do without any slow one: else it would be worse off.
        let brisk = self.members.brisk();
        let slow = streaming.without(brisk).and(dispensable);
        smaller.or_else(|| {
            slow.iter().map(without).find(|set| Quorums::new(*set, None).commits(brisk))
        })
    }

    /// A member that is not needed, because the others are as many as are wanted, and all there:
    /// one that is to leave, else the farthest.
    fn spare_member(&self, streaming: MemberSet) -> Option<MemberId> {
        let (current, aim) = (self.set.quorums.current(), self.set.aim);
        let farthest = self.members.iter().rev().map(|member| member.id);
        let leaving = farthest.clone().filter(|id| aim.leaving.contains(*id));
        let mut first_leaving = leaving.chain(farthest).filter(|id| current.contains(*id));
        first_leaving.find(|id| {
            let rest = current.without([*id].into_iter().collect());
            let moves = aim.leaving.contains(*id) && active(Mutant::LeavesBeforeOther);
            moves || rest.and(streaming).without(aim.leaving).len() >= u32::from(aim.replicas)
        })
    }

    /// The set with the nearest learner that has caught up: in place of a leaving member on the same node,
    /// or as an additional member if more are wanted.
    fn set_with_learner(&self, streaming: MemberSet) -> Option<MemberSet> {
        let (current, aim) = (self.set.quorums.current(), self.set.aim);
        let is_short = current.without(aim.leaving).len() < u32::from(aim.replicas);
        if !is_short || !self.state.serves() {
            return None;
        }
        let unwanted = current.union(aim.leaving).union(self.set.dropped);
        let last = self.log.last().get();
        let level = |member: &&Member| {
            !unwanted.contains(member.id)
                && member.is(Link::Streaming)
                && !member.pace.is_slow()
                && last.saturating_sub(member.matched.get()) <= GROW_LAG_RECORDS
        };
        self.members.iter().filter(level).find_map(|learner| {
            let replaced = self.set.colocated(learner.id).and(current);
            let next = current.without(replaced).union([learner.id].into_iter().collect());
            // Majorities before and after a swap need not intersect, so both must witness it.
            let may_swap = || {
                replaced.without(aim.leaving).is_empty()
                    && Quorums::new(current, Some(next)).commits(streaming)
            };
            (replaced.is_empty() || may_swap()).then_some(next)
        })
    }
}
