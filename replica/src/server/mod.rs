//! The replica server. It handles what other nodes request from a shard's replicas: replication
//! streams from engines, catch-up requests and lease renewals. It also runs *pulls*, the catch-ups
//! in which a local replica fetches what it lacks from a peer.
//!
//! Each shard has one sans-IO [`Server`] for all its disks. The driver passes it each incoming
//! message with the [`Shelf`] of that connection's disk, gives it every disk store event before
//! anything else sees it, and executes its [`Output`]s. Messages from peers are untrusted input: an
//! invalid one may close the connection, but never causes a panic.
//!
//! ```text
//!   engine elsewhere ──ToReplica──▶ Server ──calls──▶ Shelf      replica elsewhere ──Question──▶ Server
//!          ▲                          │                 │               ▲                         │
//!          └───────FromReplica────────┴─────events──────┘               └─────────Answer──────────┘
//! ```
//!
//! In each turn, the driver first delivers messages and events, then calls [`Server::take`] and
//! executes the outputs in order, and then runs the local engines. An [`Output::EngineFenced`]
//! precedes all other outputs, and therefore any further read by that engine.

mod calls;
mod credits;
mod fence;
mod inbound;
mod messages;
mod pulls;
mod source;
mod stream;
#[cfg(test)]
mod tests;

use self::{
    calls::{Call, Calls},
    credits::Lending,
    pulls::Pulls,
    source::SourceConn,
    stream::Stream,
};
use crate::catchup::Progress;
use crate::lease::LeaseGranter;
use crate::shelf::{Event, Shelf};
use holdfast_types::{DiskId, Epoch, Lsn, NodeId, VolumeId};
use holdfast_wire::{
    FromReplica, Record, StreamSession,
    catchup::{Answer, CatchUpError, Question, Source},
    peer::{Grant, Renew},
};
use std::collections::HashMap;

/// The driver's id for an inbound replication or catch-up connection. Ids are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ConnId(pub u64);

/// The server's id for an outbound connection to a catch-up source. Ids are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct PullId(pub u64);

/// An action for the driver. It ignores outputs for connections that have since closed.
#[derive(Debug)]
pub enum Output {
    /// The local replica has promised the epoch `promised` to another engine. A local engine of
    /// this volume with a lower epoch must stop (`MemberLost` with `Refusal::Fenced`) before it
    /// serves another read.
    EngineFenced {
        /// The volume.
        volume: VolumeId,
        /// The higher epoch.
        promised: Epoch,
    },
    /// Sends a message to an engine on its stream.
    Send(ConnId, FromReplica),
    /// Sends a reply to a replica that is catching up.
    Answer(ConnId, Answer),
    /// Closes the connection after sending the earlier outputs. Calling [`Server::close`]
    /// afterwards is unnecessary but harmless.
    Close(ConnId, String),
    /// Open a connection (`Purpose::CatchUp`) to a source, then call [`Server::source_up`]
    /// or [`Server::source_down`].
    Connect {
        /// The id of the new connection.
        pull: PullId,
        /// The disk whose store must be passed with every call about this connection.
        disk: DiskId,
        /// The volume.
        volume: VolumeId,
        /// The replica to connect to.
        source: Source,
    },
    /// Sends a request to a catch-up source.
    Ask(PullId, Question),
    /// Close the connection to a source, or stop opening it.
    Hangup(PullId),
    /// Reports the result of [`Server::local_catch_up`].
    CaughtUp {
        /// The disk of the replica that fetched.
        disk: DiskId,
        /// The volume.
        volume: VolumeId,
        /// The local engine's stream.
        session: StreamSession,
        /// The last record that the local replica holds now.
        result: Result<Lsn, CatchUpError>,
    },
}

/// Identifies a replica by its disk and volume.
type Place = (DiskId, VolumeId);

/// Number of empty record lists kept for reuse, enough for one append per stream in a turn.
const SPARE_MAX: usize = 64;

/// Serves a shard's replicas to other nodes, and runs their catch-ups.
pub struct Server {
    node: NodeId,
    leases: LeaseGranter,
    conns: HashMap<ConnId, Conn>,
    /// The stream from which each replica currently accepts requests.
    owners: HashMap<Place, ConnId>,
    disks: HashMap<DiskId, Lending>,
    calls: Calls,
    pulls: Pulls,
    /// Fencing outputs, which are delivered before everything in `out`.
    fenced: Vec<Output>,
    out: Vec<Output>,
    spare: Vec<Vec<Record>>,
    /// A scratch list of connections, kept to avoid allocation.
    listed: Vec<ConnId>,
}

/// An inbound connection.
enum Conn {
    Stream(Box<Stream>),
    Source(SourceConn),
}

