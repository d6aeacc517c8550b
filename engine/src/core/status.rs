//! Read-only views of an engine's state and of its members.

use super::{
    EngineCore, Latencies, LinkState, MemberId, MemberSet, StateName, VolumeCounters,
    write::NextRecord,
};
use holdfast_types::{Epoch, EpochSpan, Generation, Lsn, ProgressReport, ReplicaId, StripeId};
use holdfast_wire::Refusal;

/// The current status of one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberView {
    /// The member that this view describes.
    pub member: MemberId,
    /// Whether the member is in the current replica set, or in the next set during a change.
    pub voter: bool,
    /// The member's replication state, such as fencing or streaming.
    pub link: LinkState,
    /// The highest LSN that the member holds durably. Zero unless the member is streaming or
    /// catching up.
    pub matched: Lsn,
    /// The number of records that the member has not acknowledged, or `None` unless it is
    /// streaming.
    pub lag: Option<u64>,
    /// The boot clock time in milliseconds at which the lease from the member's node expires, or
    /// `u64::MAX` for never.
    pub lease_until_ms: u64,
    /// Whether the member cannot keep up with the writes. A slow member is demoted to a learner
    /// where possible.
    pub slow: bool,
    /// The refusal that keeps the member from streaming, or the reason why it is lost.
    pub refused: Option<Refusal>,
}

impl EngineCore {
    /// The members, the nearest first.
    pub fn status(&self) -> impl Iterator<Item = MemberView> {
        let last = self.log.last().get();
        self.members.iter().map(move |member| {
            let streams = member.is(LinkState::Streaming);
            let suspect = member.suspect.then_some(Refusal::Suspect);
            MemberView {
                member: member.id,
                voter: self.set.quorums().voters().contains(member.id),
                link: member.link(),
                matched: member.position(),
                lag: streams.then(|| last.saturating_sub(member.matched.get())),
                lease_until_ms: member.lease_until_ms,
                slow: member.is_slow(),
                refused: member.lost.or(suspect).or(member.refused),
            }
        })
    }

    /// Returns the report for the catalogue, once the epoch's first record is committed. An engine
    /// that has stopped reports its last state.
    pub fn progress(
        &self,
        replica: impl Fn(MemberId) -> Option<ReplicaId>,
    ) -> Option<ProgressReport> {
        let (first, commit) = (self.log.epoch_history().epoch_start(), self.log.commit());
        let voters = self.set.quorums().current().and(self.members.streaming());
        // A later engine may truncate uncommitted records, so they are no part of a bound.
        let held = |id| Some((replica(id)?, self.members.get(id)?.matched.min(commit)));
        (Lsn::ZERO < first && first <= commit).then(|| ProgressReport {
            stripe: self.volume.id,
            history: self.volume.history,
            generation: self.set.generation(),
            span: EpochSpan { epoch: self.volume.epoch, first },
            commit,
            held: voters.iter().filter_map(held).collect(),
        })
    }

    /// Returns the volume's identifier.
    #[must_use]
    pub fn stripe(&self) -> StripeId {
        self.volume.id
    }

    /// Returns the generation of the current replica set.
    #[must_use]
    pub fn generation(&self) -> Generation {
        self.set.generation()
    }

    /// Returns whether a commit quorum of members is streaming.
    #[must_use]
    pub fn has_quorum(&self) -> bool {
        self.set.quorums().commits(self.members.streaming())
    }

    /// Returns whether the next request will restore the quorum, by removing a member whose node has
    /// announced its shutdown.
    #[must_use]
    pub fn resumes_on_demand(&self) -> bool {
        self.in_flight() == 0 && self.set.without_stopping(self.members.streaming()).is_some()
    }

