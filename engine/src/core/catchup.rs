//! Catch-up: a member that lacks records older than the window fetches them from other members
//! while writes continue.
//!
//! The engine first sends the member an empty append with the commit LSN, so that it commits and
//! applies what it already has. It then names the members to fetch from. Meanwhile the window
//! retains the records after that commit LSN, within its limits. When the member reports its new
//! last LSN, the engine either streams the rest from the window or orders another, shorter pass.
//!
//! Catch-up can also run during recovery. Only one member may hold the best log, but the epoch's
//! first record needs a quorum of complete logs.

use super::{
    CatchUp, CommandBuffer, EngineCommand, LinkState, Log, MemberId, MemberSet, Members,
    ReplicaSet, VoteChange,
};
use super::{
    Lifecycle, LogSender, StateName, Time, VolumeSettings, hedge::Hedges, member::MemberProgress,
};
use holdfast_types::Lsn;
use holdfast_types::mutant::{Mutant, active};
use holdfast_wire::catchup::CatchUpError;
use holdfast_wire::{Refusal, StreamSession};
use std::time::Duration;

/// How long a commit quorum may fetch the best log before recovery continues without its holders.
const BEST_LOG_LATE_MS: u64 = 5000;
/// A catch-up that fails after this long keeps its target. A busy source can need minutes to apply
/// its log that far, and would never reach a target that moves with each attempt.
const KEEP_TARGET_AFTER_MS: u64 = 20_000;

/// The outcome of a catch-up attempt.
#[must_use]
pub(super) enum CatchUpOutcome {
    Nothing,
    /// The member's log is a prefix of the engine's, so it can join.
    Prefix,
    Refused(Refusal),
    /// These members hold a best log that cannot be fetched, and are treated as down for now.
    AbandonBestLog(MemberSet),
}

/// Brings members that are behind up to the start of the window.
pub(super) struct CatchUpDriver<'a> {
    pub(super) volume: &'a VolumeSettings,
    pub(super) state: &'a Lifecycle,
    pub(super) time: &'a Time,
    pub(super) log: &'a Log,
    pub(super) set: &'a ReplicaSet,
    pub(super) hedges: &'a Hedges,
    pub(super) members: &'a mut Members,
    pub(super) out: &'a mut CommandBuffer,
}

