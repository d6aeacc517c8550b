//! Replica set changes, one member at a time. Only the engine that holds the epoch proposes a
//! change, and only the metadata group decides it.
//!
//! From the start of a change until its outcome is known, commits and leases need a quorum of both
//! the old and the new set. The engine proposes the change once a quorum of the new set holds every
//! committed record, and the joint quorum keeps that true. A change can be abandoned before it is
//! proposed, but not afterwards.
//!
//! - A member that has not streamed for `shrink_after`, or is persistently slow (`lag`), is
//!   removed, so that the set can survive another failure.
//! - A member whose node is shutting down is removed as soon as a request depends on it.
//! - A member whose disk is full stays while the others have a quorum. Otherwise it may be removed
//!   together with the absent members, regardless of `min_replicas` (`full`).
//! - A learner that has caught up is added while the set is smaller than wanted.
//! - A healthy member that is marked as leaving is removed once enough others are in the set.
//!
//! No set has two members on one node, because losing that node would cost two votes. A learner
//! therefore replaces the leaving member on its node in a single change (ADR 0028).
//!
//! At `min_replicas`, an absent member stays in the set unless a learner is ready to take its place.
//! A lost member or one with a damaged log never stays, because it can be rebuilt only outside the
//! set. The promise of `min_replicas` does not rest on the size of the set: a write is acknowledged
//! only when that many members hold it (ADR 0086).

use super::{
    Attach, CommandBuffer, EngineCommand, Lifecycle, LinkState, Log, MEMBERS_MAX, MemberId,
    MemberSet, Members, Quorums, ReplicaTarget, StateName, StopReason, Time, VoteChange,
};
use super::{member::MemberProgress, stopping::StoppingMembers};
use holdfast_types::mutant::{Mutant, active};
use holdfast_types::{Generation, Lsn, ProgressBounds};
use holdfast_wire::Refusal;
use smallvec::SmallVec;
use std::time::{Duration, Instant};

/// The maximum lag, in committed records, at which a learner is added. From then on, writes may
/// stall until the new voter has acknowledged that backlog.
pub(super) const GROW_LAG_RECORDS: u64 = 1024;

/// The timeout for the new set to catch up before the change is proposed. If it expires, the change
/// is abandoned, so that writes do not depend on a member that is too slow.
const PROPOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// The current replica set, its target and any change in progress.
#[derive(Debug)]
pub(super) struct ReplicaSet {
    generation: Generation,
    target: ReplicaTarget,
    /// Members that were dropped from the volume but are still in the current or the proposed set.
    dropped: MemberSet,
    pub(super) stopping: StoppingMembers,
    shrink_after: Duration,
    quorums: Quorums,
    change: Option<PendingSetChange>,
    /// The earliest time for the next change.
    change_after: Option<Instant>,
}

