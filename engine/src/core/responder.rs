//! Completes, rejects and aborts requests.

use super::ops::{InFlightKind, OpId, WriteStage};
use super::{CommandBuffer, EngineCommand, Log, Requests, Time};
use holdfast_block::{BlockError, Reply, SessionId};
use holdfast_types::Lsn;

/// Ends requests and emits their replies.
pub(super) struct Responder<'a> {
    pub(super) time: &'a Time,
    pub(super) log: &'a Log,
    pub(super) requests: &'a mut Requests,
    pub(super) out: &'a mut CommandBuffer,
}

impl Responder<'_> {
    /// Replies to a request that succeeded without having to wait.
    pub(super) fn answer(&mut self, session: SessionId, tag: u64, reply: Reply) {
        self.out.push(EngineCommand::Reply { session, tag, result: Ok(reply) });
    }

    /// Fails a request that was never started.
    pub(super) fn refuse(&mut self, session: SessionId, tag: u64, error: BlockError) {
        self.requests.stats.error();
        self.out.push(EngineCommand::Reply { session, tag, result: Err(error) });
    }

    /// Removes a request and replies to it, unless it was already answered or its session is
    /// closed.
    pub(super) fn finish(&mut self, id: OpId, result: Result<Reply, BlockError>) {
        let Some(op) = self.requests.ops.remove(id) else { return };
        self.requests.throttle.ended(op.load);
        if let InFlightKind::Write(write) = &op.kind {
            self.requests.conflicts.ended(id, write);
        }
        if op.answered {
            return;
        }
        self.requests.stats.answered(&op, &result, op.wait.until(self.time.now));
        if self.requests.sessions.ended(op.session, op.charge_bytes) {
            self.out.push(EngineCommand::Reply { session: op.session, tag: op.tag, result });
        }
    }

    /// Fails a request to its client, but keeps tracking it because its records may still commit.
    fn answer_early(&mut self, id: OpId, error: BlockError) {
        let Some(op) = self.requests.ops.get_mut(id) else { return };
        op.answered = true;
        op.wait.disable();
        let (session, tag) = (op.session, op.tag);
        self.requests.stats.error();
        if self.requests.sessions.ended(session, op.charge_bytes) {
            self.out.push(EngineCommand::Reply { session, tag, result: Err(error) });
        }
    }

    /// Answers the writes and flushes whose last record is committed on the minimum number of
    /// members.
    pub(super) fn answer_writes(&mut self) {
        while let Some((lsn, id)) = self.requests.queues.committing.front().copied() {
            if lsn > self.log.acknowledged() {
                return;
            }
            self.requests.queues.committing.pop_front();
            let error = self.requests.ops.write(id).and_then(|write| write.error);
            self.finish(id, error.map_or(Ok(Reply::Done), Err));
        }
    }

    /// Answers the identifications whose preceding records are committed.
    pub(super) fn answer_identifications(&mut self) {
        let commit = self.log.commit();
        while let Some((_, id)) =
            self.requests.queues.identifying.pop_front_if(|(lsn, _)| *lsn <= commit)
        {
            self.finish(id, Ok(Reply::Done));
        }
    }

    /// Ends a partially sequenced write. The remainder is never sequenced, and `error` is reported
    /// once the sequenced part has committed.
    pub(super) fn cut_short(&mut self, id: OpId, error: BlockError) {
        self.requests.queues.ready.retain(|ready| *ready != id);
        let Some(write) = self.requests.ops.write_mut(id) else { return };
        write.stage = WriteStage::Sequenced;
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

    /// Aborts the part of a request that is not sequenced.
    ///
    /// The sequenced part of a write still takes effect, and its blocks stay locked until it
    /// commits. After a timeout the client gets the error immediately, although the write may take
    /// effect later.
    pub(super) fn abandon(&mut self, id: OpId, error: BlockError) {
        if let Some(write) = self.requests.ops.write_mut(id) {
            let stage = write.stage;
            if stage == WriteStage::Sequenced || write.last > Lsn::ZERO {
                if stage != WriteStage::Sequenced {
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

    /// Handles a closed session. Requests without an LSN are dropped, and sequenced records still
    /// take effect.
    pub(super) fn session_closed(&mut self, id: SessionId) {
        self.requests.sessions.close(id);
        let ids: Vec<OpId> =
            self.requests.ops.iter().filter(|(_, op)| op.session == id).map(|(id, _)| id).collect();
        for id in ids {
            self.abandon(id, BlockError::Stopped);
        }
    }

    /// Fails every request, whether in flight or queued.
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
        self.requests.repairs.clear();
    }
}
