//! Members come and go: one that can be reached is asked for its promise, one that refuses is asked
//! again later or is lost, and without a quorum of the rest the engine stops.

use super::{Command, Link, MemberId, MemberSet, Members, Output, ReplicaSet, Secrecy, StopReason};
use super::{Time, Volume, member::Member};
use holdfast_wire::{Fence, Refusal, StreamSession};
use std::time::Instant;

/// What is to become of a member.
#[must_use]
#[derive(Clone, Copy, Debug)]
pub(super) enum Verdict {
    AsItIs,
    /// It is to leave, for now or for good.
    Leaves(Link),
}

/// Asks members for their promises, and judges those that fail.
pub(super) struct Fencer<'a> {
    pub(super) volume: &'a Volume,
    pub(super) time: &'a Time,
    pub(super) set: &'a ReplicaSet,
    pub(super) secrecy: &'a Secrecy,
    pub(super) members: &'a mut Members,
    pub(super) out: &'a mut Output,
}

impl Fencer<'_> {
    /// Asks a member for its promise, on a stream of its own.
    fn fence(&mut self, id: MemberId) {
        let Some(session) = self.members.open_stream(id, self.time.now) else { return };
        let Volume { id: volume, history, epoch, node, .. } = *self.volume;
        let fence = Fence { volume, history, epoch, node, encrypted: self.secrecy.is_encrypted() };
        self.out.push(Command::Fence { member: id, fence, session });
    }

    pub(super) fn member_up(&mut self, id: MemberId) {
        let Some(member) = self.members.get_mut(id) else { return };
        // Its node has started anew, perhaps with a disk that works.
        let heals = member.lost == Some(Refusal::DiskFailed);
        if member.is(Link::Down) || heals {
            member.lost = None;
            self.fence(id);
        }
    }

    pub(super) fn member_down(&mut self, id: MemberId) -> Verdict {
        let Some(member) = self.members.get_mut(id) else { return Verdict::AsItIs };
        // Whatever it refused, now it cannot be reached: it is asked when it can.
        member.retry_never();
        member.refused = None;
        member.forget_credits();
        Verdict::Leaves(Link::Down)
    }

    /// The member refuses an append.
    pub(super) fn refused(
        &mut self,
        id: MemberId,
        session: StreamSession,
        refusal: Refusal,
    ) -> Result<Verdict, StopReason> {
        let current = |member: &Member| {
            member.session == session && matches!(member.link(), Link::Streaming | Link::Behind)
        };
        if self.members.get(id).is_some_and(current) {
            return self.member_refused(id, refusal);
        }
        Ok(Verdict::AsItIs)
    }

    /// The member refuses what it was asked for.
    pub(super) fn member_refused(
        &mut self,
        id: MemberId,
        refusal: Refusal,
    ) -> Result<Verdict, StopReason> {
        match refusal {
            Refusal::Fenced { promised } if promised > self.volume.epoch => {
                self.member_lost(id, refusal)
            }
            Refusal::History { .. } | Refusal::DiskFailed | Refusal::Encryption => {
                self.member_lost(id, refusal)
            }
            // What it was asked for may become possible: it is asked again.
            Refusal::Fenced { .. }
            | Refusal::Mismatch { .. }
            | Refusal::Unknown
            | Refusal::Suspect
            | Refusal::Full
            | Refusal::Behind { .. } => {
                let now = self.time.now;
                let Some(member) = self.members.get_mut(id) else { return Ok(Verdict::AsItIs) };
                member.refused = Some(refusal);
                // A replica below its promise has forgotten it, a suspect one that refuses does
                // not know, and one that is not on its disk may be on one that is away.
                let forgot =
                    matches!(refusal, Refusal::Fenced { .. } | Refusal::Suspect | Refusal::Unknown);
                member.has_promised &= !forgot;
                member.retry_later(now);
                Ok(Verdict::Leaves(Link::Down))
            }
        }
    }

    pub(super) fn member_lost(
        &mut self,
        id: MemberId,
        refusal: Refusal,
    ) -> Result<Verdict, StopReason> {
        if let Refusal::Fenced { promised } = refusal
            && promised > self.volume.epoch
        {
            return Err(StopReason::Fenced { promised });
        }
        let Some(member) = self.members.get_mut(id) else { return Ok(Verdict::AsItIs) };
        if member.is(Link::Lost) {
            return Ok(Verdict::AsItIs);
        }
        member.lost = Some(refusal);
        member.has_promised = false;
        self.members.check_quorum(self.set, id)?;
        Ok(Verdict::Leaves(Link::Lost))
    }
}

impl Members {
    /// Those to ask again: they refused some time ago, or their log was suspect. Out of
    /// the set these start over.
    pub(super) fn due_again(&self, now: Option<Instant>) -> MemberSet {
        let waits = |m: &Member| m.is(Link::Down) || m.is(Link::Behind) && m.suspect;
        self.which(|m| waits(m) && m.retry_is_due(now))
    }

    /// The engine has to stop if those that may still count are no commit quorum, and would
    /// be none of a set without one of the others either.
    pub(super) fn check_quorum(
        &self,
        set: &ReplicaSet,
        last_straw: MemberId,
    ) -> Result<(), StopReason> {
        let suspect = self.suspects();
        let lost = self.which(|member| member.lost.is_some());
        let alive = self.which(|_| true).without(lost).without(suspect);
        if set.may_commit_with(alive, suspect) {
            return Ok(());
        }
        let refusal = self.get(last_straw).and_then(|member| member.lost);
        let reason = match refusal {
            _ if !suspect.is_empty() => StopReason::Suspect,
            Some(refusal) => {
                StopReason::NoQuorum { member: last_straw, cause: refusal.to_string() }
            }
            None => unreachable!("only a lost or suspect member takes a quorum away"),
        };
        Err(reason)
    }
}
