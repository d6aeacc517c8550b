//! A node's NBD server. It runs the production handshake and transmission code for each client,
//! with the simulated network as the socket and an attached volume as the device.
//!
//! Received bytes wait in a connection's `unread`, as in a socket's receive buffer. As with
//! `poll(2)`, a hangup is visible before the preceding bytes have been read. Connections are polled
//! in a different order in each turn, and one is sometimes skipped, so that writes on a newer
//! connection can overtake those on an older one.

use super::{World, machine::Process, packet::Packet, params::SECOND, relay::is_offered};
use crate::net::{ConnId as NetConn, EndId};
use holdfast_block::PeerProbe;
use holdfast_block::{BlockDevice, Geometry};
use holdfast_engine::{core::REQUEST_BYTES_MAX, shard::RequestQueue};
use holdfast_frontend::{
    Export, Exports,
    nbd::{ConnectionEnd, Connections, HandshakeProgress, Negotiated, Negotiation, Transmission},
};
use holdfast_io::{BufPool, net::Hangup};
use holdfast_meta::{Catalogue, StripeRef};
use holdfast_types::{BLOCK_BYTES, NodeId, StripeId};
use std::{
    cell::Cell,
    io::Read,
    rc::Rc,
    task::{Context, Waker},
    time::Instant,
};

/// How long a client may wait for a volume that is attached here but not yet served.
const ADMISSION_NS: u64 = 10 * SECOND;
/// Options that a client may send: the simulated ones send three.
const OPTIONS_MAX: u32 = 16;
/// One in this many connections is skipped in a turn.
const LEFT_OUT_EVERY: u64 = 8;
/// The most bytes that one poll reads. A large write takes several polls.
const READ_BYTES_MAX: usize = 96 << 10;
/// The most bytes in one send.
const SEND_BYTES_MAX: usize = 64 << 10;

/// The client's hangup state, as the node's kernel sees it.
#[derive(Debug)]
pub(super) struct SimPeer(Cell<Hangup>);

impl PeerProbe for SimPeer {
    fn hangup(&self) -> Hangup {
        self.0.get()
    }
}

/// A connection of a client.
pub(super) struct Frontend {
    peer: Rc<SimPeer>,
    unread: Vec<u8>,
    stage: Stage,
}

enum Stage {
    Handshake(Negotiation),
    /// The client waits for its volume to be served.
    Waiting(Box<WaitingClient>),
    Serving(Box<Transmission>),
}

/// A client that has asked for a volume.
struct WaitingClient {
    negotiated: Negotiated,
    stripe: StripeId,
    since_ns: u64,
    /// The final handshake reply, which is sent once the volume is served.
    welcome: Vec<u8>,
}

enum PollOutcome {
    Nothing,
    Moved,
    /// The connection must be closed.
    Over,
}

impl Frontend {
    /// Returns the state of a newly accepted connection.
    pub(super) fn new() -> Self {
        Self {
            peer: Rc::new(SimPeer(Cell::new(Hangup::No))),
            unread: Vec::new(),
            stage: Stage::Handshake(Negotiation::new(OPTIONS_MAX)),
        }
    }

    /// Returns the state of a relay's connection, which skips the NBD handshake.
    pub(super) fn of_node(
        negotiated: &Negotiated,
        device: Rc<dyn BlockDevice>,
        connections: &Connections,
        pool: BufPool,
    ) -> Self {
        let peer = Rc::new(SimPeer(Cell::new(Hangup::No)));
        let transmission = Transmission::new(negotiated, device, connections, peer.clone(), pool);
        Self { peer, unread: Vec::new(), stage: Stage::Serving(Box::new(transmission)) }
    }

    pub(super) fn received(&mut self, bytes: &[u8]) {
        self.unread.extend_from_slice(bytes);
    }

    /// Records that the client has closed its end. The process notices at its next poll.
    pub(super) fn hang_up(&self, conn: NetConn) {
        // Half of the clients only shut down their sending side, and could still read.
        self.peer.0.set(if conn.0.is_multiple_of(2) { Hangup::Half } else { Hangup::Full });
    }

    /// Returns whether received bytes or a hangup are waiting to be handled.
    fn waits(&self) -> bool {
        let leaves = match &self.stage {
            Stage::Serving(transmission) => transmission.leaving().is_some(),
            Stage::Handshake(_) | Stage::Waiting(..) => false,
        };
        !leaves && (!self.unread.is_empty() || self.peer.hangup() != Hangup::No)
    }

    fn waits_for(&self) -> Option<(StripeId, u64)> {
        match &self.stage {
            Stage::Waiting(waiting) => Some((waiting.stripe, waiting.since_ns)),
            Stage::Handshake(_) | Stage::Serving(_) => None,
        }
    }
}

