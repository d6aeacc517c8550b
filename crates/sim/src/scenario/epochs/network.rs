//! Message delivery between engines and replicas, and between replicas during catch-up.

use super::{VOLUME, World};
use crate::invariants::{
    Violation, i2_log_matching, i7_applied_is_committed, i8_persist_before_promise, i10_bounded,
};
use holdfast_engine::core::{EngineEvent, MemberId};
use holdfast_replica::{ConnId, ServerOutput};
use holdfast_types::Lsn;
use holdfast_wire::{Ack, Credits, FromReplica, ToReplica};

/// The maximum rounds of messages between replicas. More indicate a livelock.
const ROUNDS_MAX: u32 = 10_000;

impl World {
    /// Connects an engine to a member.
    pub(super) fn connect(&mut self, number: usize, at: usize) -> Result<(), Violation> {
        let engine = &mut self.engines[number];
        if engine.is_over() || engine.members[at].conn.is_some() {
            return Ok(());
        }
        self.conns += 1;
        let conn = self.conns;
        let replica = &mut self.replicas[at];
        let opened = replica.server.open_stream(
            ConnId(conn),
            VOLUME,
            replica.id,
            engine.node,
            &replica.disk_store,
        );
        if opened.is_err() {
            return Ok(());
        }
        engine.members[at].conn = Some(conn);
        let member = MemberId(at as u8);
        self.deliver_event(number, EngineEvent::Lease { member, until_ms: u64::MAX - 1 })?;
        self.deliver_event(number, EngineEvent::MemberUp { member })
    }

    /// Drops a connection and its messages in transit.
    pub(super) fn disconnect(&mut self, number: usize, at: usize) -> Result<(), Violation> {
        let stream = &mut self.engines[number].members[at];
        let Some(conn) = stream.conn.take() else { return Ok(()) };
        let lost = std::mem::take(stream);
        for message in lost.from.into_iter().flatten() {
            if let FromReplica::Ack(ack) = message {
                self.keep_late(at, ack);
            }
        }
        self.counters.resets += 1;
        let replica = &mut self.replicas[at];
        replica.server.close(ConnId(conn), &mut replica.disk_store, self.now_ms);
        self.run_until_idle()?;
        self.deliver_event(number, EngineEvent::MemberDown { member: MemberId(at as u8) })
    }

    /// Drops a connection if a truncation is in transit on it.
    pub(super) fn lose_truncation(&mut self, number: usize, at: usize) -> Result<(), Violation> {
        let sent = &self.engines[number].members[at].to;
        match sent.iter().any(|message| matches!(message, ToReplica::Truncate(_))) {
            true => self.disconnect(number, at),
            false => Ok(()),
        }
    }

    fn keep_late(&mut self, at: usize, ack: Ack) {
        let held = self.late[at].entry(ack.epoch).or_insert(ack);
        if held.durable_lsn < ack.durable_lsn {
            *held = ack;
        }
    }

    /// Delivers an engine's next message to a replica.
    pub(super) fn deliver_to_replica(&mut self, number: usize, at: usize) -> Result<(), Violation> {
        let stream = &mut self.engines[number].members[at];
        let Some(conn) = stream.conn else { return Ok(()) };
        let Some(message) = stream.to.pop_front() else { return Ok(()) };
        let epoch = self.engines[number].epoch;
        self.trace.note(&[23, epoch.get(), at as u64, self.now_ms], || {
            format!("replica {at} receives from engine {epoch}: {message:?}")
        });
        let replica = &mut self.replicas[at];
        replica.server.message(ConnId(conn), message, &mut replica.disk_store, self.now_ms);
        self.run_until_idle()?;
        self.check(at)
    }

