//! What other nodes want from the replicas here, and what replicas here want from others:
//! the connections of the [`Server`](holdfast_replica::Server), which decides.

use super::{Now, Outlet, ShardCore};
use crate::core::Event;
use holdfast_replica::{ConnId, Output, PullId};
use holdfast_types::{DiskId, IdMap, NodeId, ReplicaId, VolumeId};
use holdfast_wire::{
    Refusal, ToReplica,
    catchup::{Answer, Question},
};
use std::collections::VecDeque;

/// What came on a connection.
#[derive(Debug)]
pub enum Arrival {
    /// From an engine, on its stream.
    Message(ConnId, ToReplica),
    /// From a replica that catches up.
    Question(ConnId, Question),
    /// An inbound connection is gone.
    Closed(ConnId),
    /// A connection to a source is open.
    SourceUp(PullId),
    /// From a source.
    Answer(PullId, Answer),
    /// A connection to a source is gone, or did not come about.
    SourceDown(PullId, String),
}

/// The connections, and the disk that each is about.
#[derive(Default)]
pub(super) struct Inbound {
    conns: IdMap<ConnId, DiskId>,
    pulls: IdMap<PullId, DiskId>,
    /// In the order in which it came. Bounded by what a read of each connection brings.
    arrivals: VecDeque<Arrival>,
}

impl ShardCore {
    /// An engine's node connected for a replica's stream. `conn` was never used before. Refused,
    /// the connection is to be closed.
    ///
    /// # Errors
    /// Why it is refused.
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

    /// A replica's node connected to fetch what it lacks. As [`Self::open_stream`].
    ///
    /// # Errors
    /// As there.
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
        // An older one may have been closed for it, whatever became of it.
        self.touch();
        opened
    }

    /// Something came; the next turn takes it, in the order of arrival.
    pub fn arrived(&mut self, arrival: Arrival) {
        self.inbound.arrivals.push_back(arrival);
        self.agenda.wake();
    }

    /// Hands what came to the server. Returns whether anything did.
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

    /// Carries out what the server says. Returns whether it said anything.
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