/// The volumes that a node serves, according to its view of the catalogue.
struct SimExports<'a> {
    view: &'a Catalogue,
    me: NodeId,
}

impl SimExports<'_> {
    fn volumes(&self) -> impl Iterator<Item = StripeRef<'_>> {
        self.view.stripes().filter(|volume| is_offered(self.view, *volume, self.me))
    }
}

impl Exports for SimExports<'_> {
    fn list(&self) -> Vec<Export> {
        let export = |stripe: StripeRef<'_>| Export {
            name: stripe.volume.name.to_string(),
            description: String::new(),
            geometry: geometry(stripe.volume.size_bytes, stripe.volume.logical_block_bytes),
        };
        self.volumes().map(export).collect()
    }
}

/// Returns the geometry that is advertised to clients.
pub(super) fn geometry(size_bytes: u64, logical_block_bytes: u32) -> Geometry {
    Geometry {
        size_bytes,
        logical_block_bytes,
        preferred_block_bytes: BLOCK_BYTES as u32,
        max_request_bytes: REQUEST_BYTES_MAX,
        read_only: false,
    }
}

impl World {
    /// Polls this node's client connections, and returns whether any made progress.
    pub(super) fn serve_clients(&mut self, node: usize, process: &mut Process) -> bool {
        let mut conns: Vec<NetConn> = process.frontends.keys().copied().collect();
        if conns.is_empty() {
            return false;
        }
        let first = self.turns as usize % conns.len();
        conns.rotate_left(first);
        let mut any = false;
        for conn in conns {
            let Some(mut frontend) = process.frontends.remove(&conn) else { continue };
            let left_out = self.turns.wrapping_add(conn.0).is_multiple_of(LEFT_OUT_EVERY);
            let outcome = match left_out && frontend.waits() {
                true => {
                    process.needs_turn = true;
                    PollOutcome::Nothing
                }
                false => self.poll_conn(node, process, conn, &mut frontend),
            };
            any |= !matches!(outcome, PollOutcome::Nothing);
            match outcome {
                PollOutcome::Nothing | PollOutcome::Moved => {
                    process.frontends.insert(conn, frontend);
                }
                PollOutcome::Over => self.close(EndId { conn, dialled: false }),
            }
        }
        any
    }

    fn poll_conn(
        &mut self,
        node: usize,
        process: &mut Process,
        conn: NetConn,
        frontend: &mut Frontend,
    ) -> PollOutcome {
        if frontend.peer.hangup() == Hangup::Full {
            self.trace.note(&[74, node as u64, conn.0], || {
                format!("{node}: the client on {} is gone", conn.0)
            });
            return PollOutcome::Over;
        }
        match &mut frontend.stage {
            Stage::Handshake(negotiation) => {
                if frontend.unread.is_empty() && frontend.peer.hangup() != Hangup::No {
                    return PollOutcome::Over;
                }
                negotiation.received(&std::mem::take(&mut frontend.unread));
                self.negotiate(node, process, conn, frontend)
            }
            Stage::Waiting(waiting) => {
                let WaitingClient { negotiated, stripe, welcome, .. } = &mut **waiting;
                let Some(device) = process.device(*stripe, &negotiated.geometry) else {
                    return PollOutcome::Nothing;
                };
                let welcome = std::mem::take(welcome);
                self.send(EndId { conn, dialled: false }, Packet::Bytes(welcome));
                let connections = process.connections.entry(*stripe).or_default();
                let peer: Rc<SimPeer> = Rc::clone(&frontend.peer);
                let pool = self.pool.clone();
                let transmission = Transmission::new(negotiated, device, connections, peer, pool);
                self.trace.note(&[75, node as u64, conn.0], || {
                    format!("{node}: {stripe} for the client on {}", conn.0)
                });
                frontend.stage = Stage::Serving(Box::new(transmission));
                PollOutcome::Moved
            }
            Stage::Serving(transmission) => {
                let now = self.time_at(node).instant;
                let mut told = Vec::new();
                let result =
                    transmit(transmission, &mut frontend.unread, &frontend.peer, now, &mut told);
                let any = !told.is_empty();
                for piece in told {
                    self.send(EndId { conn, dialled: false }, Packet::Bytes(piece));
                }
                match result {
                    Ok(moved) if moved || any => PollOutcome::Moved,
                    Ok(_) => PollOutcome::Nothing,
                    Err(end) => {
                        self.trace.note(&[76, node as u64, conn.0], || {
                            format!("{node}: the connection {} ends: {end}", conn.0)
                        });
                        PollOutcome::Over
                    }
                }
            }
        }
    }

