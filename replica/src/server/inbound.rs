//! Opens and closes inbound connections, and routes disk store events to them.

use super::{
    AcceptedConn, ConnId, InboundStream, PendingCall, ReplicaServer, ServerOutput, SourceConn,
    stream::FencePhase,
};
use crate::disk_store::{DiskStore, Event};
use holdfast_types::{NodeId, ReplicaId, StripeId};
use holdfast_wire::{Ack, FromReplica, Refusal, StreamSession};

/// Maximum number of inbound connections per shard: several for each of up to 4096 volumes.
pub(super) const CONNS_MAX: usize = 16384;

impl ReplicaServer {
    /// Registers a replication stream from a remote engine. If this fails, the connection is not
    /// registered and the caller must close it.
    ///
    /// # Errors
    /// No such replica on this disk, or the disk has failed, or there are too many connections.
    pub fn open_stream(
        &mut self,
        conn: ConnId,
        stripe: StripeId,
        replica: ReplicaId,
        from: NodeId,
        disk_store: &DiskStore,
    ) -> Result<(), Refusal> {
        self.may_open(stripe, replica, disk_store)?;
        let stream = InboundStream::new(stripe, replica, disk_store.disk_id(), from);
        self.add(conn, AcceptedConn::Stream(Box::new(stream)));
        Ok(())
    }

    /// Registers a catch-up connection from a remote replica, and closes any older one from the
    /// same node for the same volume.
    ///
    /// # Errors
    /// As [`Self::open_stream`].
    pub fn open_source(
        &mut self,
        conn: ConnId,
        stripe: StripeId,
        replica: ReplicaId,
        from: NodeId,
        protocol: u16,
        disk_store: &DiskStore,
    ) -> Result<(), Refusal> {
        self.may_open(stripe, replica, disk_store)?;
        let disk = disk_store.disk_id();
        self.replace_source(stripe, from);
        self.may_be_source(disk)?;
        self.add(conn, AcceptedConn::Source(SourceConn::new(stripe, disk, from, protocol)));
        Ok(())
    }

    fn may_open(
        &self,
        stripe: StripeId,
        replica: ReplicaId,
        disk_store: &DiskStore,
    ) -> Result<(), Refusal> {
        self.adopted(disk_store);
        if disk_store.failure().is_some() {
            return Err(Refusal::DiskFailed);
        }
        let report = disk_store.volume_report(stripe).filter(|report| report.replica == replica);
        match report {
            None => Err(Refusal::Unknown),
            Some(_) if self.conns.len() >= CONNS_MAX => Err(Refusal::Full),
            Some(_) => Ok(()),
        }
    }

    fn add(&mut self, conn: ConnId, what: AcceptedConn) {
        let before = self.conns.insert(conn, what);
        assert!(before.is_none(), "{conn:?} is already open");
    }

    /// Unregisters a connection, and releases the memory of its replies.
    pub(super) fn remove(&mut self, conn: ConnId) -> Option<AcceptedConn> {
        let mut removed = self.conns.remove(&conn)?;
        self.replies.close(removed.charge());
        Some(removed)
    }

    /// Cleans up after an inbound connection has closed.
    pub fn close(&mut self, conn: ConnId, disk_store: &mut DiskStore, now_ms: u64) {
        match self.remove(conn) {
            None | Some(AcceptedConn::Source(_)) => {}
            Some(AcceptedConn::Stream(stream)) => {
                let replica_key = (stream.disk, stream.stripe);
                assert_eq!(
                    stream.disk,
                    disk_store.disk_id(),
                    "the connection belongs to another disk"
                );
                self.reclaim_credits(disk_store, &stream.balance);
                if self.owners.get(&replica_key) == Some(&conn) {
                    self.owners.remove(&replica_key);
                    // The engine that reserved this space is gone.
                    disk_store.unreserve_all(stream.stripe);
                    self.abort_pull_of(replica_key, conn, now_ms);
                }
            }
        }
    }

    /// Closes a connection from this side, giving `why` as the reason.
    pub(super) fn close_with(
        &mut self,
        conn: ConnId,
        why: &str,
        disk_store: &mut DiskStore,
        now_ms: u64,
    ) {
        if self.conns.contains_key(&conn) {
            self.close(conn, disk_store, now_ms);
            self.out.push(ServerOutput::Close(conn, why.to_owned()));
        }
    }

    /// Closes a connection because the peer violated the protocol.
    pub(super) fn violation(
        &mut self,
        conn: ConnId,
        what: &str,
        disk_store: &mut DiskStore,
        now_ms: u64,
    ) {
        self.close_with(conn, &format!("the peer sent {what}"), disk_store, now_ms);
    }

    /// Closes all connections to this disk whose volume matches `fits`.
    pub(super) fn close_all(
        &mut self,
        disk_store: &mut DiskStore,
        now_ms: u64,
        why: &str,
        fits: impl Fn(StripeId) -> bool,
    ) {
        let disk = disk_store.disk_id();
        let is_on = |conn: &AcceptedConn| match conn {
            AcceptedConn::Stream(stream) => stream.disk == disk && fits(stream.stripe),
            AcceptedConn::Source(source) => source.disk == disk && fits(source.stripe),
        };
        let conns = self.conns.iter().filter(|(_, conn)| is_on(conn)).map(|(id, _)| *id);
        let mut conns: Vec<ConnId> = conns.collect();
        conns.sort_unstable();
        for conn in conns {
            self.close_with(conn, why, disk_store, now_ms);
        }
    }

