//! Fences members and handles their failures.
//!
//! The engine sends a fence to each reachable member, which replies with a durable promise to
//! reject older epochs. A member that refuses is retried later or marked lost, depending on the
//! reason. The engine stops if a member has promised a newer epoch, or if the remaining members
//! cannot form a quorum.

use super::{
    CommandBuffer, EncryptionState, EngineCommand, LinkState, MemberId, MemberSet, Members,
    ReplicaSet, StopReason,
};
use super::{Time, VolumeSettings, member::MemberProgress};
use holdfast_wire::{Fence, Refusal, StreamSession};
use std::time::Instant;

/// The link state change that a member's failure calls for.
#[must_use]
#[derive(Clone, Copy, Debug)]
pub(super) enum FailureVerdict {
    Unchanged,
    /// The member moves to this state: `Down` (temporary) or `Lost`.
    Leaves(LinkState),
}

/// Sends fences to members and classifies their refusals.
pub(super) struct Fencer<'a> {
    pub(super) volume: &'a VolumeSettings,
    pub(super) time: &'a Time,
    pub(super) set: &'a ReplicaSet,
    pub(super) encryption: &'a EncryptionState,
    pub(super) members: &'a mut Members,
    pub(super) out: &'a mut CommandBuffer,
}

impl Fencer<'_> {
    /// Sends a fence to a member under a new stream session.
    fn fence(&mut self, id: MemberId) {
        let Some(session) = self.members.open_stream(id, self.time.now) else { return };
        let VolumeSettings { id: stripe, history, epoch, node, .. } = *self.volume;
        let fence =
            Fence { stripe, history, epoch, node, encrypted: self.encryption.is_encrypted() };
        self.out.push(EngineCommand::Fence { member: id, fence, session });
    }

    pub(super) fn member_up(&mut self, id: MemberId) {
        let Some(member) = self.members.get_mut(id) else { return };
        // Retry a member that was lost to a disk failure, because its node may have restarted with
        // a working disk.
        let may_have_recovered = member.lost == Some(Refusal::DiskFailed);
        if member.is(LinkState::Down) || may_have_recovered {
            member.lost = None;
            self.fence(id);
        }
    }

    pub(super) fn member_down(&mut self, id: MemberId) -> FailureVerdict {
        let Some(member) = self.members.get_mut(id) else { return FailureVerdict::Unchanged };
        // The earlier refusal no longer matters. The member is fenced again when it reconnects.
        member.retry_never();
        member.refused = None;
        member.forget_credits();
        FailureVerdict::Leaves(LinkState::Down)
    }

    /// Handles a refused append, unless it belongs to an earlier stream session.
    pub(super) fn refused(
        &mut self,
        id: MemberId,
        session: StreamSession,
        refusal: Refusal,
    ) -> Result<FailureVerdict, StopReason> {
        let current = |member: &MemberProgress| {
            member.session == session
                && matches!(member.link(), LinkState::Streaming | LinkState::Behind)
        };
        if self.members.get(id).is_some_and(current) {
            return self.member_refused(id, refusal);
        }
        Ok(FailureVerdict::Unchanged)
    }

    /// Classifies a refusal as permanent (the member is lost) or transient (it is retried).
    pub(super) fn member_refused(
        &mut self,
        id: MemberId,
        refusal: Refusal,
    ) -> Result<FailureVerdict, StopReason> {
        match refusal {
            Refusal::Fenced { promised } if promised > self.volume.epoch => {
                self.member_lost(id, refusal)
            }
            Refusal::History { .. } | Refusal::DiskFailed | Refusal::Encryption => {
                self.member_lost(id, refusal)
            }
            // These conditions may clear, so the member is retried.
            Refusal::Fenced { .. }
            | Refusal::Mismatch { .. }
            | Refusal::Unknown
            | Refusal::Suspect
            | Refusal::Full
            | Refusal::NoSnapshot
            | Refusal::Behind { .. } => {
                let now = self.time.now;
                let Some(member) = self.members.get_mut(id) else {
                    return Ok(FailureVerdict::Unchanged);
                };
                member.note_refusal(refusal, now);
                // The member's promise no longer counts in three cases: it reports an older epoch
                // and so has forgotten it, it is suspect and cannot tell, or the replica was not
                // found and may be on a disk that is offline.
                let forgot =
                    matches!(refusal, Refusal::Fenced { .. } | Refusal::Suspect | Refusal::Unknown);
                member.has_promised &= !forgot;
                Ok(FailureVerdict::Leaves(LinkState::Down))
            }
        }
    }

    pub(super) fn member_lost(
        &mut self,
        id: MemberId,
        refusal: Refusal,
    ) -> Result<FailureVerdict, StopReason> {
        if let Refusal::Fenced { promised } = refusal
            && promised > self.volume.epoch
        {
            return Err(StopReason::Fenced { promised });
        }
        let Some(member) = self.members.get_mut(id) else { return Ok(FailureVerdict::Unchanged) };
        if member.is(LinkState::Lost) {
            return Ok(FailureVerdict::Unchanged);
        }
        member.lost = Some(refusal);
        member.has_promised = false;
        self.members.check_quorum(self.set, id)?;
        Ok(FailureVerdict::Leaves(LinkState::Lost))
    }
}

impl Members {
    /// Returns the members that are due for another fence, because they refused earlier or their
    /// log was suspect. A suspect replica is rebuilt from scratch once it is out of the replica
    /// set.
    pub(super) fn due_for_fence(&self, now: Option<Instant>) -> MemberSet {
        let waits =
            |m: &MemberProgress| m.is(LinkState::Down) || m.is(LinkState::Behind) && m.suspect;
        self.which(|m| waits(m) && m.retry_is_due(now))
    }

    /// Returns a reason to stop if the members that are neither lost nor suspect cannot form a
    /// commit quorum, even after one of the others is removed from the replica set.
    pub(super) fn check_quorum(
        &self,
        set: &ReplicaSet,
        last_failed: MemberId,
    ) -> Result<(), StopReason> {
        let suspect = self.suspects();
        let lost = self.which(|member| member.lost.is_some());
        let alive = self.which(|_| true).without(lost).without(suspect);
        if set.may_commit_with(alive) {
            return Ok(());
        }
        let refusal = self.get(last_failed).and_then(|member| member.lost);
        let reason = match refusal {
            _ if !suspect.is_empty() => StopReason::Suspect,
            Some(cause) => StopReason::NoQuorum { member: last_failed, cause },
            None => unreachable!("only a lost or suspect member can make a quorum impossible"),
        };
        Err(reason)
    }
}
