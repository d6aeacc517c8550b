//! Recovery: takes the engine from a newly granted epoch to serving the volume.
//!
//! 1. It collects promises until the fenced members intersect every commit quorum. Members that
//!    were rolled back do not count for this (ADR 0102).
//! 2. It adopts the best log among them, by last epoch and then last LSN. That log contains every
//!    committed record.
//! 3. It truncates each other log where it diverges from the best one. Members that lack records
//!    older than the window catch up from a peer.
//! 4. It appends the epoch's first record, whose commit also commits all earlier records.
//! 5. It starts serving once that record is committed and the leases granted to earlier engines
//!    have expired.

use super::{
    CommandBuffer, EngineCommand, LinkState, Log, MemberId, MemberSet, Members, ReplicaSet,
    VoteChange,
};
use super::{Lifecycle, StateName, StopReason, Time, VolumeSettings, member::MemberProgress};
use holdfast_types::mutant::{Mutant, active};
use holdfast_types::{BLOCK_BYTES, Epoch, EpochSpan, Lsn};
use holdfast_wire::{Promise, Refusal, Truncate};

/// The outcome of a member's reply to a fence.
#[must_use]
pub(super) enum PromiseOutcome {
    /// The reply is outdated and is ignored.
    Stale,
    Refused(Refusal),
    /// These members' logs can now be reconciled with the engine's.
    Reconcile(MemberSet),
}

/// Selects the best log and reconciles the members' logs with it.
pub(super) struct LogRecovery<'a> {
    pub(super) volume: &'a VolumeSettings,
    pub(super) time: &'a Time,
    pub(super) set: &'a ReplicaSet,
    pub(super) state: &'a mut Lifecycle,
    pub(super) log: &'a mut Log,
    pub(super) members: &'a mut Members,
    pub(super) out: &'a mut CommandBuffer,
}

