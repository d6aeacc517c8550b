//! Connections that a node accepts from peers: handshakes, engine streams, leases and catch-up.
//! Client connections are in `frontend`.

use super::{
    World,
    frontend::Frontend,
    machine::{InboundConn, Process},
    packet::Packet,
};
use crate::net::{ConnId as NetConn, EndId};
use holdfast_engine::shard::ServerInput;
use holdfast_replica::ConnId;
use holdfast_wire::peer::{Hello, HelloPurpose, PROTOCOL_VERSION, Welcome};

impl World {
    /// Handles a packet on an inbound connection.
    pub(super) fn on_inbound(
        &mut self,
        node: usize,
        process: &mut Process,
        conn: NetConn,
        packet: Packet,
    ) {
        let now_ms = self.machines[node].clock.ms(self.now_ns());
        let Some(inbound) = process.inbound.get(&conn).copied() else {
            match packet {
                Packet::Hello(hello) => self.greet(node, process, conn, &hello),
                Packet::Knock => {
                    process.frontends.insert(conn, Frontend::new());
                }
                Packet::Bytes(bytes) => {
                    if let Some(frontend) = process.frontends.get_mut(&conn) {
                        frontend.received(&bytes);
                    }
                }
                // This node has already closed the connection.
                _ => {}
            }
            return;
        };
        match (inbound, packet) {
            (InboundConn::Pair(from), Packet::Renew(renew)) => {
                let grant = process.core.first().grant(now_ms, from, &renew);
                self.counters.fences_listed += grant.fenced.len() as u64;
                self.send(EndId { conn, dialled: false }, Packet::Grant(grant));
            }
            (InboundConn::Stream(_), Packet::ToReplica(message)) => {
                process.core.arrived(ServerInput::Message(ConnId(conn.0), message));
            }
            (InboundConn::Source, Packet::Question(question)) => {
                process.core.arrived(ServerInput::Question(ConnId(conn.0), question));
            }
            (inbound, packet) => unreachable!("{inbound:?} received {packet:?}"),
        }
    }

    /// Handles the close of an inbound connection.
    pub(super) fn inbound_closed(process: &mut Process, conn: NetConn) {
        if let Some(frontend) = process.frontends.get(&conn) {
            // The client may have hung up before the connection was accepted.
            frontend.hang_up(conn);
        }
        match process.inbound.remove(&conn) {
            Some(InboundConn::Stream(_) | InboundConn::Source) => {
                process.core.arrived(ServerInput::Closed(ConnId(conn.0)));
            }
            Some(InboundConn::Pair(_)) | None => {}
        }
    }

    fn greet(&mut self, node: usize, process: &mut Process, conn: NetConn, hello: &Hello) {
        let me = self.machines[node].id;
        let wanted = hello.version == PROTOCOL_VERSION && hello.to == Some(me);
        let (id, from) = (ConnId(conn.0), hello.from);
        let taken = match hello.purpose {
            _ if !wanted => Err("wrong node or protocol version".to_owned()),
            HelloPurpose::Pair => Ok(InboundConn::Pair(from)),
            HelloPurpose::Stream { stripe, replica } => process
                .core
                .accept(id, stripe, replica)
                .open_stream(id, stripe, replica, from)
                .map(|()| InboundConn::Stream(replica))
                .map_err(|refusal| refusal.to_string()),
            HelloPurpose::CatchUp { stripe, replica } => process
                .core
                .accept(id, stripe, replica)
                .open_source(id, stripe, replica, from, hello.version)
                .map(|()| InboundConn::Source)
                .map_err(|refusal| refusal.to_string()),
            HelloPurpose::Volume { stripe } => {
                let end = EndId { conn, dialled: false };
                return match self.admit_relay(node, process, conn, from, stripe) {
                    Ok(()) => self.send(end, Packet::Welcome(Welcome::Accepted { node: me })),
                    Err(reason) => self.refuse(end, reason),
                };
            }
            HelloPurpose::Meta | HelloPurpose::Reserved { .. } => {
                Err("the control plane is elsewhere".to_owned())
            }
        };
        let end = EndId { conn, dialled: false };
        match taken {
            Ok(inbound) => {
                process.inbound.insert(conn, inbound);
                self.send(end, Packet::Welcome(Welcome::Accepted { node: me }));
            }
            Err(reason) => self.refuse(end, reason),
        }
    }

    fn refuse(&mut self, end: EndId, reason: String) {
        self.send(end, Packet::Welcome(Welcome::Refused { reason }));
        self.close(end);
    }
}