    /// Delivers a member's next message to an engine.
    pub(super) fn deliver_to_engine(&mut self, number: usize, at: usize) -> Result<(), Violation> {
        let Some(message) = self.engines[number].members[at].from.pop_front() else {
            return Ok(());
        };
        let epoch = self.engines[number].epoch;
        self.trace.note(&[24, epoch.get(), at as u64, self.now_ms], || {
            format!("engine {epoch} receives from replica {at}: {message:?}")
        });
        let member = MemberId(at as u8);
        let event = match message {
            None => {
                self.engines[number].members[at] = Default::default();
                EngineEvent::MemberDown { member }
            }
            Some(FromReplica::Promised(mut result)) => {
                if let Ok(promise) = &mut result {
                    promise.suspect |= self.damaged == Some(at);
                }
                EngineEvent::Promised { member, result }
            }
            Some(FromReplica::Truncated(result)) => EngineEvent::Truncated { member, result },
            Some(FromReplica::Ack(ack)) => {
                self.keep_late(at, ack);
                EngineEvent::Ack { member, ack }
            }
            Some(FromReplica::Refused(session, refusal)) => {
                self.counters.mismatches += 1;
                EngineEvent::Refused { member, session, refusal }
            }
            Some(FromReplica::Reserved { tag, granted }) => {
                let tag = holdfast_engine::core::OpTag(tag.0);
                EngineEvent::Reserved { member, tag, granted }
            }
            Some(FromReplica::Credits { as_of, slots, wal_bytes }) => {
                EngineEvent::Credits { member, as_of, credits: Credits { slots, wal_bytes } }
            }
            Some(FromReplica::Share(share)) => EngineEvent::DiskShare { member, share },
            Some(FromReplica::CaughtUp(session, result)) => {
                EngineEvent::CaughtUp { member, session, result }
            }
            Some(FromReplica::ReadDone { .. } | FromReplica::StatusDone { .. }) => {
                unreachable!("this scenario has no reads")
            }
        };
        self.deliver_event(number, event)
    }

    /// Delivers a member's acknowledgement from an earlier epoch to an engine.
    pub(super) fn deliver_stale_ack(&mut self, number: usize, at: usize) -> Result<(), Violation> {
        let epoch = self.engines[number].epoch;
        let late = self.late[at].range(..epoch).map(|(_, ack)| *ack);
        // Skip LSNs beyond what the engine has sent, which would reveal the acknowledgement as
        // stale.
        let sent = self.reference_log.last_of(epoch).map_or(Lsn::ZERO, |last| last.lsn);
        let late = late.filter(|ack| ack.durable_lsn <= sent);
        let Some(ack) = late.max_by_key(|ack| ack.durable_lsn) else { return Ok(()) };
        self.deliver_event(number, EngineEvent::Ack { member: MemberId(at as u8), ack })
    }

    /// Cuts the power of a replica's machine, and restarts it.
    pub(super) fn lose_power(&mut self, at: usize) -> Result<(), Violation> {
        self.counters.cuts += 1;
        self.trace.note(&[25, at as u64], || format!("replica {at} loses power"));
        let (seed, now_ms) = (self.rng.bits(), self.now_ms);
        self.replicas[at].lose_power(seed, &self.pool, now_ms)?;
        self.check(at)?;
        for number in 0..self.engines.len() {
            let stream = &mut self.engines[number].members[at];
            if stream.conn.is_some() {
                *stream = Default::default();
                self.deliver_event(number, EngineEvent::MemberDown { member: MemberId(at as u8) })?;
            }
        }
        let from_here = self.pulls.iter().filter(|(_, (source, _))| *source == at);
        let pulls: Vec<_> = from_here.map(|(pull, _)| *pull).collect();
        for (by, pull) in pulls {
            self.pulls.remove(&(by, pull));
            let replica = &mut self.replicas[by];
            let cause = "power".to_owned();
            replica.server.source_down(pull, cause, &mut replica.disk_store, self.now_ms);
        }
        self.pulls.retain(|(by, _), _| *by != at);
        self.run_until_idle()
    }

