//! Routes the connections of the replica [`Server`](holdfast_replica::Server): streams from remote
//! engines, and catch-up connections in both directions. The server holds the protocol logic.

use super::{Now, Outlet, ShardCore};
use crate::core::Event;
use holdfast_replica::{ConnId, Output, PullId};
use holdfast_types::{DiskId, IdMap, NodeId, ReplicaId, VolumeId};
use holdfast_wire::{
    Refusal, ToReplica,
    catchup::{Answer, Question},
};
use std::collections::VecDeque;

/// A message or state change on one of the replica server's connections.
#[derive(Debug)]
pub enum Arrival {
    /// A message from a remote engine.
    Message(ConnId, ToReplica),
    /// A request from a replica that is catching up from this node.
    Question(ConnId, Question),
    /// An inbound connection is gone.
    Closed(ConnId),
    /// A connection to a catch-up source has opened.
    SourceUp(PullId),
    /// An answer from a catch-up source.
    Answer(PullId, Answer),
    /// A connection to a catch-up source was lost or could not be opened.
    SourceDown(PullId, String),
}

/// The server's connections, each with the disk that it concerns.
#[derive(Default)]
pub(super) struct Inbound {
    conns: IdMap<ConnId, DiskId>,
    pulls: IdMap<PullId, DiskId>,
    /// Pending input in arrival order, bounded by one read from each connection.
    arrivals: VecDeque<Arrival>,
}

impl ShardCore {
    /// Accepts a remote engine's stream to a local replica. `conn` must never have been used
    /// before.
    ///
    /// # Errors
    ///
    /// Returns the refusal, for example if the replica is not on this shard. The caller must then
    /// close the connection.
    pub fn open_stream(
        &mut self,
        conn: ConnId,
        volume: VolumeId,
        replica: ReplicaId,
        from: NodeId,
    ) -> Result<(), Refusal> {
        let place = self.places.holding(volume, replica).and_then(|place| self.places.get(place));
        let shelf = place.ok_or(Refusal::Unknown)?;
        self.server.open_stream(conn, volume, replica, from, shelf)?;
        self.inbound.conns.insert(conn, shelf.disk_id());
        self.touch();
        Ok(())
    }

    /// Accepts a connection from a remote replica that wants to catch up from a local one. `conn`
    /// must never have been used before.
    ///
    /// # Errors
    ///
    /// The same as for [`Self::open_stream`].
    pub fn open_source(
        &mut self,
        conn: ConnId,
        volume: VolumeId,
        replica: ReplicaId,
        from: NodeId,
    ) -> Result<(), Refusal> {
        let place = self.places.holding(volume, replica).and_then(|place| self.places.get(place));
        let shelf = place.ok_or(Refusal::Unknown)?;
        let opened = self.server.open_source(conn, volume, replica, from, shelf);
        if opened.is_ok() {
            self.inbound.conns.insert(conn, shelf.disk_id());
        }
        // An older connection may have been closed, even if this one was refused.
        self.touch();
        opened
    }

    /// Queues input for the next turn, which processes it in arrival order.
    pub fn arrived(&mut self, arrival: Arrival) {
        self.inbound.arrivals.push_back(arrival);
        self.agenda.wake();
    }

    /// Passes the queued input to the server. Returns whether there was any.
    pub(super) fn take_arrivals(&mut self, now: Now, outlet: &mut impl Outlet) -> bool {
        let any = !self.inbound.arrivals.is_empty();
        while let Some(arrival) = self.inbound.arrivals.pop_front() {
            self.take_arrival(arrival, now.boot_ms, outlet);
        }
        any
    }

    fn take_arrival(&mut self, arrival: Arrival, now_ms: u64, outlet: &mut impl Outlet) {
        let Self { inbound: Inbound { conns, pulls, .. }, places, server, .. } = self;
        let disk = match &arrival {
            Arrival::Message(conn, _) | Arrival::Question(conn, _) => conns.get(conn).copied(),
            Arrival::Closed(conn) => conns.remove(conn),
            Arrival::SourceUp(pull) | Arrival::Answer(pull, _) => pulls.get(pull).copied(),
            Arrival::SourceDown(pull, _) => pulls.remove(pull),
        };
        let Some(shelf) = disk.and_then(|disk| places.by_id(disk)) else { return };
        match arrival {
            Arrival::Message(conn, message) => {
                let lists = matches!(message, ToReplica::Append(_));
                server.message(conn, message, shelf, now_ms);
                if lists {
                    outlet.recycle(conn, server.spare_records());
                }
            }
            Arrival::Question(conn, question) => server.question(conn, question, shelf, now_ms),
            Arrival::Closed(conn) => server.close(conn, shelf, now_ms),
            Arrival::SourceUp(pull) => server.source_up(pull, shelf, now_ms),
            Arrival::Answer(pull, answer) => server.answer(pull, answer, shelf, now_ms),
            Arrival::SourceDown(pull, cause) => server.source_down(pull, cause, shelf, now_ms),
        }
    }

    /// Executes the server's output. Returns whether there was any.
    pub(super) fn hear_server(&mut self, outlet: &mut impl Outlet) -> bool {
        let mut outputs = std::mem::take(&mut self.buffers.outputs);
        self.server.take(&mut outputs);
        let any = !outputs.is_empty();
        for output in outputs.drain(..) {
            match output {
                Output::EngineFenced { volume, promised } => {
                    self.seats.fence_off(volume, promised, outlet);
                }
                Output::Send(conn, message) => outlet.send_to_engine(conn, message),
                Output::Answer(conn, answer) => outlet.answer(conn, answer),
                Output::Close(conn, reason) => {
                    self.inbound.conns.remove(&conn);
                    outlet.close(conn, reason);
                }
                Output::Connect { pull, disk, volume, source } => {
                    self.inbound.pulls.insert(pull, disk);
                    outlet.connect(pull, volume, source);
                }
                Output::Ask(pull, question) => outlet.ask(pull, question),
                Output::Hangup(pull) => {
                    self.inbound.pulls.remove(&pull);
                    outlet.hang_up(pull);
                }
                Output::CaughtUp { disk, volume, session, result } => {
                    let caught_up = |member| Event::CaughtUp { member, session, result };
                    if let Some(place) = self.places.find(disk) {
                        self.seats.to_engine_of(place, volume, caught_up);
                    }
                }
            }
        }
        self.buffers.outputs = outputs;
        any
    }
}
