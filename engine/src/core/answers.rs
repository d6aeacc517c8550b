//! How requests end: answered, refused, or given up.

use super::ops::{Kind, OpId, Stage};
use super::{Command, Log, Output, Requests, Time};
use holdfast_block::{BlockError, Reply, SessionId};
use holdfast_types::Lsn;

/// Ends requests, and tells their clients.
pub(super) struct Answers<'a> {
    pub(super) time: &'a Time,
    pub(super) log: &'a Log,
    pub(super) requests: &'a mut Requests,
    pub(super) out: &'a mut Output,
}

impl Answers<'_> {
    /// Answers a request that has nothing to wait for.
    pub(super) fn answer(&mut self, session: SessionId, tag: u64, reply: Reply) {
        self.out.push(Command::Reply { session, tag, result: Ok(reply) });
    }

    /// Answers a request that never got under way.
    pub(super) fn refuse(&mut self, session: SessionId, tag: u64, error: BlockError) {
        self.requests.tally.error();
        self.out.push(Command::Reply { session, tag, result: Err(error) });
    }

    /// Ends a request: answers its client, if it is still there and waits.
    pub(super) fn finish(&mut self, id: OpId, result: Result<Reply, BlockError>) {
        let Some(op) = self.requests.ops.remove(id) else { return };
        if let Kind::Write(write) = &op.kind {
            self.requests.conflicts.ended(id, write);
        }
        if op.answered {
            return;
        }
        self.requests.tally.answered(&op.kind, &result, op.wait.until(self.time.now));
        if self.requests.sessions.ended(op.session, op.charge_bytes) {
            self.out.push(Command::Reply { session: op.session, tag: op.tag, result });
        }
    }

    /// Answers a request's client before the request ends.
    fn answer_early(&mut self, id: OpId, error: BlockError) {
        let Some(op) = self.requests.ops.get_mut(id) else { return };
        op.answered = true;
        op.wait.resign();
        let (session, tag) = (op.session, op.tag);
        self.requests.tally.error();
        if self.requests.sessions.ended(session, op.charge_bytes) {
            self.out.push(Command::Reply { session, tag, result: Err(error) });
        }
    }

    /// Answers writes and flushes whose last record is committed.
    pub(super) fn answer_committed(&mut self) {
        while let Some((lsn, id)) = self.requests.queues.committing.front().copied() {
            if lsn > self.log.commit() {
                return;
            }
            self.requests.queues.committing.pop_front();
            let error = self.requests.ops.write(id).and_then(|write| write.error);
            self.finish(id, error.map_or(Ok(Reply::Done), Err));
        }
    }

    /// Ends a write of which a part is sequenced: nothing more of it will be.
    pub(super) fn cut_short(&mut self, id: OpId, error: BlockError) {
        self.requests.queues.ready.retain(|ready| *ready != id);
        let Some(write) = self.requests.ops.write_mut(id) else { return };
        write.stage = Stage::Sequenced;
        write.range.count = write.next.get() - write.range.start.get();
        write.error = Some(error);
        let last = write.last;
        if last <= self.log.commit() {
            self.finish(id, Err(error));
        } else {
            let at = self.requests.queues.committing.partition_point(|(lsn, _)| *lsn <= last);
            self.requests.queues.committing.insert(at, (last, id));
        }
    }

    /// Gives up on a request as far as it is not sequenced. The part of a write
    /// that is takes effect; its blocks stay guarded until it is committed. A client
    /// that waited for long enough is told so, and that it may take effect.
    pub(super) fn abandon(&mut self, id: OpId, error: BlockError) {
        if let Some(write) = self.requests.ops.write_mut(id) {
            let stage = write.stage;
            if stage == Stage::Sequenced || write.last > Lsn::ZERO {
                if stage != Stage::Sequenced {
                    self.requests.unreserve(id, self.out);
                    self.cut_short(id, error);
                }
                if error == BlockError::TimedOut {
                    self.answer_early(id, error);
                }
                return;
            }
        }
        self.requests.unreserve(id, self.out);
        self.requests.conflicts.withdraw(id);
        self.requests.queues.ready.retain(|ready| *ready != id);
        self.finish(id, Err(error));
    }

    /// A client is gone: what has no LSN yet is dropped, what has one takes effect.
    pub(super) fn session_closed(&mut self, id: SessionId) {
        self.requests.sessions.close(id);
        let ids: Vec<OpId> =
            self.requests.ops.iter().filter(|(_, op)| op.session == id).map(|(id, _)| id).collect();
        for id in ids {
            self.abandon(id, BlockError::Stopped);
        }
    }

    /// Ends every request, under way or waiting.
    pub(super) fn fail_all(&mut self, error: BlockError) {
        let ids: Vec<OpId> = self.requests.ops.iter().map(|(id, _)| id).collect();
        for id in ids {
            self.finish(id, Err(error));
        }
        for (session, request) in self.requests.sessions.drain_waiting() {
            self.refuse(session, request.tag, error);
        }
        self.requests.queues.clear();
        self.requests.conflicts.clear();
        self.requests.mends.clear();
    }
}
