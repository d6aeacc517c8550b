//! Handles the requests on an engine's replication stream, and sends the replies.

use super::{
    AcceptedConn, ConnId, PendingCall, ReplicaServer,
    replies::AccountKey,
    stream::{FencePhase, RequestKey, WaitingRead},
};
use crate::disk_store::{DiskStore, Extents, ReadError, ReadSegments, Tag};
use holdfast_types::{BLOCK_BYTES, BlockRange, StripeId};
use holdfast_wire::{
    Append, BLOCK_AUTHS_MAX, Credits, FromReplica, ReadFailure, RecordOp, Refusal, StreamSession,
    StreamTag, ToReplica,
};

/// Maximum number of blocks in a read or reservation. The largest client request is 32 MiB, and may
/// be unaligned at both ends.
pub(super) const REQUEST_BLOCKS_MAX: u64 = (32 << 20) / BLOCK_BYTES as u64 + 2;
/// Maximum number of blocks in an allocation query. Engines ask for at most 128 MiB.
pub(super) const STATUS_BLOCKS_MAX: u64 = (128 << 20) / BLOCK_BYTES as u64 + 2;
/// Maximum number of outstanding requests per stream. An engine has up to 4096 client requests in
/// flight, each with two reads or a reservation.
pub(super) const OUTSTANDING_MAX: usize = 16384;
/// Maximum bytes that one stream may have in reads and unsent replies. Further reads wait. Far
/// less saturates a device.
pub(super) const READ_BYTES_MAX: u64 = 64 << 20;
/// A placeholder tag for a call that the disk store has already answered.
const ANSWERED: Tag = Tag(u64::MAX);

