//! The members whose nodes have announced a shutdown (ADR 0106).

use super::{MemberId, MemberSet, Time};

/// How long an announcement holds, which is longer than a shutdown takes. Without this limit, one
/// that arrived after its node's restart would keep the member out of the set.
const ANNOUNCEMENT_MS: u64 = 60_000;

#[derive(Debug, Default)]
pub(super) struct StoppingMembers {
    members: MemberSet,
    /// The boot clock time at which the latest announcement expires.
    until_ms: u64,
}

impl StoppingMembers {
    pub(super) fn members(&self) -> MemberSet {
        self.members
    }

    pub(super) fn announce(&mut self, member: MemberId, time: &Time) {
        self.expire(time);
        self.members.insert(member);
        self.until_ms = time.boot_ms + ANNOUNCEMENT_MS;
    }

    /// Ends a member's announcement, because its node has accepted a new stream.
    pub(super) fn returned(&mut self, member: MemberId) {
        self.members.remove(member);
    }

    pub(super) fn expire(&mut self, time: &Time) {
        if time.boot_ms >= self.until_ms {
            self.members = MemberSet::EMPTY;
        }
    }
}
