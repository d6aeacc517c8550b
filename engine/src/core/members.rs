//! The list of an engine's members, both voters and learners.

use super::{LinkState, MemberId, MemberSet, member::MemberProgress};
use holdfast_wire::StreamSession;
use std::time::Instant;

/// Whether a step changed the voters or what they hold, in which case the commit LSN may advance.
#[must_use]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum VoteChange {
    Same,
    Changed,
}

/// The members, the nearest first.
#[derive(Debug, Default)]
pub(super) struct Members {
    all: Vec<MemberProgress>,
    /// The number of stream sessions opened so far.
    streams: u64,
}

impl Members {
    pub(super) fn attach(&mut self, ids: &[MemberId], now: Instant) {
        self.all = ids.iter().map(|id| MemberProgress::new(*id, now)).collect();
    }

    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    pub(super) fn get(&self, id: MemberId) -> Option<&MemberProgress> {
        self.all.iter().find(|member| member.id == id)
    }

    pub(super) fn get_mut(&mut self, id: MemberId) -> Option<&mut MemberProgress> {
        self.all.iter_mut().find(|member| member.id == id)
    }

    /// Adds a member. With `near` it is placed first, so that reads prefer it.
    pub(super) fn add(&mut self, member: MemberProgress, near: bool) {
        let at = if near { 0 } else { self.all.len() };
        self.all.insert(at, member);
    }

    pub(super) fn remove(&mut self, id: MemberId) {
        self.all.retain(|member| member.id != id);
    }

    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = &MemberProgress> + Clone {
        self.all.iter()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut MemberProgress> {
        self.all.iter_mut()
    }

    /// Returns the members that satisfy `test`.
    pub(super) fn which(&self, test: impl Fn(&MemberProgress) -> bool) -> MemberSet {
        self.which_each(|member| [test(member)])[0]
    }

    /// Returns the members that satisfy each of several `tests`, in one pass.
    #[inline]
    pub(super) fn which_each<const N: usize>(
        &self,
        tests: impl Fn(&MemberProgress) -> [bool; N],
    ) -> [MemberSet; N] {
        self.all.iter().fold([MemberSet::EMPTY; N], |sets, member| {
            let passed = tests(member);
            std::array::from_fn(
                |at| if passed[at] { sets[at].union(member.alone) } else { sets[at] },
            )
        })
    }

    /// Returns the members that are streaming, including learners.
    pub(super) fn streaming(&self) -> MemberSet {
        self.which(|member| member.is(LinkState::Streaming))
    }

    /// Returns the members whose log may have lost acknowledged records. Their promises count for
    /// fencing, but their logs do not count in recovery.
    pub(super) fn suspects(&self) -> MemberSet {
        self.which(|member| member.suspect)
    }

    pub(super) fn is(&self, id: MemberId, link: LinkState) -> bool {
        self.get(id).is_some_and(|member| member.is(link))
    }

    /// Starts a new stream session with a member, and moves it to `Fencing`.
    pub(super) fn open_stream(
        &mut self,
        id: MemberId,
        now: Option<Instant>,
    ) -> Option<StreamSession> {
        let session = StreamSession(self.streams + 1);
        let member = self.get_mut(id)?;
        member.step(LinkState::Fencing, now);
        member.session = session;
        self.streams += 1;
        Some(session)
    }

    /// Moves a member to the state `to` (`Down` or `Lost`). Returns `false` if nothing changed.
    #[must_use]
    pub(super) fn leave(&mut self, id: MemberId, to: LinkState, now: Option<Instant>) -> bool {
        let Some(member) = self.get_mut(id) else { return false };
        if member.is(to) || member.is(LinkState::Lost) {
            return false;
        }
        member.step(to, now);
        true
    }
}
