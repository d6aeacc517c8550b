//! Routes the connections of the replica server: streams from remote engines, and catch-up
//! connections in both directions. The server holds the protocol logic.

use super::{ShardCore, ShardIo, TurnTime, turn::PendingWork};
use crate::core::EngineEvent;
use holdfast_replica::{ConnId, PullId, ServerOutput};
use holdfast_types::{DiskId, IdMap, NodeId, ReplicaId, StripeId};
use holdfast_wire::{
    Refusal, ToReplica,
    catchup::{CatchUpRequest, CatchUpResponse},
};
use std::collections::VecDeque;

/// A message or state change on one of the replica server's connections.
#[derive(Debug)]
pub enum ServerInput {
    /// A message from a remote engine.
    Message(ConnId, ToReplica),
    /// A request from a replica that is catching up from this node.
    Question(ConnId, CatchUpRequest),
    /// This many bytes of replies wait for an inbound connection whose socket is full.
    Unsent(ConnId, u64),
    /// An inbound connection has closed.
    Closed(ConnId),
    /// A connection to a catch-up source has opened.
    SourceUp(PullId),
    /// An answer from a catch-up source.
    Answer(PullId, CatchUpResponse),
    /// A connection to a catch-up source was lost or could not be opened.
    SourceDown(PullId, String),
}

/// The server's connections, each with the disk that it concerns.
#[derive(Default)]
pub(super) struct ServerConnections {
    conns: IdMap<ConnId, DiskId>,
    pulls: IdMap<PullId, DiskId>,
    /// Pending input in arrival order, bounded by one read from each connection.
    arrivals: VecDeque<ServerInput>,
}

impl ShardCore {
    /// Returns whether a replica is on one of this shard's disks.
    #[must_use]
    pub fn holds(&self, stripe: StripeId, replica: ReplicaId) -> bool {
        self.disks.holding(stripe, replica).is_some()
    }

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
        stripe: StripeId,
        replica: ReplicaId,
        from: NodeId,
    ) -> Result<(), Refusal> {
        let found =
            self.disks.holding(stripe, replica).and_then(|disk_index| self.disks.get(disk_index));
        let disk_store = found.ok_or(Refusal::Unknown)?;
        self.server.open_stream(conn, stripe, replica, from, disk_store)?;
        self.inbound.conns.insert(conn, disk_store.disk_id());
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
        stripe: StripeId,
        replica: ReplicaId,
        from: NodeId,
        protocol: u16,
    ) -> Result<(), Refusal> {
        let found =
            self.disks.holding(stripe, replica).and_then(|disk_index| self.disks.get(disk_index));
        let disk_store = found.ok_or(Refusal::Unknown)?;
        let opened = self.server.open_source(conn, stripe, replica, from, protocol, disk_store);
        if opened.is_ok() {
            self.inbound.conns.insert(conn, disk_store.disk_id());
        }
        // Schedule a turn even after a refusal, because an older connection may have been closed.
        self.touch();
        opened
    }

    /// Queues input for the next turn, which processes it in arrival order.
    pub fn arrived(&mut self, arrival: ServerInput) {
        self.inbound.arrivals.push_back(arrival);
        self.run_queue.wake();
    }

    /// Passes the queued input to the server.
    pub(super) fn take_arrivals(&mut self, now: TurnTime, io: &mut impl ShardIo) -> PendingWork {
        let mut work = PendingWork::Nothing;
        while let Some(arrival) = self.inbound.arrivals.pop_front() {
            work |= match &arrival {
                ServerInput::Message(
                    _,
                    ToReplica::Append(_) | ToReplica::Commit(_) | ToReplica::Read { .. },
                ) => PendingWork::Writes,
                _ => PendingWork::More,
            };
            self.take_arrival(arrival, now.boot_ms, io);
        }
        work
    }

    fn take_arrival(&mut self, arrival: ServerInput, now_ms: u64, io: &mut impl ShardIo) {
        let Self { inbound: ServerConnections { conns, pulls, .. }, disks, server, .. } = self;
        let disk = match &arrival {
            ServerInput::Message(conn, _)
            | ServerInput::Question(conn, _)
            | ServerInput::Unsent(conn, _) => conns.get(conn).copied(),
            ServerInput::Closed(conn) => conns.remove(conn),
            ServerInput::SourceUp(pull) | ServerInput::Answer(pull, _) => pulls.get(pull).copied(),
            ServerInput::SourceDown(pull, _) => pulls.remove(pull),
        };
        let Some(disk_store) = disk.and_then(|disk| disks.by_id(disk)) else { return };
        match arrival {
            ServerInput::Message(conn, message) => {
                let is_append = matches!(message, ToReplica::Append(_));
                server.message(conn, message, disk_store, now_ms);
                if is_append {
                    io.recycle(conn, server.spare_records());
                }
            }
            ServerInput::Question(conn, question) => {
                server.question(conn, question, disk_store, now_ms)
            }
            ServerInput::Unsent(conn, bytes) => server.unsent(conn, bytes, disk_store),
            ServerInput::Closed(conn) => server.close(conn, disk_store, now_ms),
            ServerInput::SourceUp(pull) => server.source_up(pull, disk_store, now_ms),
            ServerInput::Answer(pull, answer) => server.answer(pull, answer, disk_store, now_ms),
            ServerInput::SourceDown(pull, cause) => {
                server.source_down(pull, cause, disk_store, now_ms)
            }
        }
    }

    /// Executes the server's output.
    pub(super) fn handle_server_output(&mut self, io: &mut impl ShardIo) -> PendingWork {
        let mut outputs = std::mem::take(&mut self.buffers.outputs);
        self.server.take(&mut outputs);
        let only_sends = outputs.iter().all(|output| matches!(output, ServerOutput::Send(..)));
        for output in outputs.drain(..) {
            match output {
                ServerOutput::EngineFenced { stripe, promised } => {
                    self.attached_volumes.fence_off(stripe, promised, io);
                }
                ServerOutput::Send(conn, message) => io.send_to_engine(conn, message),
                ServerOutput::Answer(conn, answer) => io.send_catch_up_answer(conn, answer),
                ServerOutput::Close(conn, reason) => {
                    self.inbound.conns.remove(&conn);
                    io.close(conn, reason);
                }
                ServerOutput::Connect { pull, disk, stripe, source } => {
                    self.inbound.pulls.insert(pull, disk);
                    io.connect(pull, stripe, source);
                }
                ServerOutput::Ask(pull, question) => io.send_to_source(pull, question),
                ServerOutput::Hangup(pull) => {
                    self.inbound.pulls.remove(&pull);
                    io.disconnect_source(pull);
                }
                ServerOutput::CaughtUp { disk, stripe, session, result } => {
                    let caught_up = |member| EngineEvent::CaughtUp { member, session, result };
                    if let Some(disk_index) = self.disks.find(disk) {
                        self.attached_volumes.to_engine_of(disk_index, stripe, caught_up);
                    }
                }
            }
        }
        self.buffers.outputs = outputs;
        if only_sends { PendingWork::Writes } else { PendingWork::More }
    }
}