impl ReplicaServer {
    /// Handles a message from an engine's stream.
    pub fn message(
        &mut self,
        conn: ConnId,
        message: ToReplica,
        disk_store: &mut DiskStore,
        now_ms: u64,
    ) {
        let Some(stream) = self.stream(conn) else { return };
        assert_eq!(stream.disk, disk_store.disk_id(), "the connection belongs to another disk");
        let (stripe, epoch, session) = (stream.stripe, stream.epoch, stream.session);
        let promised = stream.is(FencePhase::Promised);
        match message {
            ToReplica::Fence(fence, session) => {
                self.fence(conn, &fence, session, disk_store, now_ms)
            }
            ToReplica::Release(of) => {
                let from = stream.from;
                self.leases.lock().release(stripe, of, from);
            }
            // Ignore messages that were in flight when the engine requested a new promise.
            ToReplica::Commit(_) | ToReplica::Unreserve { .. } | ToReplica::Load(_)
                if !promised => {}
            _ if !promised => {
                self.violation(
                    conn,
                    "a request before the replica had promised its epoch",
                    disk_store,
                    now_ms,
                );
            }
            ToReplica::Append(append) => self.append(conn, append, disk_store, now_ms),
            ToReplica::Commit(lsn) => disk_store.advance_commit(stripe, lsn),
            ToReplica::Load(load) => {
                let mut share = disk_store.report_load(stripe, load, now_ms);
                if let Some(drive) = &mut share.drive {
                    let waiting_bytes = stream.reads.iter().map(|it| it.range.bytes()).sum();
                    drive.read_delay_us =
                        stream.charge.delay_us(drive.read_delay_us, waiting_bytes);
                }
                self.send(conn, FromReplica::Share(share))
            }
            ToReplica::Truncate(truncate) => {
                if truncate.stripe != stripe || truncate.epoch != epoch {
                    return self.violation(
                        conn,
                        "a truncate request for another volume or epoch",
                        disk_store,
                        now_ms,
                    );
                }
                // Rewind the received LSN, because the records that replace the truncated ones have
                // not arrived yet.
                stream.received = stream.received.min(truncate.last);
                let tag = self.calls.add(PendingCall::Truncate { conn, session });
                disk_store.truncate(tag, &truncate);
            }
            ToReplica::Read { tag, epoch: of, at, range }
            | ToReplica::ReadAuth { tag, epoch: of, at, range } => {
                let auth_only = matches!(message, ToReplica::ReadAuth { .. });
                let most = if auth_only { BLOCK_AUTHS_MAX as u64 } else { REQUEST_BLOCKS_MAX };
                if of != epoch || !is_valid_length(range, most) {
                    return self.violation(
                        conn,
                        "a read request with an invalid epoch or range",
                        disk_store,
                        now_ms,
                    );
                }
                if !stream.has(range, || size_of(disk_store, stripe)) {
                    let result = Err(ReadFailure::Refused(Refusal::Behind { wanted: at }));
                    return self.send(conn, FromReplica::ReadDone { tag, result });
                }
                if self.ask(conn, RequestKey::Read(tag), disk_store, now_ms) {
                    if let Some(stream) = self.stream(conn) {
                        stream.reads.push_back(WaitingRead { auth_only, tag, at, range });
                    }
                    self.start_reads(conn, disk_store);
                }
            }
            ToReplica::Status { tag, epoch: of, at, range } => {
                if of != epoch || !is_valid_length(range, STATUS_BLOCKS_MAX) {
                    return self.violation(
                        conn,
                        "a block status request with an invalid epoch or range",
                        disk_store,
                        now_ms,
                    );
                }
                if !stream.has(range, || size_of(disk_store, stripe)) {
                    let result = Err(ReadFailure::Refused(Refusal::Behind { wanted: at }));
                    return self.send(conn, FromReplica::StatusDone { tag, result });
                }
                if self.ask(conn, RequestKey::Status(tag), disk_store, now_ms) {
                    let call =
                        self.call(conn, RequestKey::Status(tag), PendingCall::Status { conn, tag });
                    disk_store.status(call, stripe, epoch, at, range);
                }
            }
            ToReplica::Reserve { tag, range } => {
                if !is_valid_length(range, REQUEST_BLOCKS_MAX) {
                    return self.violation(
                        conn,
                        "a space reservation with an invalid range",
                        disk_store,
                        now_ms,
                    );
                }
                if !stream.has(range, || size_of(disk_store, stripe)) {
                    return self.send(conn, FromReplica::Reserved { tag, granted: false });
                }
                if self.ask(conn, RequestKey::Reserve(tag), disk_store, now_ms) {
                    let call = PendingCall::Reserve { conn, tag, stripe, range };
                    let call = self.call(conn, RequestKey::Reserve(tag), call);
                    // An engine gives up its slots when it asks for a reservation.
                    self.spend(conn, Credits { slots: u64::MAX, wal_bytes: 0 }, disk_store, now_ms);
                    disk_store.reserve(call, stripe, range);
                }
            }
            ToReplica::Unreserve { tag, range } => {
                if !is_valid_length(range, REQUEST_BLOCKS_MAX)
                    || !stream.has(range, || size_of(disk_store, stripe))
                {
                    return self.violation(
                        conn,
                        "a space release with an invalid range",
                        disk_store,
                        now_ms,
                    );
                }
                let call = stream.asked.get(&RequestKey::Reserve(tag)).copied().flatten();
                disk_store.unreserve(call.unwrap_or(ANSWERED), stripe, range);
            }
            ToReplica::CatchUp(catch_up) => {
                if (catch_up.epoch, catch_up.session) != (epoch, session) {
                    return self.violation(
                        conn,
                        "a catch-up request for another stream",
                        disk_store,
                        now_ms,
                    );
                }
                let generation = stream.generation;
                self.start_pull(Some(conn), stripe, generation, catch_up, disk_store, now_ms);
            }
        }
    }

    fn append(&mut self, conn: ConnId, append: Append, disk_store: &mut DiskStore, now_ms: u64) {
        let Some(stream) = self.stream(conn) else { return };
        if append.stripe != stream.stripe
            || append.epoch != stream.epoch
            || append.session != stream.session
        {
            return self.violation(conn, "records for another stream", disk_store, now_ms);
        }
        stream.generation = append.generation;
        let mut spent = Credits::NONE;
        for record in &append.records {
            spent = spent.plus(Credits::of(&record.op));
            stream.received = stream.received.max(record.lsn);
            if let RecordOp::Resize { blocks } = record.op {
                stream.blocks = stream.blocks.max(blocks);
            }
        }
        self.spend(conn, spent, disk_store, now_ms);
        let records = disk_store.append(append);
        self.keep_spare(records);
    }

    /// Registers an outstanding request. Returns `false` if it violated the protocol and the
    /// connection was closed.
    fn ask(
        &mut self,
        conn: ConnId,
        asked: RequestKey,
        disk_store: &mut DiskStore,
        now_ms: u64,
    ) -> bool {
        let Some(stream) = self.stream(conn) else { return false };
        if stream.asked.len() >= OUTSTANDING_MAX {
            self.violation(conn, "too many outstanding requests", disk_store, now_ms);
            return false;
        }
        if stream.asked.insert(asked, None).is_some() {
            self.violation(
                conn,
                "a request with the tag of an outstanding request",
                disk_store,
                now_ms,
            );
            return false;
        }
        true
    }