/// The status of one catch-up.
#[derive(Clone, Debug)]
pub struct PullReport {
    /// The volume whose replica is catching up.
    pub volume: VolumeId,
    /// Where the data comes from now.
    pub source: Option<Source>,
    /// The name of the current state.
    pub state: &'static str,
    /// The last record held.
    pub last: Lsn,
    /// The progress of the catch-up.
    pub progress: Progress,
}

impl Server {
    /// The server of a shard of `node`, whose leases last `lease_ms`.
    #[must_use]
    pub fn new(node: NodeId, lease_ms: u64, now_ms: u64) -> Self {
        Self {
            node,
            leases: LeaseGranter::new(node, lease_ms, now_ms),
            conns: HashMap::new(),
            owners: HashMap::new(),
            disks: HashMap::new(),
            calls: Calls::default(),
            pulls: Pulls::default(),
            fenced: Vec::new(),
            out: Vec::new(),
            spare: Vec::new(),
            listed: Vec::new(),
        }
    }

    /// Registers a newly opened disk. Call this before answering any renewal and before any other
    /// call with this disk, because its replicas' earlier promises may be backed by unknown leases.
    pub fn adopt(&mut self, shelf: &Shelf, now_ms: u64) {
        self.disks.entry(shelf.disk_id()).or_default();
        for report in shelf.volumes() {
            self.leases.adopt(now_ms, report.volume, report.promised);
            if !report.floored {
                self.leases.suspend(now_ms, report.volume);
            }
        }
    }

    /// Unregisters a disk, closing its connections and ending its catch-ups. This must be the last
    /// call with that disk.
    pub fn disown(&mut self, shelf: &mut Shelf, now_ms: u64) {
        for report in shelf.volumes() {
            self.delete(report.volume, shelf, now_ms);
        }
        self.disks.remove(&shelf.disk_id());
    }

    /// Closes the connections, ends the catch-up and drops the leases of a replica that is being
    /// deleted. Call this together with [`Shelf::delete_volume`].
    pub fn delete(&mut self, volume: VolumeId, shelf: &mut Shelf, now_ms: u64) {
        self.close_all(shelf, now_ms, "the replica is deleted", |at| at == volume);
        self.abort_pull((shelf.disk_id(), volume), now_ms);
        self.leases.forget(volume);
    }

    /// Handles a disk store event. Every event must pass through here first. Returns the event if
    /// it is meant for a local engine or the driver.
    pub fn event(&mut self, event: Event, shelf: &mut Shelf, now_ms: u64) -> Option<Event> {
        match event {
            Event::Ack(ack) => self.ack(ack, shelf, now_ms).map(Event::Ack),
            Event::Refused { volume, session, refusal } => self
                .refused(volume, session, refusal, shelf, now_ms)
                .then_some(Event::Refused { volume, session, refusal }),
            Event::CreditsGrew => {
                self.credits_grew(shelf, now_ms);
                Some(Event::CreditsGrew)
            }
            Event::DiskFailed(error) => {
                self.disk_failed(shelf, now_ms);
                Some(Event::DiskFailed(error))
            }
            answer => match calls::tag_of(&answer).and_then(|tag| self.calls.take(tag)) {
                Some(call) => {
                    self.answered(call, answer, shelf, now_ms);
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

    /// Appends the pending outputs to `into`, in the order in which they must be executed.
    pub fn take(&mut self, into: &mut Vec<Output>) {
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
    pub fn owed_ms(&self, volume: VolumeId, epoch: Epoch, node: NodeId, now_ms: u64) -> u64 {
        self.leases.owed_ms(now_ms, volume, epoch, node)
    }

    /// Records that the local engine of `epoch` has stopped serving reads.
    pub fn local_release(&mut self, volume: VolumeId, epoch: Epoch) {
        self.leases.release(volume, epoch, self.node);
    }

    /// Answers a node's renewal.
    pub fn renew(&mut self, now_ms: u64, from: NodeId, renew: &Renew) -> Grant {
        self.leases.renew(now_ms, from, renew)
    }

    /// Returns the unused slot credits of this disk that remote engines hold. They must not be
    /// promised to local engines.
    #[must_use]
    pub fn slots_lent(&self, disk: DiskId) -> u64 {
        self.disks.get(&disk).map_or(0, Lending::slots)
    }

    fn send(&mut self, conn: ConnId, message: FromReplica) {
        self.out.push(Output::Send(conn, message));
    }

    fn stream(&mut self, conn: ConnId) -> Option<&mut Stream> {
        match self.conns.get_mut(&conn) {
            Some(Conn::Stream(stream)) => Some(stream),
            _ => None,
        }
    }

    /// Returns the id of a registered disk.
    ///
    /// # Panics
    /// If the disk was not adopted. Its promises would otherwise be silently ignored.
    fn adopted(&self, shelf: &Shelf) -> DiskId {
        let disk = shelf.disk_id();
        assert!(self.disks.contains_key(&disk), "disk {disk} is used before it is adopted");
        disk
    }
}
