//! Versions that the ledger lacks are asked of all members. What a commit quorum says is believed. When
//! no member is left to wait for, so is what most of the answers say; a tie leaves the version unknown,
//! and fails the read.
//!
//! Members answer at different LSNs. That does no harm: what is committed after the poll began is in
//! the ledger before any member shows it, and only what the ledger lacks is taken from answers.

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

/// Polls under way at most; further reads wait.
const POLLS_MAX: usize = 128;
/// Questions that a member owes at most. Polls end without the slowest, which must not fall behind for ever.
const OWED_MAX: u32 = 2 * POLLS_MAX as u32;

/// Polls under way.
#[derive(Default)]
pub(super) struct Polls {
    open: Vec<Poll>,
    begun: u64,
}

struct Poll {
    tag: OpTag,
    /// The read that waits, and for which blocks.
    reader: (OpId, Part),
    wanted: BlockRange,
    /// What is asked for: whole lines.
    range: BlockRange,
    asked: MemberSet,
    /// Those that have answered, with stamps or with an error.
    heard: MemberSet,
    answers: SmallVec<[(MemberId, Stamps); MEMBERS_MAX as usize]>,
    /// An answer came since they were counted.
    news: bool,
}

impl Poll {
    /// Enters the versions on which `enough` members agree, and names who says otherwise.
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

/// Asks the members, and notes what they answer.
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
    /// Asks the members that can answer by now, and were not asked.
    pub(in crate::core) fn ask_polls(&mut self) {
        let Secrecy::Keyed(keyed) = &mut *self.secrecy else { return };
        let (epoch, at) = (self.volume.epoch, self.log.commit());
        // The question follows the records on the stream: they need not be durable yet.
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
    /// A member went away: it is asked again when it is back.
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
    /// Has a read wait until the versions of its blocks are known.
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

    /// Counts answers, and lets the reads go on, or fail, whose polls are over.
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
