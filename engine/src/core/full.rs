//! Keeps a volume available when the members that its quorum needs have no space for its log
//! (ADR 0070). Neither remedy needs any space:
//!
//! - If the full members intersect every commit quorum, the records that they all lack were never
//!   committed, unless the metadata group has recorded a later commit (ADR 0102). Recovery drops
//!   those records, and a serving engine restarts so that it can.
//! - Otherwise those records may be committed, so the set shrinks to the members that hold them.

use super::member::MemberProgress;
use super::{LinkState, Log, MemberId, MemberSet, Members, Quorums, ReplicaSet};
use holdfast_types::mutant::{Mutant, active};
use holdfast_types::{Lsn, ProgressBounds};
use std::time::{Duration, Instant};

impl Members {
    /// Returns whether no record can commit without a member that has been full for `period`.
    pub(super) fn are_too_full(&self, set: &ReplicaSet, period: Duration) -> bool {
        set.quorums().intersects_every_quorum(self.which(|member| member.is_full_for(period)))
            && !active(Mutant::TailWaitsForSpace)
    }

    /// Returns whether recovery could continue from the best log among the members in `behind`. Members
    /// that were rolled back prove nothing, and a voter that has given way in the trash can leave
    /// all of them short of the recorded commit.
    pub(super) fn can_recover_from(
        &self,
        behind: MemberSet,
        set: &ReplicaSet,
        bounds: &ProgressBounds<MemberId>,
    ) -> bool {
        let last = |member: &MemberProgress| member.next.prev().unwrap_or(Lsn::ZERO);
        let sound = self.which(|member| !bounds.is_rolled_back(member.id, last(member)));
        let witnesses = behind.and(sound).and(set.quorums().voters());
        set.quorums().intersects_every_quorum(witnesses)
            && !witnesses.and(self.which(|member| last(member) >= bounds.commit.1)).is_empty()
    }

    /// Returns a smaller set of only the streaming members, if they lack a quorum that only full
    /// members could complete. The streaming and the full members together must be a majority, so
    /// that every majority learns of the new set (ADR 0024).
    pub(super) fn set_without_full(
        &self,
        set: &ReplicaSet,
        log: &Log,
        bounds: &ProgressBounds<MemberId>,
        now: Instant,
    ) -> Option<MemberSet> {
        let (quorums, period) = (set.quorums(), set.shrink_after());
        let kept = self.streaming().and(quorums.current());
        if kept.is_empty() || quorums.commits(kept) {
            return None;
        }
        let is_gone = |member: &MemberProgress| {
            let is_long = |since| now.saturating_duration_since(since) >= period;
            let catches_up = member.is(LinkState::Behind) && !member.suspect;
            !catches_up && member.absent_since.is_some_and(is_long)
        };
        let full = self.which(|member| member.is_full_for(period));
        let others = quorums.current().without(kept).without(full);
        let refusing = self.which(|member| member.is_full_for(Duration::ZERO));
        let is_only_remedy = quorums.commits(kept.union(full))
            && others.without(self.which(is_gone)).is_empty()
            && !self.can_recover_from(refusing, set, bounds);
        let holders = self.which(|member| member.matched >= log.last());
        (is_only_remedy && Quorums::new(kept, None).commits(holders)).then_some(kept)
    }
}