    fn call(&mut self, conn: ConnId, asked: RequestKey, call: PendingCall) -> Tag {
        let tag = self.calls.add(call);
        if let Some(stream) = self.stream(conn) {
            stream.asked.insert(asked, Some(tag));
        }
        tag
    }

    /// Starts a stream's queued reads, as far as there is memory for their replies.
    pub(super) fn start_reads(&mut self, conn: ConnId, disk_store: &mut DiskStore) {
        loop {
            let Some(AcceptedConn::Stream(stream)) = self.conns.get_mut(&conn) else { return };
            let Some(WaitingRead { auth_only, tag, at, range }) = stream.reads.front().copied()
            else {
                return;
            };
            let (bytes, held) = (range.bytes(), stream.charge.held_bytes());
            let is_full = held > 0 && held + bytes > READ_BYTES_MAX;
            if is_full || !self.replies.start(conn, &mut stream.charge, bytes) {
                return;
            }
            stream.reads.pop_front();
            let charged = (stream.charge.key, bytes);
            let (stripe, epoch) = (stream.stripe, stream.epoch);
            let call =
                self.call(conn, RequestKey::Read(tag), PendingCall::Read { conn, tag, charged });
            match auth_only {
                true => disk_store.read_auth(call, stripe, epoch, at, range),
                false => disk_store.read(call, stripe, epoch, at, range),
            }
        }
    }

    /// Whether the stream is still waiting for the answer to call `tag`. If so, the request is
    /// removed.
    fn take_pending(&mut self, conn: ConnId, asked: RequestKey, tag: Tag) -> bool {
        let Some(stream) = self.stream(conn) else { return false };
        let is_awaited = stream.asked.get(&asked) == Some(&Some(tag));
        if is_awaited {
            stream.asked.remove(&asked);
        }
        is_awaited
    }

    pub(super) fn read_done(
        &mut self,
        conn: ConnId,
        tag: StreamTag,
        call: Tag,
        charged: (AccountKey, u64),
        result: Result<ReadSegments, ReadError>,
        disk_store: &mut DiskStore,
    ) {
        if self.take_pending(conn, RequestKey::Read(tag), call) {
            let result = result.map_err(failure);
            self.send(conn, FromReplica::ReadDone { tag, result });
        }
        self.finish_request(conn, charged, disk_store);
        self.start_reads(conn, disk_store);
    }

    pub(super) fn status_done(
        &mut self,
        conn: ConnId,
        tag: StreamTag,
        call: Tag,
        result: Result<Extents, ReadError>,
    ) {
        if self.take_pending(conn, RequestKey::Status(tag), call) {
            let result = result.map_err(failure);
            self.send(conn, FromReplica::StatusDone { tag, result });
        }
    }

    #[expect(clippy::too_many_arguments, reason = "the reply needs every field of the call")]
    pub(super) fn reserved(
        &mut self,
        conn: ConnId,
        tag: StreamTag,
        call: Tag,
        granted: bool,
        (stripe, range): (StripeId, BlockRange),
        disk_store: &mut DiskStore,
        now_ms: u64,
    ) {
        if !self.take_pending(conn, RequestKey::Reserve(tag), call) {
            if granted {
                disk_store.unreserve(call, stripe, range);
            }
            return;
        }
        self.send(conn, FromReplica::Reserved { tag, granted });
        // Always send credits after a reservation, because the engine assumes that it has no slot
        // credits until the next update.
        self.send_credits(conn, disk_store, now_ms, true);
    }

    pub(super) fn truncated(
        &mut self,
        conn: ConnId,
        session: StreamSession,
        result: Result<(), Refusal>,
    ) {
        if self.stream(conn).is_some_and(|s| s.session == session && s.is(FencePhase::Promised)) {
            self.send(conn, FromReplica::Truncated(result));
        }
    }
}

fn is_valid_length(range: BlockRange, blocks_max: u64) -> bool {
    range.count > 0 && range.count <= blocks_max
}

fn size_of(disk_store: &DiskStore, stripe: StripeId) -> u64 {
    disk_store.volume_report(stripe).map_or(0, |report| report.blocks)
}

fn failure(error: ReadError) -> ReadFailure {
    match error {
        ReadError::Refused(refusal) => ReadFailure::Refused(refusal),
        ReadError::Corrupt { block } => ReadFailure::Corrupt { block },
        error @ (ReadError::Overwritten { .. } | ReadError::Disk(_)) => {
            ReadFailure::Disk(error.to_string())
        }
    }
}