impl LogRecovery<'_> {
    pub(super) fn promised(
        &mut self,
        id: MemberId,
        result: Result<Promise, Refusal>,
    ) -> Result<PromiseOutcome, StopReason> {
        let now = self.time.now;
        let Some(member) = self.members.get_mut(id) else { return Ok(PromiseOutcome::Stale) };
        if !member.is(LinkState::Fencing) {
            return Ok(PromiseOutcome::Stale);
        }
        let promise = match result {
            Ok(promise) if promise.epoch == self.volume.epoch => promise,
            Ok(_) => return Ok(PromiseOutcome::Stale),
            Err(refusal) => return Ok(PromiseOutcome::Refused(refusal)),
        };
        if self.set.quorums().voters().contains(id) {
            let until_ms = self.time.boot_ms.saturating_add(promise.lease_owed_ms);
            self.state.wait_for_lease(until_ms);
        }
        member.step(LinkState::Promised, now);
        member.has_promised = true;
        member.refused = member.refused.filter(|refused| *refused != Refusal::Suspect);
        let lacks = promise.suspect && !active(Mutant::SuspectLogCounted);
        member.suspect = lacks || !is_coherent(&promise);
        let suspect = member.suspect;
        member.promise = Some(promise);
        if suspect {
            self.members.check_quorum(self.set, id)?;
        }
        Ok(PromiseOutcome::Reconcile(match self.state.name() {
            StateName::Fencing => self.choose_best_log()?,
            StateName::Recovering
            | StateName::Starting
            | StateName::Serving
            | StateName::Draining => MemberSet::from_iter([id]),
            StateName::Idle | StateName::Stopped => MemberSet::EMPTY,
        }))
    }

    /// Adopts the best log once the promises intersect every commit quorum, both with and without
    /// the suspect members. No older engine can then commit, and the best log contains every
    /// committed record. Returns the members whose logs must be reconciled with it.
    pub(super) fn choose_best_log(&mut self) -> Result<MemberSet, StopReason> {
        if self.state.name() != StateName::Fencing {
            return Ok(MemberSet::EMPTY);
        }
        let promised = self.members.which(|member| member.is(LinkState::Promised));
        let logs = promised.and(self.set.quorums().voters()).without(self.members.suspects());
        let one = active(Mutant::RecoversFromOne) && !logs.is_empty();
        let meets = |have| one || self.set.quorums().intersects_every_quorum(have);
        // Once every voter has answered, no better log can appear, and the recorded commit decides.
        let has_all = self.set.quorums().voters().without(promised).is_empty();
        let counted = if has_all { logs } else { logs.without(self.rolled_back()) };
        if !meets(counted) || !one && self.awaits_commit_quorum(promised) {
            return Ok(MemberSet::EMPTY);
        }
        let bounds = &self.volume.bounds;
        let best = self
            .members
            .iter()
            .filter(|member| logs.contains(member.id))
            .filter_map(|member| member.promise.as_ref().map(|promise| (member.id, promise)))
            .filter(|(_, promise)| {
                bounds.is_reached_by(promise.last_epoch, promise.last_lsn)
                    && !contradicts(promise, bounds.commit)
                    || active(Mutant::RecordedCommitIgnored)
            })
            .max_by_key(|(_, promise)| match active(Mutant::LongestLogChosen) {
                true => (Epoch::ZERO, promise.last_lsn),
                false => (promise.last_epoch, promise.last_lsn),
            });
        let (id, best) = match best {
            Some(best) => best,
            None if has_all => return Err(StopReason::RolledBack { commit: bounds.commit.1 }),
            None => return Ok(MemberSet::EMPTY),
        };
        // Every applied record is committed (invariant I7), so the commit LSN can start at the
        // highest LSN that a member or its catch-up source has applied. A member that is crossing a
        // revert relies on this, because it needs a source that applies the revert.
        let applied = self.members.iter().filter_map(|member| member.promise.as_ref());
        let applied =
            applied.map(|it| it.applied_lsn.max(it.fetched_lsn)).max().unwrap_or(Lsn::ZERO);
        if best.last_lsn < best.fetched_lsn || best.last_lsn < self.log.commit() {
            let held = best.fetched_lsn.max(self.log.commit());
            let last = best.last_lsn;
            let detail =
                format!("the most up-to-date log ends at LSN {last}, but LSN {held} was committed");
            return Err(StopReason::Contradiction { member: id, detail });
        }
        self.log.adopt(best);
        self.log.inherit_commit(applied.min(best.last_lsn));
        self.state.step(StateName::Recovering);
        Ok(promised)
    }

    /// Returns the fenced members that have gone back in time. Each has a valid earlier log, and
    /// catches up like any other, but cannot show that a record was never committed.
    fn rolled_back(&self) -> MemberSet {
        self.members.which(|member| {
            let is_behind =
                |it: &Promise| self.volume.bounds.is_rolled_back(member.id, it.last_lsn);
            member.promise.as_ref().is_some_and(is_behind) && !active(Mutant::RolledBackLogCounted)
        })
    }

    /// Returns whether the first choice should wait for more promises. Half of the voters suffice
    /// unless one was rolled back unnoticed. Waiting for another costs nothing, because the epoch
    /// cannot start without it until the set has shrunk.
    fn awaits_commit_quorum(&self, promised: MemberSet) -> bool {
        let expected = self.members.which(|member| {
            let overdue_at = member.absent_since.map(|since| since + self.set.shrink_after());
            !member.is(LinkState::Lost) && self.time.now < overdue_at
        });
        self.log.epoch_history().epoch_start() == Lsn::ZERO
            && !self.set.quorums().commits(promised)
            && self.set.quorums().commits(promised.union(expected))
    }

    /// Stops the engine if a member refuses to drop divergent records because they are committed.
    pub(super) fn check_refused_truncation(
        &self,
        id: MemberId,
        refusal: Refusal,
    ) -> Result<(), StopReason> {
        let Some(member) = self.members.get(id) else { return Ok(()) };
        // A member that is far behind is asked to drop records that need not be divergent.
        let known = self.log.epoch_history().known();
        let was_compared = member.promise.as_ref().is_some_and(|it| !is_far_behind(known, it));
        match (refusal, member.next.prev()) {
            (Refusal::Mismatch { .. }, Some(common)) if was_compared => {
                Err(StopReason::Diverged { member: id, common })
            }
            _ => Ok(()),
        }
    }

    /// Restarts fencing if every holder of the best log is gone. This is safe only before the
    /// epoch's first record is written. Returns the remaining members, which must be fenced again.
    #[must_use]
    pub(super) fn restart_log_selection(&mut self) -> Option<MemberSet> {
        if self.state.name() != StateName::Recovering {
            return None;
        }
        let first = self.log.window().first();
        let holds = |member: &MemberProgress| match member.link() {
            LinkState::Streaming | LinkState::Promised => true,
            LinkState::Truncating => member.next >= first,
            LinkState::Down | LinkState::Fencing | LinkState::Behind | LinkState::Lost => false,
        };
        if self.members.iter().any(holds) {
            return None;
        }
        self.state.step(StateName::Fencing);
        Some(self.members.which(|m| matches!(m.link(), LinkState::Truncating | LinkState::Behind)))
    }

    /// Compares a fenced member's log with the engine's, and truncates it where they diverge.
    pub(super) fn reconcile_log(&mut self, id: MemberId) -> Result<VoteChange, StopReason> {
        let (stripe, epoch, last, now) =
            (self.volume.id, self.volume.epoch, self.log.last(), self.time.now);
        let Some(member) = self.members.get_mut(id) else { return Ok(VoteChange::Same) };
        let Some(promise) = &member.promise else { return Ok(VoteChange::Same) };
        if member.suspect {
            member.step(LinkState::Behind, now);
            member.retry_later(now);
            return Ok(VoteChange::Same);
        }
        let known = self.log.epoch_history().known();
        let common = match is_far_behind(known, promise) {
            true => self.log.take_history(promise),
            false => divergence(known, last, promise),
        };
        if common < promise.applied_lsn {
            return Err(StopReason::Diverged { member: id, common });
        }
        let sent = member.next == common.next() && active(Mutant::TruncationNotResent);
        let tail = promise.last_lsn > common && !sent;
        member.next = common.next();
        if tail {
            member.step(LinkState::Truncating, now);
            let truncate = Truncate { stripe, epoch, last: common };
            self.out.push(EngineCommand::Truncate { member: id, truncate });
            Ok(VoteChange::Same)
        } else {
            Ok(self.join(id))
        }
    }

    /// Starts streaming to a member whose log, up to but excluding `next`, is a prefix of the
    /// engine's. If `next` is older than the window, the member must catch up from a peer first.
    pub(super) fn join(&mut self, id: MemberId) -> VoteChange {
        let (first, now) = (self.log.window().first(), self.time.now);
        let Some(member) = self.members.get_mut(id) else { return VoteChange::Same };
        member.promise = None;
        if member.next < first {
            if !member.is(LinkState::Behind) {
                member.step(LinkState::Behind, now);
            }
            return VoteChange::Same;
        }
        member.step(LinkState::Streaming, now);
        member.commit_sent = Lsn::ZERO;
        member.matched = match member.next.prev() {
            Some(matched) => matched,
            None => unreachable!("LSNs to send start at 1"),
        };
        VoteChange::Changed
    }

    /// Appends the epoch's first record once a commit quorum is streaming.
    pub(super) fn start_epoch(&mut self) {
        if self.state.name() != StateName::Recovering
            || !self.set.quorums().commits(self.members.streaming())
        {
            return;
        }
        self.state.step(StateName::Starting);
        self.log.start_epoch(self.volume.epoch);
    }

    /// Starts serving once the epoch's first records are committed and no earlier engine can still
    /// serve reads under a lease.
    pub(super) fn begin_to_serve(&mut self) {
        let started = self.log.commit() >= self.log.epoch_history().start_last()
            || active(Mutant::ServesBeforeEpochStart);
        if self.state.name() == StateName::Starting
            && started
            && (self.state.earlier_leases_expired(self.time.boot_ms)
                || active(Mutant::OwedLeaseIgnored))
        {
            self.state.step(StateName::Serving);
            self.out.push(EngineCommand::Serving);
            let size = self.log.size();
            if size.wanted() < size.committed() {
                self.out.push(EngineCommand::Resized { blocks: size.committed() });
            }
        }
    }
}