    /// Runs all replicas, and delivers the messages between them, until they are idle.
    pub(super) fn run_until_idle(&mut self) -> Result<(), Violation> {
        let mut outputs = Vec::new();
        for _ in 0..ROUNDS_MAX {
            let mut moved = false;
            for at in 0..self.replicas.len() {
                self.replicas[at].settle(self.now_ms, &mut outputs);
                for output in outputs.drain(..) {
                    moved = true;
                    self.output(at, output);
                }
            }
            if !moved {
                return Ok(());
            }
        }
        Err(i10_bounded::stalled("a livelock between replicas"))
    }

    fn output(&mut self, at: usize, output: ServerOutput) {
        let now_ms = self.now_ms;
        match output {
            ServerOutput::EngineFenced { .. } | ServerOutput::CaughtUp { .. } => {}
            ServerOutput::Send(conn, message) => {
                if let Some(from) = self.replies_on(at, conn) {
                    from.push_back(Some(message));
                }
            }
            ServerOutput::Close(conn, _) => {
                if let Some(from) = self.replies_on(at, conn) {
                    from.push_back(None);
                }
            }
            ServerOutput::Answer(conn, answer) => {
                let found = self.pulls.iter().find(|(_, to)| **to == (at, conn.0));
                if let Some(((by, pull), _)) = found.map(|(pull, to)| (*pull, *to)) {
                    let replica = &mut self.replicas[by];
                    replica.server.answer(pull, answer, &mut replica.disk_store, now_ms);
                }
            }
            ServerOutput::Connect { pull, source, .. } => {
                self.conns += 1;
                let (conn, node) = (self.conns, self.replicas[at].node);
                let to = self.replicas.iter().position(|replica| replica.node == source.node);
                let opened = to.filter(|to| {
                    let there = &mut self.replicas[*to];
                    let id = ConnId(conn);
                    there
                        .server
                        .open_source(
                            id,
                            VOLUME,
                            source.replica,
                            node,
                            holdfast_wire::peer::PROTOCOL_VERSION,
                            &there.disk_store,
                        )
                        .is_ok()
                });
                let replica = &mut self.replicas[at];
                match opened {
                    Some(to) => {
                        self.pulls.insert((at, pull), (to, conn));
                        replica.server.source_up(pull, &mut replica.disk_store, now_ms);
                    }
                    None => {
                        let cause = "refused".to_owned();
                        replica.server.source_down(pull, cause, &mut replica.disk_store, now_ms);
                    }
                }
            }
            ServerOutput::Ask(pull, question) => {
                if let Some((to, conn)) = self.pulls.get(&(at, pull)).copied() {
                    let replica = &mut self.replicas[to];
                    replica.server.question(
                        ConnId(conn),
                        question,
                        &mut replica.disk_store,
                        now_ms,
                    );
                }
            }
            ServerOutput::Hangup(pull) => {
                if let Some((to, conn)) = self.pulls.remove(&(at, pull)) {
                    let replica = &mut self.replicas[to];
                    replica.server.close(ConnId(conn), &mut replica.disk_store, now_ms);
                }
            }
        }
    }

    /// Returns the queue for a replica's replies on a connection.
    fn replies_on(
        &mut self,
        at: usize,
        conn: ConnId,
    ) -> Option<&mut std::collections::VecDeque<Option<FromReplica>>> {
        let streams = self.engines.iter_mut().map(|engine| &mut engine.members[at]);
        let mut streams = streams.filter(|stream| stream.conn == Some(conn.0));
        streams.next().map(|stream| &mut stream.from)
    }

    fn check(&mut self, at: usize) -> Result<(), Violation> {
        let report = self.replicas[at].report();
        i8_persist_before_promise::check_kept(at, self.promised[at], report.promised)?;
        self.promised[at] = report.promised;
        i2_log_matching::check_log(at, &self.reference_log, &report)?;
        i7_applied_is_committed::check_report(at, &self.reference_log, &report)
    }
}
