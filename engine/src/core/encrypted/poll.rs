//! Polls all members for block versions that are not in the cache (`VersionCache`).
//!
//! A version is accepted if a commit quorum agrees on it. Once no member is left to wait for, a
//! majority of the answers suffices. A tie leaves the version unknown and fails the read.
//!
//! Members may answer at different LSNs. That is safe, because anything committed after the poll
//! began is in the cache before a member can report it, and answers only fill in what the cache
//! lacks.

use super::{
    EncryptionState,
    version_cache::{UNKNOWN, VersionCache},
};
use crate::core::{
    CommandBuffer, EngineCommand, LinkState, Log, MEMBERS_MAX, MemberId, MemberSet, Members, OpTag,
    ReadHandler, Requests, StopReason, Time, VolumeSettings,
    member::MemberProgress,
    ops::{OpId, OpPart},
};
use holdfast_block::BlockError;
use holdfast_replica::{ReadError, ReadSegments};
use holdfast_types::{
    BlockNo, BlockRange,
    mutant::{Mutant, active},
};
use holdfast_wire::{BlockAuths, Refusal};
use smallvec::SmallVec;

/// The maximum number of concurrent polls. Further reads wait.
const POLLS_MAX: usize = 128;
/// The maximum number of unanswered polls per member. Polls finish without the slowest member,
/// whose backlog must stay bounded.
const UNANSWERED_MAX: u32 = 2 * POLLS_MAX as u32;

/// The version polls in flight.
#[derive(Default)]
pub(super) struct VersionPolls {
    open: Vec<VersionPoll>,
    begun: u64,
}

impl VersionPolls {
    /// Ends all polls, so that their late answers are ignored.
    pub(super) fn cancel_all(&mut self) {
        self.open.clear();
    }
}

struct VersionPoll {
    tag: OpTag,
    /// The waiting read. `wanted` is its block range.
    reader: (OpId, OpPart),
    wanted: BlockRange,
    /// The polled range, extended to whole cache lines.
    range: BlockRange,
    asked: MemberSet,
    /// The members that have answered, with metadata or with an error.
    replied: MemberSet,
    answers: SmallVec<(MemberId, BlockAuths), { MEMBERS_MAX as usize }>,
    /// An answer has arrived since the last count.
    has_new_answers: bool,
}

impl VersionPoll {
    /// Caches the versions on which `enough` members agree, and lists the members that reported
    /// another version in `outvoted`.
    fn count(
        &self,
        cache: &mut VersionCache,
        enough: impl Fn(MemberSet) -> bool,
        outvoted: &mut Vec<(MemberSet, BlockNo)>,
    ) {
        let all: MemberSet = self.answers.iter().map(|(member, _)| *member).collect();
        let Some((_, first)) = self.answers.first().filter(|_| enough(all)) else { return };
        let unanimous = self.answers[1..].iter().all(|(_, auths)| auths == first);
        for (nth, block) in (self.range.start.get()..self.range.end().get()).enumerate() {
            if cache.get(block) != UNKNOWN {
                continue;
            }
            if unanimous {
                cache.set(block, cache.hash_of(&first[nth]));
                continue;
            }
            let votes = || self.answers.iter().map(|(by, auths)| (*by, cache.hash_of(&auths[nth])));
            let with = |hash| votes().filter(|vote| vote.1 == hash).map(|vote| vote.0).collect();
            let won = votes().map(|(_, hash)| (hash, with(hash))).find(|(_, with)| enough(*with));
            if let Some((hash, with)) = won {
                cache.set(block, hash);
                outvoted.extend((with != all).then(|| (all.without(with), BlockNo::new(block))));
            }
        }
    }
}

/// Sends polls to members and records their answers.
pub(in crate::core) struct VersionPoller<'a> {
    pub(in crate::core) volume: &'a VolumeSettings,
    pub(in crate::core) time: &'a Time,
    pub(in crate::core) log: &'a Log,
    pub(in crate::core) members: &'a mut Members,
    pub(in crate::core) encryption: &'a mut EncryptionState,
    pub(in crate::core) requests: &'a mut Requests,
    pub(in crate::core) out: &'a mut CommandBuffer,
}