impl ReplicaSet {
    /// Creates a placeholder that `attach` fills in.
    pub(super) fn new(target: ReplicaTarget, shrink_after_ms: u64) -> Self {
        Self {
            generation: Generation::ZERO,
            target,
            dropped: MemberSet::EMPTY,
            stopping: StoppingMembers::default(),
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
        self.change = attach.next.map(PendingSetChange::proposed);
    }

    pub(super) fn generation(&self) -> Generation {
        self.generation
    }

    pub(super) fn quorums(&self) -> Quorums {
        self.quorums
    }

    /// The other members on the node of `member`.
    pub(super) fn colocated(&self, member: MemberId) -> MemberSet {
        self.target.colocated.with(member)
    }

    pub(super) fn shrink_after(&self) -> Duration {
        self.shrink_after
    }

    pub(super) fn is_changing(&self) -> bool {
        self.change.is_some()
    }

    /// Returns whether the set needs no change: it contains all of the volume's members, all of
    /// them are `able`, none is leaving, and there are no more than wanted.
    pub(super) fn matches_target(&self, members: &Members, able: MemberSet) -> bool {
        let current = self.quorums.current();
        current == able
            && able.len() as usize == members.len()
            && current.len() <= u32::from(self.target.replicas)
            && self.target.leaving.is_empty()
    }

    /// Returns whether every member is a responsive voter, and no change is wanted or under way.
    pub(super) fn is_steady(&self, members: &Members) -> bool {
        !self.is_changing()
            && self.stopping.members().is_empty()
            && self.matches_target(members, members.responsive_members())
    }

    /// The number of members that must hold a write before it is acknowledged.
    pub(super) fn minimum(&self) -> u32 {
        u32::from(self.target.min_replicas)
    }

    /// Returns the candidates for removal. At the minimum, only the `expendable` members are.
    fn removable(&self, expendable: MemberSet) -> MemberSet {
        let current = self.quorums.current();
        match current.len() {
            0 | 1 => MemberSet::EMPTY,
            all if all > self.minimum() => current,
            _ => current.and(expendable),
        }
    }

    /// Returns whether a write that `holders` store can be acknowledged.
    pub(super) fn acknowledges(&self, holders: MemberSet) -> bool {
        self.quorums.commits_on(holders, self.minimum())
    }

    /// Returns the set without a stopping member, if requests would otherwise wait for it.
    pub(super) fn without_stopping(&self, streaming: MemberSet) -> Option<MemberSet> {
        let (current, stopping) = (self.quorums.current(), self.stopping.members());
        let staying = streaming.without(stopping);
        if self.is_changing() || self.acknowledges(staying) {
            return None;
        }
        let candidates = self.removable(MemberSet::EMPTY).and(stopping).iter();
        candidates
            .map(|id| current.without(MemberSet::from_iter([id])))
            .find(|rest| Quorums::new(*rest, None).commits_on(staying, self.minimum()))
    }

    /// Returns whether `alive` contains a commit quorum, now or after the set shrinks by one
    /// member.
    pub(super) fn may_commit_with(&self, alive: MemberSet) -> bool {
        let current = self.quorums.current();
        if self.quorums.commits(alive) {
            return true;
        }
        if let Some(change) = self.change.filter(|change| change.proposed) {
            return Quorums::new(change.members, None).commits(alive);
        }
        self.removable(current).without(alive).iter().any(|gone| {
            let rest = current.without([gone].into_iter().collect());
            Quorums::new(rest, None).commits(alive)
        })
    }

    /// Applies the metadata group's decision. Returns `false` if no proposal was pending.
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

    /// Postpones further changes by `shrink_after`.
    fn change_later(&mut self, now: Option<Instant>) {
        self.change_after = now.map(|now| now + self.shrink_after);
    }

    /// Abandons the change in progress, unless it has been proposed.
    pub(super) fn abandon_change(&mut self) -> VoteChange {
        if self.change.is_some_and(|change| !change.proposed) {
            self.settle_set(self.quorums.current());
            return VoteChange::Changed;
        }
        VoteChange::Same
    }

    fn settle_set(&mut self, members: MemberSet) {
        self.change = None;
        self.quorums = Quorums::new(members, None);
    }

    /// Adopts the catalogue's target and dropped members as of `generation`.
    pub(super) fn follow(
        &mut self,
        generation: Generation,
        target: ReplicaTarget,
        dropped: MemberSet,
    ) {
        self.target = target;
        self.dropped = self.dropped.union(dropped);
        // Keep the generation while a change is pending. If the proposal is outdated, the metadata
        // group's answer reports that.
        if self.change.is_none() {
            self.generation = self.generation.max(generation);
        }
    }

    /// Returns whether the current or the next set includes a dropped member.
    pub(super) fn includes_dropped(&self) -> bool {
        !self.quorums.voters().and(self.dropped).is_empty()
    }

    /// Removes and returns the dropped members that are in neither set.
    #[must_use]
    pub(super) fn take_dropped(&mut self) -> MemberSet {
        let going = self.dropped.without(self.quorums.voters());
        self.dropped = self.dropped.without(going);
        going
    }
}

/// A replica set change in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct PendingSetChange {
    members: MemberSet,
    /// The change has been proposed to the metadata group.
    proposed: bool,
    /// The deadline for proposing the change.
    until: Option<Instant>,
}

impl PendingSetChange {
    /// Creates a change that has already been proposed.
    fn proposed(members: MemberSet) -> Self {
        Self { members, proposed: true, until: None }
    }
}

