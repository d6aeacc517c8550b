//! The replica server. It handles what other nodes request from a shard's replicas: replication
//! streams from engines, catch-up requests and lease renewals. It also runs *pulls*, the catch-ups
//! in which a local replica fetches what it lacks from a peer.
//!
//! Each shard has one sans-IO [`ReplicaServer`] for all its disks. The driver passes it each incoming
//! message with the [`DiskStore`] of that connection's disk, gives it every disk store event before
//! anything else sees it, and executes its [`ServerOutput`]s. Messages from peers are untrusted input: an
//! invalid one may close the connection, but never causes a panic.
//!
//! ```text
//! remote engine ──ToReplica──▶ Server ──calls──▶ Disk store
//!       ▲                        │                   │
//!       └──────FromReplica───────┴──────events───────┘
//!
//! remote replica ──CatchUpRequest──▶ Server
//!       ▲                              │
//!       └────────CatchUpResponse───────┘
//! ```
//!
//! In each turn, the driver first delivers messages and events, then calls [`ReplicaServer::take`]
//! and executes the outputs in order, and then runs the local engines. A
//! [`ServerOutput::EngineFenced`] precedes all other outputs, and therefore any further read by
//! that engine.

mod calls;
mod credits;
mod fence;
mod inbound;
mod messages;
mod pulls;
mod replies;
mod source;
mod stream;
#[cfg(test)]
mod tests;

use self::{
    calls::{PendingCall, PendingCalls},
    credits::DiskCredits,
    pulls::Pulls,
    replies::ReplyAccounts,
    source::SourceConn,
    stream::InboundStream,
};
use crate::catchup::CatchUpProgress;
use crate::disk_store::{DiskStore, Event};
use crate::lease::SharedGranter;
use holdfast_types::{DiskId, Epoch, IdMap, Lsn, NodeId, StripeId};
use holdfast_wire::{
    FromReplica, Record, StreamSession,
    catchup::{CatchUpError, CatchUpRequest, CatchUpResponse, CatchUpSource},
    peer::{LeaseGrant, LeaseRenewal},
};

/// The driver's id for an inbound replication or catch-up connection. Ids are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ConnId(pub u64);

/// The server's id for an outbound connection to a catch-up source. Ids are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct PullId(pub u64);

/// An action for the driver. It ignores outputs for connections that have since closed.
#[derive(Debug)]
pub enum ServerOutput {
    /// The local replica has promised the epoch `promised` to another engine. A local engine of
    /// this volume with a lower epoch must stop (`MemberLost` with `Refusal::Fenced`) before it
    /// serves another read.
    EngineFenced {
        /// The volume whose local engine may have to stop.
        stripe: StripeId,
        /// The higher epoch.
        promised: Epoch,
    },
    /// Sends a message to an engine on its stream.
    Send(ConnId, FromReplica),
    /// Sends a reply to a replica that is catching up.
    Answer(ConnId, CatchUpResponse),
    /// Closes the connection after sending the earlier outputs. Calling [`ReplicaServer::close`]
    /// afterwards is unnecessary but harmless.
    Close(ConnId, String),
    /// Open a connection (`HelloPurpose::CatchUp`) to a source, then call [`ReplicaServer::source_up`]
    /// or [`ReplicaServer::source_down`].
    Connect {
        /// The id of the new connection.
        pull: PullId,
        /// The disk whose store must be passed with every call about this connection.
        disk: DiskId,
        /// The volume whose data is to be fetched.
        stripe: StripeId,
        /// The replica to connect to.
        source: CatchUpSource,
    },
    /// Sends a request to a catch-up source.
    Ask(PullId, CatchUpRequest),
    /// Close the connection to a source, or stop opening it.
    Hangup(PullId),
    /// Reports the result of [`ReplicaServer::local_catch_up`].
    CaughtUp {
        /// The disk of the replica that fetched.
        disk: DiskId,
        /// The volume whose catch-up has ended.
        stripe: StripeId,
        /// The local engine's stream.
        session: StreamSession,
        /// The last record that the local replica holds now.
        result: Result<Lsn, CatchUpError>,
    },
}