impl VersionPoller<'_> {
    /// Sends the open polls to each member that can answer and has not been asked.
    pub(in crate::core) fn send_polls(&mut self) {
        let EncryptionState::Keyed(keyed) = &mut *self.encryption else { return };
        let (epoch, at) = (self.volume.epoch, self.log.commit());
        // The poll follows the records on the same stream, so they need not be durable yet.
        let able =
            |m: &&mut MemberProgress| m.is(LinkState::Streaming) && m.introduced && m.sent() >= at;
        for member in self.members.iter_mut().filter(able) {
            for VersionPoll { tag, range, asked, .. } in &mut keyed.polls.open {
                if !asked.contains(member.id) && member.polled < UNANSWERED_MAX {
                    asked.insert(member.id);
                    member.polled += 1;
                    let (member, tag, range) = (member.id, *tag, *range);
                    self.out.push(EngineCommand::ReadAuthMetadata {
                        member,
                        tag,
                        epoch,
                        at,
                        range,
                    });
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
        let EncryptionState::Keyed(keyed) = &mut *self.encryption else { return Ok(()) };
        if let Some(member) = self.members.get_mut(member) {
            member.polled = member.polled.saturating_sub(1);
        }
        let waits = |poll: &&mut VersionPoll| {
            poll.tag == tag && poll.asked.without(poll.replied).contains(member)
        };
        let Some(poll) = keyed.polls.open.iter_mut().find(waits) else { return Ok(()) };
        poll.replied.insert(member);
        poll.has_new_answers = true;
        self.requests.timeout_timer.note_progress(self.time.now);
        match result {
            Ok(read) if read.auth.len() as u64 == poll.range.count => {
                poll.answers.push((member, read.auth))
            }
            Err(ReadError::Refused(Refusal::Fenced { promised }))
                if promised > self.volume.epoch =>
            {
                return Err(StopReason::Fenced { promised });
            }
            Err(ReadError::Corrupt { .. } | ReadError::Disk(_)) => {
                self.requests.stats.read_failed()
            }
            Ok(_) | Err(_) => {}
        }
        Ok(())
    }
}

impl EncryptionState {
    /// Discards the answers of a member that became unavailable, so that it is polled again when it
    /// returns.
    pub(in crate::core) fn forget_poll_answers(&mut self, member: MemberId) {
        let Self::Keyed(keyed) = self else { return };
        for poll in &mut keyed.polls.open {
            poll.asked.remove(member);
            poll.replied.remove(member);
            poll.answers.retain(|(by, _)| *by != member);
        }
    }
}

impl ReadHandler<'_> {
    /// Starts a poll for the versions of a read's blocks. The read waits for its result.
    pub(super) fn poll(&mut self, reader: (OpId, OpPart), wanted: BlockRange) {
        let EncryptionState::Keyed(keyed) = &mut *self.encryption else { return };
        let has_space = keyed.polls.open.len() < POLLS_MAX;
        let Some(mut range) = has_space.then(|| keyed.version_cache.pin(wanted)).flatten() else {
            return self.requests.queues.stalled.push_back(reader);
        };
        range.count = range.count.min(self.log.size().committed() - range.start.get());
        keyed.polls.begun += 1;
        keyed.polls.open.push(VersionPoll {
            tag: OpTag::of_poll(keyed.polls.begun),
            reader,
            wanted,
            range,
            asked: MemberSet::EMPTY,
            replied: MemberSet::EMPTY,
            answers: SmallVec::new(),
            has_new_answers: false,
        });
    }

    /// Counts the answers, and resumes or fails the reads whose polls have finished.
    pub(in crate::core) fn count_polls(&mut self) {
        let mut outvoted = Vec::new();
        let mut at = 0;
        while let EncryptionState::Keyed(keyed) = &mut *self.encryption
            && let Some(poll) = keyed.polls.open.get_mut(at)
        {
            let quorums = self.set.quorums();
            let may_answer = self.members.which(|m| !m.is(LinkState::Lost)).and(quorums.voters());
            let is_over = may_answer.without(poll.replied).is_empty();
            let answers = poll.answers.len();
            let enough = |with: MemberSet| {
                let is_majority = is_over && 2 * with.iter().count() > answers;
                quorums.commits(with) || is_majority || active(Mutant::PollBelievesOne)
            };
            let mut is_known = false;
            if std::mem::take(&mut poll.has_new_answers) || is_over {
                poll.count(&mut keyed.version_cache, enough, &mut outvoted);
                is_known = keyed.version_cache.hashes(poll.wanted).all(|hash| hash != UNKNOWN);
            }
            let (id, part) = poll.reader;
            if !is_known && !is_over && self.requests.ops.get(id).is_some() {
                at += 1;
                continue;
            }
            let wanted = keyed.polls.open.swap_remove(at).wanted;
            keyed.version_cache.unpin(wanted);
            let unknown = keyed.version_cache.hashes(wanted).position(|hash| hash == UNKNOWN);
            let Some(nth) = unknown else {
                self.fetch(id, part);
                continue;
            };
            if is_over && answers > 1 {
                self.forged(None, BlockNo::new(wanted.start.get() + nth as u64));
            }
            self.responder().finish(id, Err(BlockError::Io));
        }
        for (members, block) in outvoted {
            members.iter().for_each(|member| self.forged(Some(member), block));
            self.queue_repair(block);
        }
    }
}
