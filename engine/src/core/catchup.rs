//! Members that lack what this engine does not hold: they fetch it from others,
//! while writes go on.
//!
//! Such a member is first told what is committed, behind its last record, so that it
//! settles and applies all it has; then it is told whom to ask. Meanwhile the window
//! keeps what is above the commit LSN of that moment, as far as its bounds allow. When
//! the member says up to where it holds everything now, the window takes over from
//! there, or another, shorter pass does.
//!
//! Also before the volume is served: the only complete log may be one member's, and the
//! epoch's first record needs a quorum of complete ones.

use super::{CatchUp, Command, Count, Link, Log, MemberId, MemberSet, Members, Output, ReplicaSet};
use super::{Sender, State, StateName, Time, Volume, member::Member};
use holdfast_types::Lsn;
use holdfast_types::mutant::{Mutant, active};
use holdfast_wire::catchup::CatchUpError;
use holdfast_wire::{Refusal, StreamSession};

/// What follows from a member's attempt to fetch.
#[must_use]
pub(super) enum Fetched {
    Nothing,
    /// Its log is a prefix of the engine's: it can join.
    Prefix,
    Refused(Refusal),
    /// These hold a best log that cannot be fetched, and are to leave for now.
    DoWithout(MemberSet),
}

/// Leads members that are behind to where the window begins.
pub(super) struct CatchUps<'a> {
    pub(super) volume: &'a Volume,
    pub(super) state: &'a State,
    pub(super) time: &'a Time,
    pub(super) log: &'a Log,
    pub(super) set: &'a ReplicaSet,
    pub(super) members: &'a mut Members,
    pub(super) out: &'a mut Output,
}

impl CatchUps<'_> {
    /// Has members fetch what they lack, if there are others that have it.
    pub(super) fn drive_catch_up(&mut self) {
        let now = self.time.now;
        let idle = |member: &Member| {
            member.is(Link::Behind)
                && !member.suspect
                && member.fetches.is_none()
                && !member.rests(now)
        };
        let behind = self.members.which(idle);
        if behind.is_empty() || self.state.name() == StateName::Fencing {
            return;
        }
        let settle = self.log.commit();
        let complete = self.members.iter().filter(|member| member.is_complete(settle));
        let sources: Vec<MemberId> = complete.map(|member| member.id).collect();
        if sources.is_empty() {
            return;
        }
        let voters = self.set.quorums().voters();
        for id in behind.and(voters).iter().chain(behind.without(voters).iter()) {
            // A source keeps one connection per node and volume, so replicas on one node take turns.
            let fetching = self.members.which(|member| member.fetches.is_some());
            if !self.set.colocated(id).and(fetching).is_empty() {
                continue;
            }
            self.sender().append_nothing(id);
            let Some(member) = self.members.get_mut(id) else { continue };
            member.fetches = Some(settle);
            let (session, epoch, sources) = (member.session, self.volume.epoch, sources.clone());
            let catch_up = CatchUp { session, epoch, settle, sources };
            self.out.push(Command::CatchUp { member: id, catch_up });
        }
    }

    pub(super) fn caught_up(
        &mut self,
        id: MemberId,
        session: StreamSession,
        result: Result<Lsn, CatchUpError>,
    ) -> Fetched {
        let (now, end) = (self.time.now, self.log.last());
        let Some(member) = self.members.get_mut(id) else { return Fetched::Nothing };
        if !member.is(Link::Behind) || member.session != session || member.fetches.is_none() {
            return Fetched::Nothing;
        }
        member.fetches = None;
        match result {
            Ok(last) if last > end || last.next() < member.next => {
                // That is not the log that it was led along.
                let last_epoch = self.volume.epoch;
                Fetched::Refused(Refusal::Mismatch { last, last_epoch })
            }
            Ok(last) => {
                if last.next() == member.next {
                    member.retry_later(now);
                } else {
                    member.retry_now();
                }
                member.refused = None;
                member.next = last.next();
                Fetched::Prefix
            }
            Err(CatchUpError::NoSource(_)) => {
                member.retry_later(now);
                if member.keeps_failing() {
                    return self.do_without_best_log();
                }
                Fetched::Nothing
            }
            Err(CatchUpError::Full) => {
                member.refused = Some(Refusal::Full);
                member.retry_later(now);
                Fetched::Nothing
            }
            Err(CatchUpError::Refused(refusal)) => Fetched::Refused(refusal),
        }
    }

    /// A member has joined with what it fetched. It counts for no more than that, but in a mutant.
    pub(super) fn joined(&mut self, id: MemberId) -> Count {
        if active(Mutant::CountedBeforeWhole)
            && let Some(member) = self.members.get_mut(id)
            && member.is(Link::Streaming)
        {
            member.matched = self.log.last();
            return Count::Changed;
        }
        Count::Same
    }

    /// The best log cannot be fetched: a block of its last records may be bad, with no other copy. If those
    /// that lack it meet every commit quorum, what none of them has was never committed. Recovery then goes on
    /// as if the connections to its holders were lost; they are asked again in a moment, and truncated.
    fn do_without_best_log(&mut self) -> Fetched {
        let behind = self.members.which(|member| member.is(Link::Behind) && !member.suspect);
        if self.state.name() != StateName::Recovering
            || !self.set.quorums().meets_every_commit(behind.and(self.set.quorums().voters()))
        {
            return Fetched::Nothing;
        }
        for holder in self.members.iter_mut().filter(|member| member.is(Link::Streaming)) {
            holder.retry_later(self.time.now);
        }
        Fetched::DoWithout(self.members.streaming())
    }

    fn sender(&mut self) -> Sender<'_> {
        let Self { volume, state, time, log, set, members, out, .. } = self;
        Sender { volume, state, time, log, set, members, out }
    }
}
