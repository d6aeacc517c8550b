//! Polls all members for block versions that are not in the cache (`Ledger`).
//!
//! A version is accepted if a commit quorum agrees on it. Once no member is left to wait for, a
//! majority of the answers suffices. A tie leaves the version unknown and fails the read.
//!
//! Members may answer at different LSNs. That is safe, because anything committed after the poll
//! began is in the cache before a member can report it, and answers only fill in what the cache
//! lacks.

use super::{
    Secrecy,
    ledger::{Ledger, UNKNOWN},
};
use crate::core::{
    Command, Link, Log, MEMBERS_MAX, MemberId, MemberSet, Members, OpTag, Output, Reader, Requests,
    StopReason, Time, Volume,
    member::Member,
    ops::{OpId, Part},
};
use holdfast_block::BlockError;
use holdfast_replica::{ReadError, ReadSegments};
use holdfast_types::{
    BlockNo, BlockRange,
    mutant::{Mutant, active},
};
use holdfast_wire::{Refusal, Stamps};
use smallvec::SmallVec;

/// The maximum number of concurrent polls. Further reads wait.
const POLLS_MAX: usize = 128;
/// The maximum number of unanswered polls per member. Polls finish without the slowest member,
/// whose backlog must stay bounded.
const OWED_MAX: u32 = 2 * POLLS_MAX as u32;

/// Polls under way.
#[derive(Default)]
pub(super) struct Polls {
    open: Vec<Poll>,
    begun: u64,
}

struct Poll {
    tag: OpTag,
    /// The waiting read. `wanted` is its block range.
    reader: (OpId, Part),
    wanted: BlockRange,
    /// The polled range, extended to whole cache lines.
    range: BlockRange,
    asked: MemberSet,
    /// Those that have answered, with stamps or with an error.
    heard: MemberSet,
    answers: SmallVec<[(MemberId, Stamps); MEMBERS_MAX as usize]>,
    /// An answer has arrived since the last count.
    news: bool,
}

impl Poll {
    /// Caches the versions on which `enough` members agree, and lists the dissenters in `outvoted`.
    fn count(
        &self,
        ledger: &mut Ledger,
        enough: impl Fn(MemberSet) -> bool,
        outvoted: &mut Vec<(MemberSet, BlockNo)>,
    ) {
        let all: MemberSet = self.answers.iter().map(|(member, _)| *member).collect();
        let Some((_, first)) = self.answers.first().filter(|_| enough(all)) else { return };
        let unanimous = self.answers[1..].iter().all(|(_, stamps)| stamps == first);
        for (nth, block) in (self.range.start.get()..self.range.end().get()).enumerate() {
            if ledger.get(block) != UNKNOWN {
                continue;
            }
            if unanimous {
                ledger.set(block, ledger.mark_of(&first[nth]));
                continue;
            }
            let votes =
                || self.answers.iter().map(|(by, stamps)| (*by, ledger.mark_of(&stamps[nth])));
            let with = |mark| votes().filter(|vote| vote.1 == mark).map(|vote| vote.0).collect();
            let won = votes().map(|(_, mark)| (mark, with(mark))).find(|(_, with)| enough(*with));
            if let Some((mark, with)) = won {
                ledger.set(block, mark);
                outvoted.extend((with != all).then(|| (all.without(with), BlockNo::new(block))));
            }
        }
    }
}

/// Sends polls to members and records their answers.
pub(in crate::core) struct Poller<'a> {
    pub(in crate::core) volume: &'a Volume,
    pub(in crate::core) time: &'a Time,
    pub(in crate::core) log: &'a Log,
    pub(in crate::core) members: &'a mut Members,
    pub(in crate::core) secrecy: &'a mut Secrecy,
    pub(in crate::core) requests: &'a mut Requests,
    pub(in crate::core) out: &'a mut Output,
}