    /// Advances a connection's handshake.
    fn negotiate(
        &mut self,
        node: usize,
        process: &Process,
        conn: NetConn,
        frontend: &mut Frontend,
    ) -> PollOutcome {
        let Stage::Handshake(negotiation) = &mut frontend.stage else {
            return PollOutcome::Nothing;
        };
        let exports = SimExports { view: &process.view, me: self.machines[node].id };
        let progress = loop {
            if let Some(progress) = negotiation.step(&exports) {
                break progress;
            }
        };
        let output = negotiation.output().to_vec();
        negotiation.sent();
        let any = !output.is_empty();
        if let HandshakeProgress::Done(negotiated) = progress {
            let name = |stripe: &StripeRef<'_>| stripe.volume.name.as_str() == negotiated.export;
            let Some(stripe) = exports.volumes().find(name).map(|stripe| stripe.id) else {
                return PollOutcome::Over;
            };
            let since_ns = self.now_ns();
            let waiting = WaitingClient { negotiated, stripe, since_ns, welcome: output };
            frontend.stage = Stage::Waiting(Box::new(waiting));
            return PollOutcome::Moved;
        }
        if any {
            self.send(EndId { conn, dialled: false }, Packet::Bytes(output));
        }
        match progress {
            HandshakeProgress::StartTls => unreachable!("no TLS is offered"),
            HandshakeProgress::NeedMore if any => PollOutcome::Moved,
            HandshakeProgress::NeedMore => PollOutcome::Nothing,
            HandshakeProgress::Done(_)
            | HandshakeProgress::End(_)
            | HandshakeProgress::Undecided(_) => PollOutcome::Over,
        }
    }

    /// Disconnects waiting clients that have timed out, or whose volume is no longer served here.
    pub(super) fn expire_waiting(&mut self, node: usize, process: &mut Process) {
        let (now_ns, me) = (self.now_ns(), self.machines[node].id);
        let here = |id| {
            let volume = process.view.stripe(id);
            volume.is_some_and(|volume| is_offered(&process.view, volume, me))
        };
        let late: Vec<NetConn> = process
            .frontends
            .iter()
            .filter(|(_, frontend)| match frontend.waits_for() {
                Some((id, since_ns)) => now_ns > since_ns + ADMISSION_NS || !here(id),
                None => false,
            })
            .map(|(conn, _)| *conn)
            .collect();
        for conn in late {
            process.frontends.remove(&conn);
            self.close(EndId { conn, dialled: false });
        }
    }
}

/// Runs one iteration of a connection's transmission loop, and returns whether it made progress.
fn transmit(
    transmission: &mut Transmission,
    unread: &mut Vec<u8>,
    peer: &SimPeer,
    now: Instant,
    told: &mut Vec<Vec<u8>>,
) -> Result<bool, ConnectionEnd> {
    let cx = &mut Context::from_waker(Waker::noop());
    transmission.apply_directive(cx);
    if transmission.session().is_closed() {
        return Err(ConnectionEnd::SessionClosed);
    }
    let mut moved = transmission.complete();
    if moved {
        transmission.apply_directive(cx);
    }
    while transmission.has_output() {
        let (pieces, total) = transmission.gather();
        let sent = total.min(SEND_BYTES_MAX);
        let mut bytes = Vec::with_capacity(total);
        for piece in pieces.iter() {
            bytes.extend_from_slice(piece);
        }
        drop(pieces);
        bytes.truncate(sent);
        transmission.sent(sent);
        told.push(bytes);
    }
    if transmission.is_full() {
        moved |= transmission.take_requests(now)?;
    }
    let mut left = READ_BYTES_MAX;
    while left > 0 && !unread.is_empty() {
        if transmission.is_full() || transmission.leaving().is_some() {
            break;
        }
        let mut bytes = &unread[..unread.len().min(left)];
        let read = bytes.read_vectored(&mut transmission.read_buffers()).unwrap_or_default();
        transmission.received(read);
        unread.drain(..read);
        left -= read;
        moved = true;
        transmission.take_requests(now)?;
    }
    if unread.is_empty() && peer.hangup() != Hangup::No && transmission.leaving().is_none() {
        transmission.hang_up();
        transmission.leave(ConnectionEnd::Closed);
        moved = true;
    }
    match transmission.ended() {
        Some(end) => Err(end),
        None => Ok(moved || transmission.has_output()),
    }
}

impl Process {
    /// Returns the volume's request queue, once it serves at least the size advertised in `told`.
    pub(super) fn request_queue(
        &self,
        stripe: StripeId,
        told: &Geometry,
    ) -> Option<Rc<RequestQueue>> {
        let attached_volume = self
            .core
            .attached_volume_of(stripe)
            .filter(|attached_volume| self.core.is_serving(*attached_volume))?;
        let request_queue = self.core.request_queue(attached_volume)?;
        (request_queue.geometry().size_bytes >= told.size_bytes).then(|| Rc::clone(request_queue))
    }
}