impl CatchUpDriver<'_> {
    /// Starts a catch-up for each member that is behind, if another member can be its source.
    pub(super) fn drive_catch_up(&mut self) {
        let now = self.time.now;
        let idle = |member: &MemberProgress| {
            member.is(LinkState::Behind)
                && !member.suspect
                && member.fetches.is_none()
                && !member.is_backing_off(now)
        };
        let behind = self.members.which(idle);
        if behind.is_empty() || self.state.name() == StateName::Fencing {
            return;
        }
        let commit = self.log.commit();
        let mut complete: Vec<_> =
            self.members.iter().filter(|member| member.is_complete(commit)).collect();
        complete.sort_by_key(|member| self.hedges.rank(member));
        let sources: Vec<MemberId> = complete.into_iter().map(|member| member.id).collect();
        if sources.is_empty() {
            return;
        }
        let voters = self.set.quorums().voters();
        for id in behind.and(voters).iter().chain(behind.without(voters).iter()) {
            // A source keeps one connection per node and volume, so replicas on one node take
            // turns.
            let fetching = self.members.which(|member| member.fetches.is_some());
            if !self.set.colocated(id).and(fetching).is_empty() {
                continue;
            }
            self.sender().send_empty_append(id);
            let Some(member) = self.members.get_mut(id) else { continue };
            let settle = member.unreached.take().unwrap_or(commit);
            member.fetches = Some(settle);
            member.fetches_since_ms = self.time.awake_ms;
            let (session, epoch, sources) = (member.session, self.volume.epoch, sources.clone());
            let catch_up = CatchUp { session, epoch, settle, sources };
            self.out.push(EngineCommand::CatchUp { member: id, catch_up });
        }
    }

    pub(super) fn caught_up(
        &mut self,
        id: MemberId,
        session: StreamSession,
        result: Result<Lsn, CatchUpError>,
    ) -> CatchUpOutcome {
        let (now, end) = (self.time.now, self.log.last());
        let Some(member) = self.members.get_mut(id) else { return CatchUpOutcome::Nothing };
        if !member.is(LinkState::Behind) || member.session != session || member.fetches.is_none() {
            return CatchUpOutcome::Nothing;
        }
        let target = member.fetches.take();
        match result {
            Ok(last) if last > end || last.next() < member.next => {
                // The reported LSN is inconsistent with the engine's log.
                let last_epoch = self.volume.epoch;
                CatchUpOutcome::Refused(Refusal::Mismatch { last, last_epoch })
            }
            Ok(last) => {
                if last.next() == member.next {
                    member.retry_later(now);
                } else {
                    member.retry_now();
                }
                member.refused = None;
                member.next = last.next();
                CatchUpOutcome::Prefix
            }
            Err(CatchUpError::NoSource(_)) => {
                if self.time.awake_ms >= member.fetches_since_ms + KEEP_TARGET_AFTER_MS {
                    member.unreached = target;
                }
                member.retry_later(now);
                if member.keeps_failing() {
                    return self.abandon_best_log();
                }
                CatchUpOutcome::Nothing
            }
            Err(CatchUpError::Full) => {
                member.note_refusal(Refusal::Full, now);
                if self.members.are_too_full(self.set, Duration::ZERO) {
                    return self.abandon_best_log();
                }
                CatchUpOutcome::Nothing
            }
            Err(CatchUpError::Refused(refusal)) => CatchUpOutcome::Refused(refusal),
        }
    }

    /// Called after a member has joined. It has no effect except under a test mutant, which counts
    /// the member as holding the whole log.
    pub(super) fn joined(&mut self, id: MemberId) -> VoteChange {
        if active(Mutant::CountedBeforeWhole)
            && let Some(member) = self.members.get_mut(id)
            && member.is(LinkState::Streaming)
        {
            member.matched = self.log.last();
            return VoteChange::Changed;
        }
        VoteChange::Same
    }

    /// Abandons a best log that cannot be fetched, for example because the only copy of one of its
    /// last records is corrupt, or the other members have no space for them.
    ///
    /// This is safe if the members that lack those records intersect every commit quorum, because a
    /// record that none of them has was never committed. Recovery continues as if the holders had
    /// disconnected. They are fenced again shortly afterwards and truncated.
    fn abandon_best_log(&mut self) -> CatchUpOutcome {
        let behind = self.members.which(|member| member.is(LinkState::Behind) && !member.suspect);
        if self.state.name() != StateName::Recovering
            || !self.members.can_recover_from(behind, self.set, &self.volume.bounds)
        {
            return CatchUpOutcome::Nothing;
        }
        for holder in self.members.iter_mut().filter(|member| member.is(LinkState::Streaming)) {
            holder.retry_later(self.time.now);
        }
        CatchUpOutcome::AbandonBestLog(self.members.streaming())
    }

    /// Returns the holders of a best log that a commit quorum has been fetching for too long. They
    /// are treated as down, which is safe for the same reason as [`Self::abandon_best_log`]. A holder
    /// is bypassed only once, so a long catch-up finishes if its log is chosen again.
    pub(super) fn bypass_late_holders(&mut self) -> MemberSet {
        if self.state.name() != StateName::Recovering {
            return MemberSet::EMPTY;
        }
        let waiting = self.members.which(|member| {
            member.fetches.is_some()
                && self.time.awake_ms >= member.fetches_since_ms + BEST_LOG_LATE_MS
                && !self.volume.bounds.is_rolled_back(member.id, member.position())
        });
        let waiting = waiting.and(self.set.quorums().voters());
        let current = self.members.which(|member| member.position() >= self.log.commit());
        if !self.set.quorums().commits(waiting) || waiting.and(current).is_empty() {
            return MemberSet::EMPTY;
        }
        let holders = self.members.which(|it| it.is(LinkState::Streaming) && !it.was_bypassed);
        for holder in self.members.iter_mut().filter(|member| holders.contains(member.id)) {
            holder.was_bypassed = true;
            holder.retry_later(self.time.now);
        }
        holders
    }

    fn sender(&mut self) -> LogSender<'_> {
        let Self { volume, state, time, log, set, members, out, .. } = self;
        LogSender { volume, state, time, log, set, members, out }
    }
}