impl Poller<'_> {
    /// Sends the open polls to each member that can answer and has not been asked.
    pub(in crate::core) fn ask_polls(&mut self) {
        let Secrecy::Keyed(keyed) = &mut *self.secrecy else { return };
        let (epoch, at) = (self.volume.epoch, self.log.commit());
        // The poll follows the records on the same stream, so they need not be durable yet.
        let able = |m: &&mut Member| m.is(Link::Streaming) && m.introduced && m.sent() >= at;
        for member in self.members.iter_mut().filter(able) {
            for Poll { tag, range, asked, .. } in &mut keyed.polls.open {
                if !asked.contains(member.id) && member.polled < OWED_MAX {
                    asked.insert(member.id);
                    member.polled += 1;
                    let (member, tag, range) = (member.id, *tag, *range);
                    self.out.push(Command::Stamps { member, tag, epoch, at, range });
                }
            }
        }
    }

    pub(in crate::core) fn poll_answered(
        &mut self,
        member: MemberId,
        tag: OpTag,
        result: Result<ReadSegments, ReadError>,
    ) -> Result<(), StopReason> {
        let Secrecy::Keyed(keyed) = &mut *self.secrecy else { return Ok(()) };
        if let Some(member) = self.members.get_mut(member) {
            member.polled = member.polled.saturating_sub(1);
        }
        let waits =
            |poll: &&mut Poll| poll.tag == tag && poll.asked.without(poll.heard).contains(member);
        let Some(poll) = keyed.polls.open.iter_mut().find(waits) else { return Ok(()) };
        poll.heard.insert(member);
        poll.news = true;
        self.requests.watch.moved(self.time.now);
        match result {
            Ok(read) if read.stamps.len() as u64 == poll.range.count => {
                poll.answers.push((member, read.stamps))
            }
            Err(ReadError::Refused(Refusal::Fenced { promised }))
                if promised > self.volume.epoch =>
            {
                return Err(StopReason::Fenced { promised });
            }
            Err(ReadError::Corrupt { .. } | ReadError::Disk(_)) => {
                self.requests.tally.read_failed()
            }
            Ok(_) | Err(_) => {}
        }
        Ok(())
    }
}

impl Secrecy {
    /// Discards the answers of a member that became unavailable, so that it is polled again when it
    /// returns.
    pub(in crate::core) fn polls_left_by(&mut self, member: MemberId) {
        let Self::Keyed(keyed) = self else { return };
        for poll in &mut keyed.polls.open {
            poll.asked.remove(member);
            poll.heard.remove(member);
            poll.answers.retain(|(by, _)| *by != member);
        }
    }
}

impl Reader<'_> {
    /// Starts a poll for the versions of a read's blocks. The read waits for its result.
    pub(super) fn poll(&mut self, reader: (OpId, Part), wanted: BlockRange) {
        let Secrecy::Keyed(keyed) = &mut *self.secrecy else { return };
        let has_room = keyed.polls.open.len() < POLLS_MAX;
        let Some(mut range) = has_room.then(|| keyed.ledger.pin(wanted)).flatten() else {
            return self.requests.queues.stalled.push_back(reader);
        };
        range.count = range.count.min(self.log.size().committed() - range.start.get());
        keyed.polls.begun += 1;
        keyed.polls.open.push(Poll {
            tag: OpTag::of_poll(keyed.polls.begun),
            reader,
            wanted,
            range,
            asked: MemberSet::EMPTY,
            heard: MemberSet::EMPTY,
            answers: SmallVec::new(),
            news: false,
        });
    }

    /// Counts the answers, and resumes or fails the reads whose polls have finished.
    pub(in crate::core) fn count_polls(&mut self) {
        let mut outvoted = Vec::new();
        let mut at = 0;
        while let Secrecy::Keyed(keyed) = &mut *self.secrecy
            && let Some(poll) = keyed.polls.open.get_mut(at)
        {
            let quorums = self.set.quorums();
            let may_answer = self.members.which(|m| !m.is(Link::Lost)).and(quorums.voters());
            let is_over = may_answer.without(poll.heard).is_empty();
            let answers = poll.answers.len();
            let enough = |with: MemberSet| {
                let most = is_over && 2 * with.iter().count() > answers;
                quorums.commits(with) || most || active(Mutant::PollBelievesOne)
            };
            let mut is_known = false;
            if std::mem::take(&mut poll.news) || is_over {
                poll.count(&mut keyed.ledger, enough, &mut outvoted);
                is_known = keyed.ledger.marks(poll.wanted).all(|mark| mark != UNKNOWN);
            }
            let (id, part) = poll.reader;
            if !is_known && !is_over && self.requests.ops.get(id).is_some() {
                at += 1;
                continue;
            }
            let wanted = keyed.polls.open.swap_remove(at).wanted;
            keyed.ledger.unpin(wanted);
            let unknown = keyed.ledger.marks(wanted).position(|mark| mark == UNKNOWN);
            let Some(nth) = unknown else {
                self.fetch(id, part);
                continue;
            };
            if is_over && answers > 1 {
                self.forged(None, BlockNo::new(wanted.start.get() + nth as u64));
            }
            self.answers().finish(id, Err(BlockError::Io));
        }
        for (members, block) in outvoted {
            members.iter().for_each(|member| self.forged(Some(member), block));
            self.mend_later(block);
        }
    }
}