/// Returns whether a log has a record of another epoch in the place of a committed record. Such a log
/// belongs to a history that a rollback has abandoned, however high its last epoch is.
fn contradicts(promise: &Promise, (epoch, lsn): (Epoch, Lsn)) -> bool {
    promise.epochs.iter().rfind(|span| span.first <= lsn).is_some_and(|span| span.epoch != epoch)
}

/// Returns whether a promise is internally consistent. If it is not, the member's log is treated as
/// suspect.
fn is_coherent(promise: &Promise) -> bool {
    let Promise { last_lsn, last_epoch, epochs, .. } = promise;
    let ascending = epochs.windows(2).all(|w| w[0].epoch < w[1].epoch && w[0].first < w[1].first);
    let inside = epochs.iter().all(|span| span.first > Lsn::ZERO && span.first <= *last_lsn);
    let ends = epochs.last().is_none_or(|span| span.epoch == *last_epoch);
    let begins = !epochs.is_empty() || *last_lsn == Lsn::ZERO;
    let sizes = promise.blocks <= u64::MAX / BLOCK_BYTES as u64;
    let sane = *last_lsn < Lsn::new(u64::MAX / 2) && promise.applied_lsn <= *last_lsn;
    ascending && inside && ends && begins && sizes && sane && *last_epoch <= promise.epoch
}