/// Decides which set change to propose, and when.
pub(super) struct SetChanger<'a> {
    /// Whether a request or a record is in flight.
    pub(super) is_in_use: bool,
    pub(super) bounds: &'a ProgressBounds<MemberId>,
    pub(super) state: &'a Lifecycle,
    pub(super) time: &'a Time,
    pub(super) log: &'a Log,
    pub(super) members: &'a Members,
    pub(super) set: &'a mut ReplicaSet,
    pub(super) out: &'a mut CommandBuffer,
}

impl SetChanger<'_> {
    /// Starts, proposes or abandons a set change. Returns [`VoteChange::Changed`] if it abandoned
    /// one.
    pub(super) fn change_set(&mut self) -> VoteChange {
        let name = self.state.name();
        if matches!(name, StateName::Idle | StateName::Fencing | StateName::Stopped) {
            return VoteChange::Same;
        }
        let streaming = self.members.streaming();
        match self.set.change {
            Some(change) if change.proposed => {}
            Some(change) => {
                // Before the epoch has started, any record of the best log may have been committed,
                // so a quorum of the new set must hold them all.
                let inherited = self.log.epoch_history().epoch_start().prev().unwrap_or(Lsn::ZERO);
                let held = self.log.commit().max(inherited);
                let complete = self.members.which(|m| {
                    m.is(LinkState::Streaming)
                        && (m.matched >= held || active(Mutant::ProposedIncomplete))
                });
                let next = Quorums::new(change.members, None);
                let newcomers = change.members.without(self.set.quorums.current());
                if next.commits(complete) && newcomers.without(streaming).is_empty() {
                    self.set.change = Some(PendingSetChange { proposed: true, ..change });
                    let (generation, members) = (self.set.generation, change.members);
                    self.out.push(EngineCommand::ProposeSet { generation, members });
                } else if change.until <= self.time.now {
                    self.set.change_later(self.time.now);
                    return self.set.abandon_change();
                } else if !next.commits(streaming) || !newcomers.without(streaming).is_empty() {
                    return self.set.abandon_change();
                }
            }
            None if self.set.is_steady(self.members) => {}
            None => return self.begin_change(streaming),
        }
        VoteChange::Same
    }

    fn begin_change(&mut self, streaming: MemberSet) -> VoteChange {
        // Do not change the set until earlier leases have expired. An earlier engine may still
        // serve reads under leases from a quorum of the current set.
        let earlier_leases_expired = self.state.earlier_leases_expired(self.time.boot_ms);
        if !earlier_leases_expired || self.set.change_after > self.time.now {
            return VoteChange::Same;
        }
        let failed = self.members.which(|member| member.suspect || member.is(LinkState::Lost));
        let members = self
            .smaller_set(streaming, failed)
            .or_else(|| self.set_with_learner(streaming))
            // An idle volume keeps its set, so that a whole cluster's shutdown costs no redundancy.
            .or_else(|| self.set.without_stopping(streaming).filter(|_| self.is_in_use))
            .or_else(|| self.set_with_room_for_learner(streaming))
            .or_else(|| {
                self.members.set_without_full(self.set, self.log, self.bounds, self.time.now?)
            });
        if let Some(members) = members {
            let until = self.time.now.map(|now| now + PROPOSE_TIMEOUT);
            self.set.change = Some(PendingSetChange { members, proposed: false, until });
            self.set.quorums = Quorums::new(self.set.quorums.current(), Some(members));
            return self.change_set();
        }
        VoteChange::Same
    }

    /// Returns the set without one removable member. In order of preference, that is an absent
    /// member with a damaged log, a lost member, the member absent for longest, a surplus member,
    /// or a slow one. The minimum does not protect the `expendable` members.
    fn smaller_set(&self, streaming: MemberSet, expendable: MemberSet) -> Option<MemberSet> {
        let current = self.set.quorums.current();
        let needed = self.needed_after_stop().without(expendable);
        let dispensable = self.set.removable(expendable).without(needed);
        let now = self.time.now?;
        let gone = |member: &&MemberProgress| {
            let since = |at| now.saturating_duration_since(at) >= self.set.shrink_after;
            let full = member.refused == Some(Refusal::Full);
            dispensable.contains(member.id)
                && (member.is(LinkState::Lost) || !full && member.absent_since.is_some_and(since))
        };
        let mut gone: SmallVec<&MemberProgress, { MEMBERS_MAX as usize }> =
            self.members.iter().filter(gone).collect();
        gone.sort_by_key(|m| (!m.suspect, !m.is(LinkState::Lost), m.absent_since));
        let spare = self.surplus_member(streaming).filter(|id| dispensable.contains(*id));
        let without = |id| current.without([id].into_iter().collect());
        let ids = gone.into_iter().map(|member| member.id).chain(spare);
        let smaller = ids.map(without).find(|set| Quorums::new(*set, None).commits(streaming));
        // Remove a slow member only if the rest can acknowledge writes without any slow member.
        let responsive = self.members.responsive_members();
        let slow = streaming.without(responsive).and(dispensable);
        let suffices =
            |set: &MemberSet| Quorums::new(*set, None).commits_on(responsive, self.set.minimum());
        smaller.or_else(|| slow.iter().map(without).find(suffices))
    }

    /// Returns the reachable voters without which the minimum would rest on a stopping one.
    fn needed_after_stop(&self) -> MemberSet {
        let current = self.set.quorums.current();
        let staying = current.without(self.set.stopping.members());
        match staying != current && staying.len() <= self.set.minimum() {
            true => staying.and(self.members.which(MemberProgress::is_reachable)),
            false => MemberSet::EMPTY,
        }
    }

    /// Returns a surplus member, if the other streaming members are as many as wanted. It prefers
    /// one that is leaving, and then the farthest.
    fn surplus_member(&self, streaming: MemberSet) -> Option<MemberId> {
        let (current, target) = (self.set.quorums.current(), self.set.target);
        let farthest = self.members.iter().rev().map(|member| member.id);
        let leaving = farthest.clone().filter(|id| target.leaving.contains(*id));
        let mut first_leaving = leaving.chain(farthest).filter(|id| current.contains(*id));
        first_leaving.find(|id| {
            let rest = current.without([*id].into_iter().collect());
            let moves = target.leaving.contains(*id) && active(Mutant::LeavesBeforeOther);
            moves || rest.and(streaming).without(target.leaving).len() >= u32::from(target.replicas)
        })
    }

    /// The learners that have caught up and may become voters, the nearest first.
    fn ready_learners(&self) -> impl Iterator<Item = &MemberProgress> {
        let ReplicaSet { quorums, target, dropped, stopping, .. } = &*self.set;
        let unwanted =
            quorums.current().union(target.leaving).union(*dropped).union(stopping.members());
        let commit = self.log.commit().get();
        self.members.iter().filter(move |member| {
            !unwanted.contains(member.id)
                && member.is(LinkState::Streaming)
                && !member.is_slow()
                && commit.saturating_sub(member.matched.get()) <= GROW_LAG_RECORDS
        })
    }

    /// Returns the set without an absent member that blocks writes, if a learner is ready to take
    /// its place. That learner cannot be added first if the set already has its wanted size, or if
    /// the epoch cannot start without the absent member.
    fn set_with_room_for_learner(&self, streaming: MemberSet) -> Option<MemberSet> {
        if self.set.acknowledges(streaming) {
            return None;
        }
        let rest = self.smaller_set(streaming, self.set.quorums.current().without(streaming))?;
        // The learner may be on the absent member's node, after that node's disk was replaced.
        let can_join = |it: &MemberProgress| self.set.colocated(it.id).and(rest).is_empty();
        self.ready_learners().any(can_join).then_some(rest)
    }

    /// The set with the nearest learner that has caught up: in place of a leaving member on the
    /// same node, or as an additional member if more are wanted.
    fn set_with_learner(&self, streaming: MemberSet) -> Option<MemberSet> {
        let (current, target) = (self.set.quorums.current(), self.set.target);
        let is_short = current.without(target.leaving).len() < u32::from(target.replicas);
        if !is_short || !self.state.serves() {
            return None;
        }
        self.ready_learners().find_map(|learner| {
            let replaced = self.set.colocated(learner.id).and(current);
            let next = current.without(replaced).union([learner.id].into_iter().collect());
            // Majorities of the sets before and after a swap need not intersect, so a majority of
            // each set must be streaming.
            let may_swap = || {
                replaced.without(target.leaving).is_empty()
                    && Quorums::new(current, Some(next)).commits(streaming)
            };
            (replaced.is_empty() || may_swap()).then_some(next)
        })
    }
}