    /// Returns the streaming members that lack WAL credits for the next write, if that keeps the
    /// write from reaching a commit quorum.
    #[must_use]
    pub fn members_blocking_writes(&self) -> MemberSet {
        let next = self.requests.next_ready(0).and_then(|at| self.requests.queues.ready.get(at));
        let write = next.and_then(|id| self.requests.ops.write(*id));
        let has_members = || self.set.acknowledges(self.members.streaming());
        let Some(write) = write.filter(|write| write.next != write.end() && has_members()) else {
            return MemberSet::EMPTY;
        };
        let cost = NextRecord::next(write, self.encryption.discard_slots()).cost();
        let (streaming, spent) = (self.members.streaming(), self.log.window().spent());
        let short = self.members.which(|it| it.limit.less(spent).wal_bytes < cost.wal_bytes);
        match self.set.acknowledges(streaming.without(short)) {
            true => MemberSet::EMPTY,
            false => streaming.and(short).and(self.set.quorums().voters()),
        }
    }

    /// Returns whether a commit quorum's leases, as last reported to the engine, are valid at
    /// `boot_ms`.
    #[must_use]
    pub fn has_lease(&self, boot_ms: u64) -> bool {
        self.members.is_leased(self.set.quorums(), boot_ms)
    }

    /// Returns the engine's lifecycle state.
    #[must_use]
    pub fn state(&self) -> StateName {
        self.state.name()
    }

    /// Returns the engine's epoch.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.volume.epoch
    }

    /// Returns the highest committed LSN.
    #[must_use]
    pub fn commit_lsn(&self) -> Lsn {
        self.log.commit()
    }

    /// Returns the last LSN that was assigned, or inherited from the best log.
    #[must_use]
    pub fn last_lsn(&self) -> Lsn {
        self.log.last()
    }

    /// Returns the committed size in blocks. Before the volume is served, this is the size in its
    /// log.
    #[must_use]
    pub fn blocks(&self) -> u64 {
        self.log.size().committed()
    }

    /// Returns the number of discard and revert records that the engine has committed.
    #[must_use]
    pub fn discards(&self) -> u64 {
        self.log.discards()
    }

    /// Requests submitted and not yet answered.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.requests.in_flight()
    }

    /// Returns the time at which throttled requests need a turn, if any do.
    #[must_use]
    pub fn throttled_until(&self) -> Option<std::time::Instant> {
        self.requests.throttle.retry_at().filter(|_| self.state.serves())
    }

    /// Returns the I/O counters since the attach.
    #[must_use]
    pub fn counters(&self) -> VolumeCounters {
        self.requests.stats.counters()
    }

    /// Returns the latency histograms since the attach.
    #[must_use]
    pub fn latencies(&self) -> &Latencies {
        self.requests.stats.latencies()
    }

    /// Returns whether the engine is idle: its requests, members, replica set and size are all
    /// settled. [`EngineEvent::Tick`](super::EngineEvent::Tick) and [`Self::flush`] then emit
    /// nothing and may be skipped. The next event must still be preceded by a tick.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        let last = self.log.last();
        let all = self.members.which(|m| {
            let needs_ticks = m.lag_tracker.is_slow() || m.trail.is_catching_up();
            m.is_complete(last) && m.commit_sent >= self.log.commit() && !needs_ticks
        });
        self.state.name() == StateName::Serving
            && self.in_flight() == 0
            && self.out.is_empty()
            && self.log.all_is_committed()
            && !self.log.size().needs_resize()
            && self.requests.repairs.is_empty()
            && self.snapshots.is_idle()
            && !self.set.is_changing()
            && self.set.matches_target(&self.members, all)
    }

    /// Returns whether anything that the engine holds may have yet to be sequenced or sent.
    #[must_use]
    pub fn awaits_credits(&self) -> bool {
        let last = self.log.last();
        self.requests.has_unsequenced()
            || !self.snapshots.is_idle()
            || self.members.iter().any(|member| member.next <= last)
    }

    /// Returns whether only unencrypted reads are in flight and none is queued inside the engine.
    /// While that holds, reads and their replies need neither credits nor [`Self::flush`].
    #[must_use]
    #[inline]
    pub fn only_reads(&self) -> bool {
        self.state.name() == StateName::Serving
            && self.log.all_is_committed()
            && self.requests.nothing_queued()
            && self.snapshots.is_idle()
            && !self.encryption.is_encrypted()
    }
}
