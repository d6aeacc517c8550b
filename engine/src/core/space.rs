//! Space for a write when credits are short: members are asked to look more closely, and to set it
//! aside. The write goes on if a commit quorum does, and fails if none can.

use super::ops::{Body, Kind, Op, OpId, Part, Reserve, Stage, Write};
use super::{
    Answers, Command, Log, MemberId, MemberSet, Members, OpTag, Output, ReplicaSet, Requests, Time,
    cut,
};
use holdfast_block::BlockError;
use holdfast_types::{BLOCK_BYTES, BlockRange, Lsn};
use holdfast_wire::Credits;

/// Blocks of a write for which space is asked for at a time: the largest client request.
pub const RESERVE_BLOCKS_MAX: u64 = (32 << 20) / BLOCK_BYTES as u64;

/// Space that members are to be asked for.
#[must_use]
pub(super) struct Question {
    tag: OpTag,
    range: BlockRange,
    members: MemberSet,
}

impl Question {
    /// Has a write wait for the members that are short of slots for its `next` record.
    pub(super) fn of(
        id: OpId,
        write: &mut Write,
        next: BlockRange,
        short: MemberSet,
        granted: MemberSet,
    ) -> Self {
        let before = std::mem::take(&mut write.reserve);
        // What was asked for then reaches as far as what is asked for now.
        let same = !granted.is_empty();
        let until = match &write.body {
            _ if same => before.until,
            // What lies between its edges takes no space.
            Body::Zero { keep_allocated: false, .. } => next.end(),
            _ => cut::within(write.next, write.end(), RESERVE_BLOCKS_MAX),
        };
        let range = BlockRange::new(write.next, until.get() - write.next.get());
        let tag = id.tag(Part::Whole);
        write.stage = Stage::Reserving;
        let open = before.asked.union(before.owing);
        let (asked, owing) = match same {
            true => (short.union(before.asked), before.owing),
            false => (short, open),
        };
        let denied = MemberSet::EMPTY;
        write.reserve = Reserve { asked, owing, granted, denied, until };
        Self { tag, range, members: short.without(open) }
    }

    /// Asks, behind records that cost `spent` in all. What a member sets aside is out of its credits
    /// until it says anew.
    pub(super) fn ask(self, spent: Credits, members: &mut Members, out: &mut Output) {
        for id in self.members.iter() {
            if let Some(member) = members.get_mut(id) {
                member.limit.slots = spent.slots;
                member.reserving += 1;
            }
            out.push(Command::Reserve { member: id, tag: self.tag, range: self.range });
        }
    }
}

impl Members {
    /// A member has answered a [`Question`].
    pub(super) fn reserved(&mut self, id: MemberId) {
        if let Some(member) = self.get_mut(id) {
            member.reserving = member.reserving.saturating_sub(1);
        }
    }
}

/// Decides by what members answer whether a write goes on.
pub(super) struct Space<'a> {
    pub(super) time: &'a Time,
    pub(super) log: &'a Log,
    pub(super) members: &'a Members,
    pub(super) set: &'a ReplicaSet,
    pub(super) requests: &'a mut Requests,
    pub(super) out: &'a mut Output,
}

impl Space<'_> {
    /// Takes a member's answer; returns the question that had to wait for it.
    #[must_use]
    pub(super) fn reserved(
        &mut self,
        member: MemberId,
        tag: OpTag,
        granted: bool,
    ) -> Option<Question> {
        let id = tag.id();
        let write = self.requests.ops.write_mut(id)?;
        if write.reserve.owing.contains(member) {
            write.reserve.owing.remove(member);
            if !write.reserve.asked.contains(member) {
                return None;
            }
            if write.stage == Stage::Reserving {
                let (start, until) = (write.next, write.reserve.until);
                let range = BlockRange::new(start, until.get() - start.get());
                return Some(Question { tag, range, members: MemberSet::from_iter([member]) });
            }
            write.reserve.asked.remove(member);
            return None;
        }
        if !write.reserve.asked.contains(member) {
            return None;
        }
        write.reserve.asked.remove(member);
        if granted {
            write.reserve.granted.insert(member);
        } else {
            write.reserve.denied.insert(member);
        }
        self.settle_reserve(id);
        None
    }

    /// A member went away: it answers no more reservations, and keeps none that it granted.
    pub(super) fn reserves_left_by(&mut self, member: MemberId) {
        let waiting = |op: &Op| match &op.kind {
            Kind::Write(write) => {
                let Reserve { asked, owing, granted, .. } = &write.reserve;
                asked.union(*owing).union(*granted).contains(member)
            }
            _ => false,
        };
        let ids: Vec<OpId> =
            self.requests.ops.iter().filter(|(_, op)| waiting(op)).map(|(id, _)| id).collect();
        for id in ids {
            if let Some(write) = self.requests.ops.write_mut(id) {
                write.reserve.asked.remove(member);
                write.reserve.owing.remove(member);
                write.reserve.granted.remove(member);
            }
            self.settle_reserve(id);
        }
    }

    fn settle_reserve(&mut self, id: OpId) {
        let streaming = self.members.streaming();
        let Some(write) = self.requests.ops.write_mut(id) else { return };
        if write.stage != Stage::Reserving {
            return;
        }
        let reserve = &write.reserve;
        if self.set.quorums().commits(streaming.without(reserve.asked).without(reserve.denied)) {
            write.stage = Stage::Ready;
            self.requests.queues.ready.push_back(id);
        } else if !reserve.denied.is_empty()
            && !self.set.quorums().commits(streaming.without(reserve.denied))
        {
            let untouched = write.last == Lsn::ZERO;
            self.requests.unreserve(id, self.out);
            if untouched {
                self.answers().finish(id, Err(BlockError::NoSpace));
            } else {
                self.answers().cut_short(id, BlockError::NoSpace);
            }
        } else if reserve.asked.is_empty() {
            // Members went away meanwhile: wait for a quorum as every write does.
            write.stage = Stage::Ready;
            self.requests.queues.ready.push_back(id);
        }
    }

    fn answers(&mut self) -> Answers<'_> {
        let Self { time, log, requests, out, .. } = self;
        Answers { time, log, requests, out }
    }
}
