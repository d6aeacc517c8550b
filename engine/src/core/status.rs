//! Where an engine stands and what it thinks of its members, for those who look at it.

use super::{EngineCore, Latencies, Link, MemberId, StateName, VolumeCounters};
use holdfast_types::{Epoch, Generation, Lsn, VolumeId};
use holdfast_wire::Refusal;

/// A member at one instant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberView {
    /// The member that this view describes.
    pub member: MemberId,
    /// Whether it is in the set in force, or in the one that is proposed.
    pub voter: bool,
    /// Where the engine stands with it.
    pub link: Link,
    /// It holds durably all up to here; zero while it does not stream.
    pub matched: Lsn,
    /// Records that it has not confirmed; `None` while it does not stream.
    pub lag: Option<u64>,
    /// Its node's lease is over then, in milliseconds of the boot clock; `u64::MAX`: never.
    pub lease_until_ms: u64,
    /// It keeps up badly for long, and so does not count.
    pub slow: bool,
    /// What it refused last, while that keeps it from streaming, or why it is lost.
    pub refused: Option<Refusal>,
}

impl EngineCore {
    /// The members, the nearest first.
    pub fn status(&self) -> impl Iterator<Item = MemberView> {
        let last = self.log.last().get();
        self.members.iter().map(move |member| {
            let streams = member.is(Link::Streaming);
            let suspect = member.suspect.then_some(Refusal::Suspect);
            MemberView {
                member: member.id,
                voter: self.set.quorums().voters().contains(member.id),
                link: member.link(),
                matched: member.matched,
                lag: streams.then(|| last.saturating_sub(member.matched.get())),
                lease_until_ms: member.lease_until_ms,
                slow: streams && member.pace.is_slow(),
                refused: member.lost.or(suspect).or(member.refused),
            }
        })
    }

    /// Which volume.
    #[must_use]
    pub fn volume(&self) -> VolumeId {
        self.volume.id
    }

    /// Generation of the set in force.
    #[must_use]
    pub fn generation(&self) -> Generation {
        self.set.generation()
    }

    /// Whether a commit quorum of members takes records now.
    #[must_use]
    pub fn has_quorum(&self) -> bool {
        self.set.quorums().commits(self.members.streaming())
    }

    /// Whether reads are covered by leases of a commit quorum at `boot_ms`, by the leases that
    /// were told last.
    #[must_use]
    pub fn has_lease(&self, boot_ms: u64) -> bool {
        self.members.is_leased(self.set.quorums(), boot_ms)
    }

    /// Where the engine stands.
    #[must_use]
    pub fn state(&self) -> StateName {
        self.state.name()
    }

    /// Its epoch.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.volume.epoch
    }

    /// All up to here is committed.
    #[must_use]
    pub fn commit_lsn(&self) -> Lsn {
        self.log.commit()
    }

    /// The last LSN given out, or found in the best log.
    #[must_use]
    pub fn last_lsn(&self) -> Lsn {
        self.log.last()
    }

    /// Committed size in blocks: before it is served, that of its log.
    #[must_use]
    pub fn blocks(&self) -> u64 {
        self.log.size().committed()
    }

    /// Records of discards that it has committed.
    #[must_use]
    pub fn discards(&self) -> u64 {
        self.log.discards()
    }

    /// Requests submitted and not yet answered.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.requests.in_flight()
    }

    /// What was done so far.
    #[must_use]
    pub fn counters(&self) -> VolumeCounters {
        self.requests.tally.counters()
    }

    /// How long that took.
    #[must_use]
    pub fn latencies(&self) -> &Latencies {
        self.requests.tally.latencies()
    }

    /// Whether there is nothing to do until something other than the time is told: requests,
    /// members, set and size are all settled, so that [`Event::Tick`](super::Event::Tick) and [`Self::flush`] say
    /// nothing however late they come. The next event has to come behind a tick, as every one does.
    #[must_use]
    pub fn is_at_rest(&self) -> bool {
        let last = self.log.last();
        let all = self
            .members
            .which(|m| m.is_complete(last) && m.told >= self.log.commit() && !m.pace.is_slow());
        self.state.name() == StateName::Serving
            && self.in_flight() == 0
            && self.out.is_empty()
            && self.log.all_is_committed()
            && !self.log.size().is_to_grow()
            && self.requests.mends.is_empty()
            && !self.set.is_changing()
            && self.set.is_as_wanted(&self.members, all)
    }

    /// Whether nothing but plain reads is under way, and none of them waits in here. As long as that is so,
    /// reads and their answers need neither credits nor [`Self::flush`].
    #[must_use]
    pub fn only_reads(&self) -> bool {
        self.state.name() == StateName::Serving
            && self.log.all_is_committed()
            && self.requests.none_waits()
            && !self.secrecy.is_encrypted()
    }
}
