//! All members that an engine knows, in the set or not.

use super::{Link, MemberId, MemberSet, member::Member};
use holdfast_wire::StreamSession;
use std::time::Instant;

/// Whether a step has changed who counts for a commit, or what they hold. If so, the commit LSN may move.
#[must_use]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Count {
    Same,
    Changed,
}

/// The members, the nearest first.
#[derive(Debug, Default)]
pub(super) struct Members {
    all: Vec<Member>,
    /// Streams opened so far.
    streams: u64,
}

impl Members {
    pub(super) fn attach(&mut self, ids: &[MemberId], now: Instant) {
        self.all = ids.iter().map(|id| Member::new(*id, now)).collect();
    }

    pub(super) fn get(&self, id: MemberId) -> Option<&Member> {
        self.all.iter().find(|member| member.id == id)
    }

    pub(super) fn get_mut(&mut self, id: MemberId) -> Option<&mut Member> {
        self.all.iter_mut().find(|member| member.id == id)
    }

    /// One more; `near`: reads prefer it.
    pub(super) fn add(&mut self, member: Member, near: bool) {
        let at = if near { 0 } else { self.all.len() };
        self.all.insert(at, member);
    }

    pub(super) fn remove(&mut self, id: MemberId) {
        self.all.retain(|member| member.id != id);
    }

    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = &Member> + Clone {
        self.all.iter()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Member> {
        self.all.iter_mut()
    }

    /// Those for which `test` holds.
    pub(super) fn which(&self, test: impl Fn(&Member) -> bool) -> MemberSet {
        self.all.iter().filter(|member| test(member)).map(|member| member.id).collect()
    }

    /// Those that take appends and count.
    pub(super) fn streaming(&self) -> MemberSet {
        self.which(|member| member.is(Link::Streaming))
    }

    /// Members whose log may have lost what it acknowledged. Their promise
    /// counts, their log does not.
    pub(super) fn suspects(&self) -> MemberSet {
        self.which(|member| member.suspect)
    }

    pub(super) fn is(&self, id: MemberId, link: Link) -> bool {
        self.get(id).is_some_and(|member| member.is(link))
    }

    /// Begins a stream with a member, which is to be asked for its promise on it.
    pub(super) fn open_stream(
        &mut self,
        id: MemberId,
        now: Option<Instant>,
    ) -> Option<StreamSession> {
        let session = StreamSession(self.streams + 1);
        let member = self.get_mut(id)?;
        member.step(Link::Fencing, now);
        member.session = session;
        self.streams += 1;
        Some(session)
    }

    /// The member does not take part any more, for now or for good; `false` if that is no news.
    #[must_use]
    pub(super) fn leave(&mut self, id: MemberId, to: Link, now: Option<Instant>) -> bool {
        let Some(member) = self.get_mut(id) else { return false };
        if member.is(to) || member.is(Link::Lost) {
            return false;
        }
        member.step(to, now);
        true
    }
}