    /// Routes an acknowledgement to its stream or catch-up. Returns it if it is for the local
    /// engine.
    pub(super) fn ack(&mut self, ack: Ack, disk_store: &mut DiskStore, now_ms: u64) -> Option<Ack> {
        let replica_key = (disk_store.disk_id(), ack.stripe);
        let pulled = self.pull_acked(replica_key, ack, disk_store, now_ms);
        let Some(conn) = self.owners.get(&replica_key).copied() else {
            return (!pulled).then_some(ack);
        };
        let Some(stream) = self.stream(conn) else { return Some(ack) };
        if stream.epoch != ack.epoch {
            return Some(ack);
        }
        if stream.session == ack.session && !pulled {
            self.send(conn, FromReplica::Ack(ack));
            self.send_credits(conn, disk_store, now_ms, false);
        }
        None
    }

    /// Routes the rejection of an append. Returns whether it is for the local engine.
    pub(super) fn refused(
        &mut self,
        stripe: StripeId,
        session: StreamSession,
        refusal: Refusal,
        disk_store: &mut DiskStore,
        now_ms: u64,
    ) -> bool {
        let replica_key = (disk_store.disk_id(), stripe);
        if self.pull_refused(replica_key, session, refusal, disk_store, now_ms) {
            return false;
        }
        let Some(conn) = self.owners.get(&replica_key).copied() else { return true };
        match self.stream(conn) {
            // A stream appends nothing before its promise, so an earlier rejection belongs to its
            // predecessor.
            Some(stream) if stream.is(FencePhase::Promised) => {
                if stream.session == session {
                    self.send(conn, FromReplica::Refused(session, refusal));
                }
                false
            }
            _ => true,
        }
    }

    /// Offers new credits to streams and catch-ups after space has become available.
    pub(super) fn credits_grew(&mut self, disk_store: &mut DiskStore, now_ms: u64) {
        let conns = self.watched_on(disk_store.disk_id(), now_ms);
        for conn in &conns {
            if let Some(stream) = self.stream(*conn) {
                stream.balance.lift_rate_limit();
                self.send_credits(*conn, disk_store, now_ms, false);
            }
        }
        self.listed = conns;
        self.offer_pulls(disk_store, now_ms);
    }

    /// Updates the connections that are low on credits or memory, since others may have released some.
    /// Call this for each disk along with [`Self::tick`].
    pub fn review(&mut self, disk_store: &mut DiskStore, now_ms: u64) {
        self.review_loans(disk_store, now_ms);
        self.review_replies(disk_store);
        let conns = self.watched_on(disk_store.disk_id(), now_ms);
        for conn in &conns {
            if self.stream(*conn).is_some_and(|stream| stream.balance.is_short()) {
                self.send_grown_credits(*conn, disk_store, now_ms);
            }
        }
        self.listed = conns;
        self.offer_pulls(disk_store, now_ms);
    }

    /// Rejects and closes all streams, and fails all catch-ups, of a failed disk.
    pub(super) fn disk_failed(&mut self, disk_store: &mut DiskStore, now_ms: u64) {
        let disk = disk_store.disk_id();
        self.fail_pulls(disk, now_ms);
        let mut refused = Vec::new();
        for (id, conn) in &self.conns {
            if let AcceptedConn::Stream(stream) = conn
                && stream.disk == disk
            {
                refused.push((*id, stream.is(FencePhase::Fencing), stream.session));
            }
        }
        refused.sort_unstable_by_key(|(conn, ..)| *conn);
        for (conn, fencing, session) in refused {
            self.send(
                conn,
                match fencing {
                    true => FromReplica::Promised(Err(Refusal::DiskFailed)),
                    false => FromReplica::Refused(session, Refusal::DiskFailed),
                },
            );
        }
        self.close_all(disk_store, now_ms, "the disk has failed", |_| true);
    }

    /// Dispatches the disk store's answer to one of the server's calls.
    pub(super) fn answered(
        &mut self,
        call: PendingCall,
        answer: Event,
        disk_store: &mut DiskStore,
        now_ms: u64,
    ) {
        match (call, answer) {
            (PendingCall::Fence { conn, session }, Event::Promised { result, .. }) => {
                self.promised(conn, session, result, disk_store, now_ms);
            }
            (PendingCall::Truncate { conn, session }, Event::Truncated { result, .. }) => {
                self.truncated(conn, session, result);
            }
            (PendingCall::Read { conn, tag, charged }, Event::Read { tag: call, result }) => {
                self.read_done(conn, tag, call, charged, result, disk_store);
            }
            (PendingCall::Status { conn, tag }, Event::Status { tag: call, result }) => {
                self.status_done(conn, tag, call, result);
            }
            (
                PendingCall::Reserve { conn, tag, stripe, range },
                Event::Reserved { tag: call, granted },
            ) => {
                self.reserved(conn, tag, call, granted, (stripe, range), disk_store, now_ms);
            }
            (PendingCall::Question { conn, charged }, answer) => {
                self.source_answers(conn, answer);
                self.finish_request(conn, charged, disk_store);
            }
            (PendingCall::Pull { replica_key, number, reserved }, answer) => {
                self.pull_answered(replica_key, number, reserved, answer, disk_store, now_ms);
            }
            (call, answer) => unreachable!("{call:?} was answered by {answer:?}"),
        }
    }
}