/// Returns whether a member missed so many epochs that its history shares none with the engine's.
/// This can happen because logs forget their oldest epochs.
fn is_far_behind(spans: &[EpochSpan], promise: &Promise) -> bool {
    let shared = |span: &EpochSpan| promise.epochs.iter().any(|their| their.epoch == span.epoch);
    let oldest = spans.first().is_some_and(|span| span.first > promise.applied_lsn);
    oldest && !spans.iter().any(shared)
}

/// Returns the last LSN at which the two logs agree. That is the end of their highest common epoch,
/// in the log where that epoch ends first (invariant I2).
fn divergence(spans: &[EpochSpan], last: Lsn, promise: &Promise) -> Lsn {
    if active(Mutant::EpochHistoryIgnored) {
        return last.min(promise.last_lsn);
    }
    let end = |spans: &[EpochSpan], index: usize, last: Lsn| {
        spans.get(index + 1).and_then(|next| next.first.prev()).unwrap_or(last)
    };
    for (theirs, span) in promise.epochs.iter().enumerate().rev() {
        // A metadata group that was rolled back can grant an epoch again, so the starts must agree.
        if let Some(ours) = spans.iter().rposition(|our| our == span) {
            return end(spans, ours, last).min(end(&promise.epochs, theirs, promise.last_lsn));
        }
    }
    Lsn::ZERO
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_types::StripeId;

    fn spans(of: &[(u64, u64)]) -> Vec<EpochSpan> {
        of.iter()
            .map(|(epoch, first)| EpochSpan { epoch: Epoch::new(*epoch), first: Lsn::new(*first) })
            .collect()
    }

    fn common(ours: &[(u64, u64)], last: u64, theirs: &[(u64, u64)], their_last: u64) -> u64 {
        let promise = Promise {
            stripe: StripeId::from_u128(1),
            epoch: Epoch::new(9),
            last_epoch: Epoch::ZERO,
            last_lsn: Lsn::new(their_last),
            epochs: spans(theirs),
            applied_lsn: Lsn::ZERO,
            fetched_lsn: Lsn::ZERO,
            blocks: 0,
            lease_owed_ms: 0,
            suspect: false,
        };
        divergence(&spans(ours), Lsn::new(last), &promise).get()
    }

    #[test]
    fn logs_diverge_at_the_end_of_their_last_common_epoch() {
        assert_eq!(common(&[(1, 1)], 10, &[(1, 1)], 10), 10, "the logs are equal");
        assert_eq!(common(&[(1, 1)], 10, &[(1, 1)], 7), 7, "their log is shorter");
        assert_eq!(common(&[(1, 1)], 10, &[(1, 1)], 12), 10, "their log is longer");
        assert_eq!(
            common(&[(1, 1), (3, 8)], 10, &[(1, 1), (2, 6)], 9),
            5,
            "the logs continue in different epochs"
        );
        assert_eq!(
            common(&[(1, 1), (3, 6)], 10, &[(1, 1), (2, 8)], 9),
            5,
            "our log left the common epoch first"
        );
        assert_eq!(
            common(&[(1, 1), (3, 6)], 10, &[(1, 1), (3, 6), (4, 9)], 12),
            8,
            "their log continues in a later epoch"
        );
        assert_eq!(common(&[(1, 1), (2, 4)], 9, &[(1, 1), (2, 7)], 9), 3, "an epoch was reused");
        assert_eq!(common(&[(3, 1)], 10, &[(2, 1)], 4), 0, "the logs share no epoch");
        assert_eq!(common(&[(3, 1)], 10, &[], 0), 0, "one log is empty");
    }
}