/// Identifies a replica by its disk and volume.
type ReplicaKey = (DiskId, StripeId);

/// Number of empty record lists kept for reuse, enough for one append per stream in a turn.
const SPARE_MAX: usize = 64;

/// Serves a shard's replicas to other nodes, and runs their catch-ups.
pub struct ReplicaServer {
    node: NodeId,
    leases: SharedGranter,
    conns: IdMap<ConnId, AcceptedConn>,
    /// The stream from which each replica currently accepts requests.
    owners: IdMap<ReplicaKey, ConnId>,
    disks: IdMap<DiskId, DiskCredits>,
    calls: PendingCalls,
    pulls: Pulls,
    replies: ReplyAccounts,
    /// Fencing outputs, which are delivered before everything in `out`.
    fenced: Vec<ServerOutput>,
    out: Vec<ServerOutput>,
    spare: Vec<Vec<Record>>,
    /// A scratch list of connections, kept to avoid allocation.
    listed: Vec<ConnId>,
}

/// An inbound connection.
enum AcceptedConn {
    Stream(Box<InboundStream>),
    Source(SourceConn),
}

/// The status of one catch-up.
#[derive(Clone, Debug)]
pub struct PullReport {
    /// The volume whose replica is catching up.
    pub stripe: StripeId,
    /// The current primary source, if there is one.
    pub source: Option<CatchUpSource>,
    /// The name of the current state.
    pub state: &'static str,
    /// The last record held.
    pub last: Lsn,
    /// The progress of the catch-up.
    pub progress: CatchUpProgress,
}

impl ReplicaServer {
    /// The server of a shard of `node`.
    #[must_use]
    pub fn new(node: NodeId, leases: SharedGranter) -> Self {
        Self {
            node,
            leases,
            conns: IdMap::default(),
            owners: IdMap::default(),
            disks: IdMap::default(),
            calls: PendingCalls::default(),
            pulls: Pulls::default(),
            replies: ReplyAccounts::default(),
            fenced: Vec::new(),
            out: Vec::new(),
            spare: Vec::new(),
            listed: Vec::new(),
        }
    }

    /// Registers a newly opened disk. Call this before answering any renewal and before any other
    /// call with this disk, because its replicas' earlier promises may be backed by unknown leases.
    pub fn adopt(&mut self, disk_store: &DiskStore, now_ms: u64) {
        self.disks.entry(disk_store.disk_id()).or_default();
        for report in disk_store.volumes() {
            let mut leases = self.leases.lock();
            leases.note_copy(disk_store.disk_id(), report.stripe, report.promised);
            leases.adopt(now_ms, report.stripe, report.promised);
            if !report.floored {
                leases.suspend(now_ms, report.stripe);
            }
        }
    }

    /// Unregisters a disk, closing its connections and ending its catch-ups. This must be the last
    /// call with that disk.
    pub fn disown(&mut self, disk_store: &mut DiskStore, now_ms: u64) {
        for report in disk_store.volumes() {
            self.delete(report.stripe, disk_store, now_ms);
        }
        self.disks.remove(&disk_store.disk_id());
        self.replies.remove_disk(disk_store.disk_id());
    }

    /// Closes the connections, ends the catch-up and drops the leases of a replica that is being
    /// deleted. Call this together with [`DiskStore::delete_volume`].
    pub fn delete(&mut self, stripe: StripeId, disk_store: &mut DiskStore, now_ms: u64) {
        self.close_all(disk_store, now_ms, "the replica is deleted", |at| at == stripe);
        self.abort_pull((disk_store.disk_id(), stripe), now_ms);
        self.leases.lock().remove_copy(now_ms, disk_store.disk_id(), stripe);
    }

