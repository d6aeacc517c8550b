//! The input that a process handles at the start of its turn: messages, replies from the metadata
//! group, and catalogue updates.

use super::{
    World,
    engine_host::MemberStreamState,
    machine::{ConnectionPurpose, Input, OutboundConn, Process},
    packet::Packet,
    params::MS,
};
use crate::{
    invariants::{Violation, i10_bounded},
    net::{Arrival, ConnId as NetConn, EndId},
};
use holdfast_engine::shard::ServerInput as ToShard;
use holdfast_wire::peer::{LeaseGrant, Welcome};

/// The delay before a lost or refused connection is retried.
const REDIAL_NS: std::ops::Range<u64> = 20 * MS..400 * MS;

impl World {
    pub(super) fn take_input(
        &mut self,
        node: usize,
        process: &mut Process,
        input: Input,
    ) -> Result<(), Violation> {
        match input {
            Input::Arrived(end, Arrival::Message(packet)) => match end.dialled {
                true => self.on_outbound(node, process, end.conn, packet)?,
                false => self.on_inbound(node, process, end.conn, packet),
            },
            Input::Arrived(end, Arrival::Closed) => match end.dialled {
                true => self.outbound_closed(node, process, end.conn, "closed"),
                false => Self::inbound_closed(process, end.conn),
            },
            Input::Answered(id, answer) => self.answered(node, process, id, answer)?,
            Input::View(version, view) => {
                if version > process.view_version {
                    process.view_version = version;
                    process.view = view;
                    self.reconcile(node, process);
                }
            }
        }
        Ok(())
    }

    /// Handles a packet on an outbound connection.
    fn on_outbound(
        &mut self,
        node: usize,
        process: &mut Process,
        conn: NetConn,
        packet: Packet,
    ) -> Result<(), Violation> {
        let Some(outbound) = process.outbound.get_mut(&conn) else { return Ok(()) };
        if let (false, Packet::Welcome(welcome)) = (outbound.welcomed, &packet) {
            match welcome {
                Welcome::Accepted { .. } => {
                    outbound.welcomed = true;
                    let outbound = *outbound;
                    self.outbound_up(node, process, conn, outbound);
                }
                Welcome::Refused { reason } => {
                    let reason = reason.clone();
                    self.close(EndId { conn, dialled: true });
                    self.outbound_closed(node, process, conn, &reason);
                }
            }
            return Ok(());
        }
        match (outbound.what, packet) {
            (ConnectionPurpose::Stream(attached_volume, member), Packet::FromReplica(message)) => {
                if let Err(why) =
                    process.core.deliver_member_message(attached_volume, member, message)
                {
                    return Err(i10_bounded::invalid_reply(node, &why.to_string()));
                }
            }
            (ConnectionPurpose::Pair(peer), Packet::Grant(grant)) => {
                self.take_grant(node, process, peer, &grant)?;
            }
            (ConnectionPurpose::Pull(pull), Packet::Answer(answer)) => {
                self.count_answer(node, &answer);
                process.core.arrived(ToShard::Answer(pull, answer));
            }
            (ConnectionPurpose::Relay(stripe), Packet::Bytes(bytes)) => {
                if let Err(why) = Self::relay_receives(process, stripe, &bytes) {
                    self.close(EndId { conn, dialled: true });
                    self.outbound_closed(node, process, conn, &why);
                }
            }
            (what, packet) => unreachable!("{what:?} received {packet:?}"),
        }
        Ok(())
    }

    /// Handles the peer's acceptance of an outbound connection.
    fn outbound_up(
        &mut self,
        node: usize,
        process: &mut Process,
        conn: NetConn,
        outbound: OutboundConn,
    ) {
        let now_ns = self.now_ns();
        match outbound.what {
            ConnectionPurpose::Stream(attached_volume, member) => {
                let host = process.hosts.get_mut(&attached_volume);
                if let Some(stream) = host.and_then(|host| host.stream(member)) {
                    stream.link = MemberStreamState::Open(conn);
                    process.core.member_up(
                        attached_volume,
                        member,
                        self.machines[node].clock.ms(now_ns),
                    );
                }
            }
            ConnectionPurpose::Pair(peer) => {
                if let Some(pair) = process.pairs.get_mut(&peer) {
                    pair.open = true;
                    pair.last_seen_ns = now_ns;
                    pair.renew_at_ns = now_ns;
                }
                self.renew_leases(node, process);
            }
            ConnectionPurpose::Pull(pull) => process.core.arrived(ToShard::SourceUp(pull)),
            ConnectionPurpose::Relay(stripe) => Self::relay_up(process, stripe),
        }
    }

    /// Handles the close of an outbound connection.
    pub(super) fn outbound_closed(
        &mut self,
        node: usize,
        process: &mut Process,
        conn: NetConn,
        cause: &str,
    ) {
        let Some(outbound) = process.outbound.remove(&conn) else { return };
        process.needs_turn = true;
        let now_ns = self.now_ns();
        match outbound.what {
            ConnectionPurpose::Stream(attached_volume, member) => {
                let host = process.hosts.get_mut(&attached_volume);
                if let Some(stream) = host.and_then(|host| host.stream(member)) {
                    stream.link =
                        MemberStreamState::Not(now_ns + self.machines[node].rng.within(REDIAL_NS));
                    process.core.member_down(attached_volume, member);
                }
            }
            ConnectionPurpose::Pair(peer) => {
                if let Some(pair) = process.pairs.get_mut(&peer) {
                    pair.conn = None;
                    pair.open = false;
                    pair.dial_at_ns = now_ns + self.machines[node].rng.within(REDIAL_NS);
                    let id = pair.id;
                    process.core.first().disconnected(id);
                }
            }
            ConnectionPurpose::Pull(pull) => {
                process.core.arrived(ToShard::SourceDown(pull, cause.to_owned()));
            }
            ConnectionPurpose::Relay(stripe) => self.relay_down(node, process, stripe),
        }
    }

    fn take_grant(
        &mut self,
        node: usize,
        process: &mut Process,
        peer: usize,
        grant: &LeaseGrant,
    ) -> Result<(), Violation> {
        let Some(pair) = process.pairs.get_mut(&peer) else { return Ok(()) };
        pair.last_seen_ns = self.sched.now_ns();
        let from = pair.id;
        let now_ms = self.time_at(node).boot_ms;
        let update =
            self.with_core(node, process, 0, |core, io| core.granted(now_ms, from, grant, io))?;
        self.broadcast_lease(node, process, update);
        Ok(())
    }
}
