//! The connections that a node makes: streams to the members of its engines'
//! sets, one to each peer for leases, and those of catch-up.

use super::{
    World,
    engine_host::MemberStreamState,
    machine::{ConnectionPurpose, OutboundConn, Process},
    packet::Packet,
    params::MS,
};
use crate::invariants::i12_only_ciphertext::check_encrypted;
use crate::net::{ConnId as NetConn, EndId};
use holdfast_engine::{lease::RENEWALS_PER_LEASE, shard::ServerInput};
use holdfast_replica::PullId;
use holdfast_types::{NodeId, StripeId};
use holdfast_wire::{
    catchup::{CatchUpResponse, CatchUpSource},
    peer::{Hello, HelloPurpose, PROTOCOL_VERSION},
};

/// The timeout for a peer to accept a connection.
const GREETING_NS: u64 = 2000 * MS;

impl World {
    /// Sends on a connection.
    pub(super) fn send(&mut self, end: EndId, packet: Packet) {
        let now_ns = self.now_ns();
        self.trace.note(&[50, end.conn.0 << 1 | u64::from(end.dialled), packet.word()], || {
            let nodes = self.net.nodes_of(end.conn);
            let way = match (nodes, end.dialled) {
                (Some((a, b)), true) => format!("{a} to {b}"),
                (Some((a, b)), false) => format!("{b} to {a}"),
                (None, _) => "nowhere".to_owned(),
            };
            format!("net: {way} on {}: {}", end.conn.0, packet.text())
        });
        if self.params.encrypted.is_some()
            && let Err(violation) = check_encrypted("the wire", packet.payload())
        {
            self.pending_violation.get_or_insert(violation);
        }
        let packet = match &mut self.codec {
            Some(codec) => match codec.pass(end, packet, &mut self.counters) {
                Ok(Some(packet)) => packet,
                Ok(None) => {
                    self.counters.frames_damaged += 1;
                    return self.net.reset(now_ns, end.conn, 10 * MS);
                }
                Err(violation) => {
                    self.pending_violation.get_or_insert(violation);
                    return;
                }
            },
            None => packet,
        };
        self.net.send(now_ns, end, packet);
    }

    pub(super) fn close(&mut self, end: EndId) {
        let now_ns = self.now_ns();
        self.trace.note(&[51, end.conn.0 << 1 | u64::from(end.dialled)], || {
            format!(
                "net: {} is closed by {}",
                end.conn.0,
                if end.dialled { "dialler" } else { "dialled" }
            )
        });
        self.net.close(now_ns, end);
    }

    pub(super) fn dial(
        &mut self,
        node: usize,
        process: &mut Process,
        peer: usize,
        purpose: HelloPurpose,
        what: ConnectionPurpose,
    ) -> NetConn {
        let now_ns = self.now_ns();
        let hello = Hello {
            version: PROTOCOL_VERSION,
            cluster: process.view.cluster(),
            from: self.machines[node].id,
            to: Some(self.machines[peer].id),
            purpose,
        };
        let conn = self.net.dial(now_ns, node, peer, Packet::Hello(hello));
        self.trace.note(&[52, conn.0, node as u64, peer as u64], || {
            format!("net: {node} dials {peer} on {} for {what:?}", conn.0)
        });
        process.outbound.insert(conn, OutboundConn { what, welcomed: false, since_ns: now_ns });
        conn
    }

    pub(super) fn node_of(&self, id: NodeId) -> Option<usize> {
        self.machines.iter().position(|machine| machine.id == id)
    }