    /// Handles a disk store event. Every event must pass through here first. Returns the event if
    /// it is meant for a local engine or the driver.
    pub fn event(
        &mut self,
        event: Event,
        disk_store: &mut DiskStore,
        now_ms: u64,
    ) -> Option<Event> {
        match event {
            Event::Ack(ack) => self.ack(ack, disk_store, now_ms).map(Event::Ack),
            Event::Refused { stripe, session, refusal } => self
                .refused(stripe, session, refusal, disk_store, now_ms)
                .then_some(Event::Refused { stripe, session, refusal }),
            Event::CreditsGrew => {
                self.credits_grew(disk_store, now_ms);
                Some(Event::CreditsGrew)
            }
            Event::DiskFailed(error) => {
                self.disk_failed(disk_store, now_ms);
                Some(Event::DiskFailed(error))
            }
            answer => match calls::tag_of(&answer).and_then(|tag| self.calls.take(tag)) {
                Some(call) => {
                    self.answered(call, answer, disk_store, now_ms);
                    None
                }
                None => Some(answer),
            },
        }
    }

    /// Advances the clock. Call this a few times per second, because catch-up timeouts depend on
    /// it.
    pub fn tick(&mut self, now_ms: u64) {
        self.tick_pulls(now_ms);
    }

    /// Whether [`Self::take`] would yield anything.
    #[must_use]
    #[inline]
    pub fn has_output(&self) -> bool {
        !self.out.is_empty() || !self.fenced.is_empty()
    }

    /// Appends the pending outputs to `into`, in the order in which they must be executed.
    pub fn take(&mut self, into: &mut Vec<ServerOutput>) {
        into.append(&mut self.fenced);
        into.append(&mut self.out);
    }

    /// Returns an empty, reusable record list for decoding the next append.
    pub fn spare_records(&mut self) -> Vec<Record> {
        self.spare.pop().unwrap_or_default()
    }

    fn keep_spare(&mut self, records: Vec<Record>) {
        if self.spare.len() < SPARE_MAX {
            self.spare.push(records);
        }
    }

    /// Returns how long the engine of `epoch` on `node` must wait before it serves. The driver uses
    /// this for `Promise::lease_owed_ms` of a local engine. The server fills it in for remote ones.
    #[must_use]
    pub fn owed_ms(&self, stripe: StripeId, epoch: Epoch, node: NodeId, now_ms: u64) -> u64 {
        self.leases.lock().owed_ms(now_ms, stripe, epoch, node)
    }

    /// Records that the local engine of `epoch` has stopped serving reads.
    pub fn local_release(&mut self, stripe: StripeId, epoch: Epoch) {
        self.leases.lock().release(stripe, epoch, self.node);
    }

    /// Answers a node's renewal.
    pub fn renew(&mut self, now_ms: u64, from: NodeId, renew: &LeaseRenewal) -> LeaseGrant {
        self.leases.lock().renew(now_ms, from, renew)
    }

    /// Returns the unused slot credits of this disk that remote engines hold. They must not be
    /// promised to local engines.
    #[must_use]
    pub fn slots_lent(&self, disk: DiskId) -> u64 {
        self.disks.get(&disk).map_or(0, DiskCredits::slots)
    }

    fn send(&mut self, conn: ConnId, message: FromReplica) {
        self.out.push(ServerOutput::Send(conn, message));
    }

    fn stream(&mut self, conn: ConnId) -> Option<&mut InboundStream> {
        match self.conns.get_mut(&conn) {
            Some(AcceptedConn::Stream(stream)) => Some(stream),
            _ => None,
        }
    }

    /// Returns the id of a registered disk.
    ///
    /// # Panics
    /// If the disk was not adopted. Its promises would otherwise be silently ignored.
    fn adopted(&self, disk_store: &DiskStore) -> DiskId {
        let disk = disk_store.disk_id();
        assert!(self.disks.contains_key(&disk), "disk {disk} is used before it is adopted");
        disk
    }
}