    /// Keeps a connection to every peer, and renews the leases that they grant this node.
    pub(super) fn renew_leases(&mut self, node: usize, process: &mut Process) {
        let now_ns = self.now_ns();
        let now_ms = self.machines[node].clock.ms(now_ns);
        let silent_ns = process.core.first().silent_ms() * MS;
        for peer in (0..self.machines.len()).filter(|peer| *peer != node) {
            let pair = *process.pairs.entry(peer).or_default();
            match pair.conn {
                None if now_ns >= pair.dial_at_ns => {
                    let conn = self.dial(
                        node,
                        process,
                        peer,
                        HelloPurpose::Pair,
                        ConnectionPurpose::Pair(peer),
                    );
                    if let Some(pair) = process.pairs.get_mut(&peer) {
                        pair.conn = Some(conn);
                        pair.id = self.machines[peer].id;
                        pair.last_seen_ns = now_ns;
                    }
                }
                Some(conn)
                    if pair.open
                        && now_ns >= pair.renew_at_ns
                        && !process.core.is_stalled(0, now_ns) =>
                {
                    let renew = process.core.first().renewal(now_ms, pair.id);
                    self.send(EndId { conn, dialled: true }, Packet::Renew(renew));
                    let every_ns = self.params.lease_ms * MS / RENEWALS_PER_LEASE;
                    if let Some(pair) = process.pairs.get_mut(&peer) {
                        pair.renew_at_ns = now_ns + every_ns;
                    }
                }
                _ => {}
            }
            let silent = pair.conn.is_some() && now_ns > pair.last_seen_ns + silent_ns;
            if let (true, Some(conn)) = (silent, pair.conn) {
                self.counters.peers_silent += 1;
                self.close(EndId { conn, dialled: true });
                self.outbound_closed(node, process, conn, "silent");
            }
        }
        self.expire_handshakes(node, process);
    }

    fn expire_handshakes(&mut self, node: usize, process: &mut Process) {
        let now_ns = self.now_ns();
        let late: Vec<NetConn> = process
            .outbound
            .iter()
            .filter(|(_, outbound)| !outbound.welcomed && now_ns > outbound.since_ns + GREETING_NS)
            .map(|(conn, _)| *conn)
            .collect();
        for conn in late {
            self.close(EndId { conn, dialled: true });
            self.outbound_closed(node, process, conn, "no answer");
        }
    }

    /// Opens the streams that engines here lack.
    pub(super) fn dial_members(&mut self, node: usize, process: &mut Process) {
        let now_ns = self.now_ns();
        let mut hosts = std::mem::take(&mut process.hosts);
        for (attached_volume, host) in &mut hosts {
            for stream in &mut host.streams {
                let MemberStreamState::Not(at_ns) = stream.link else { continue };
                let known = stream.node == node
                    || process.pairs.get(&stream.node).is_some_and(|pair| pair.open);
                if now_ns < at_ns || !known {
                    continue;
                }
                self.counters.streams_between_shards += u64::from(stream.node == node);
                let purpose = HelloPurpose::Stream { stripe: host.stripe, replica: stream.replica };
                let what = ConnectionPurpose::Stream(*attached_volume, stream.member);
                let conn = self.dial(node, process, stream.node, purpose, what);
                stream.link = MemberStreamState::Dialled(conn);
            }
        }
        process.hosts = hosts;
    }

    /// Connects to a catch-up source on behalf of the replica server.
    pub(super) fn dial_source(
        &mut self,
        node: usize,
        process: &mut Process,
        pull: PullId,
        stripe: StripeId,
        source: CatchUpSource,
    ) {
        match self.node_of(source.node) {
            Some(peer) => {
                let purpose = HelloPurpose::CatchUp { stripe, replica: source.replica };
                self.dial(node, process, peer, purpose, ConnectionPurpose::Pull(pull));
            }
            None => {
                process.core.arrived(ServerInput::SourceDown(pull, "no such node".to_owned()));
                process.needs_turn = true;
            }
        }
    }

    /// Returns the connection that carries a catch-up pull.
    pub(super) fn conn_of(process: &Process, pull: PullId) -> Option<NetConn> {
        let of = |outbound: &OutboundConn| outbound.what == ConnectionPurpose::Pull(pull);
        process.outbound.iter().find(|(_, outbound)| of(outbound)).map(|(conn, _)| *conn)
    }

    pub(super) fn count_answer(&mut self, node: usize, answer: &CatchUpResponse) {
        match answer {
            CatchUpResponse::Slots { slots, .. } => {
                self.watch_patches(node, slots);
                self.counters.pulls_by_slots += u64::from(!slots.is_empty());
            }
            CatchUpResponse::Records { records, .. } => {
                self.counters.pulls_by_records += u64::from(!records.is_empty());
            }
            CatchUpResponse::Opened(_) | CatchUpResponse::Failed(_) => {}
        }
    }
}
