//! Relays, which forward their clients' requests to the engine's node, and engine moves during
//! which clients stay connected.
//!
//! The process's turns do the work of the node's tasks around the production [`Relay`] and
//! connections. This applies only to clusters with `ClusterParams::relays`.

use super::{
    World,
    frontend::{Frontend, geometry},
    machine::{ConnectionPurpose, Process},
    packet::Packet,
    params::MS,
};
use crate::net::{ConnId as NetConn, EndId};
use holdfast_block::{ArrivalOrder, BlockDevice, ClientIdentity, Geometry};
use holdfast_frontend::{
    Relay,
    nbd::{Connections, Contexts, Mode, Negotiated},
};
use holdfast_meta::{Catalogue, Command, StripeRef};
use holdfast_types::{Epoch, NodeId, StripeId};
use holdfast_wire::peer::HelloPurpose;
use std::{
    collections::BTreeMap,
    io::Read,
    pin::pin,
    rc::Rc,
    task::{Context, Waker},
};

/// The delay before a refused or disconnected relay reconnects.
const REDIAL_NS: std::ops::Range<u64> = 5 * MS..200 * MS;
/// The longest that a moving engine waits for its requests in flight.
const PAUSE_NS: u64 = 1000 * MS;
/// The longest that a moving engine then waits for the catalogue to name the new node.
const AGREE_NS: u64 = 2000 * MS;
/// The delay before a failed move is retried.
const MOVE_RETRY_NS: u64 = 500 * MS;
/// Bytes that are sent at once.
const SEND_BYTES_MAX: usize = 64 << 10;

/// The relays and pending engine moves of a process.
#[derive(Default)]
pub(super) struct RelayState {
    relayed: BTreeMap<StripeId, RelayedVolume>,
    /// The device that each volume's clients currently use.
    offered: BTreeMap<StripeId, Rc<dyn BlockDevice>>,
    /// Nodes that relay to an engine here, each with one connection.
    nodes: BTreeMap<(StripeId, NodeId), Connections>,
    leaving: BTreeMap<StripeId, PendingHandOver>,
}

/// A volume that is relayed here.
struct RelayedVolume {
    relay: Rc<Relay>,
    engine: NodeId,
    conn: Option<NetConn>,
    dial_at_ns: u64,
}

/// An engine move that is in progress or waiting for a retry.
struct PendingHandOver {
    to: NodeId,
    epoch: Epoch,
    step: HandOverStep,
    until_ns: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HandOverStep {
    /// The clients are paused, and their requests in flight are completing.
    Pausing,
    /// The handover has been proposed to the metadata group.
    Asking,
    /// The move failed, and the engine serves until the next attempt.
    Resting,
}

impl Process {
    /// Returns the device for a volume's local clients: the engine's request queue or a relay.
    pub(super) fn device(
        &self,
        stripe: StripeId,
        advertised: &Geometry,
    ) -> Option<Rc<dyn BlockDevice>> {
        if let Some(request_queue) = self.request_queue(stripe, advertised) {
            return Some(request_queue);
        }
        let relayed = self.routes.relayed.get(&stripe)?;
        let relay: Rc<dyn BlockDevice> = relayed.relay.clone();
        (relay.geometry().size_bytes >= advertised.size_bytes).then_some(relay)
    }

    /// Returns the connection over which this node relays a volume.
    pub(super) fn relay_conn(&self, stripe: StripeId) -> Option<NetConn> {
        self.routes.relayed.get(&stripe)?.conn
    }

    fn is_leaving(&self, stripe: StripeId) -> bool {
        let leaving = self.routes.leaving.get(&stripe);
        leaving.is_some_and(|leaving| leaving.step != HandOverStep::Resting)
    }
}

/// Whether a node serves a volume to clients.
pub(super) fn is_offered(view: &Catalogue, stripe: StripeRef<'_>, node: NodeId) -> bool {
    stripe.volume.attached.is_some_and(|at| at.node == node)
        || view.relays(stripe.id.volume()).any(|relays| relays == node)
}

impl World {
    /// Starts and stops relays and engine moves to match the catalogue.
    pub(super) fn follow_routes(&mut self, node: usize, process: &mut Process) {
        if !self.params.relays {
            return;
        }
        let (view, me) = (Rc::clone(&process.view), self.machines[node].id);
        for stripe in view.stripes() {
            let Some(at) = stripe.volume.attached.filter(|_| is_offered(&view, stripe, me)) else {
                self.disconnect_clients(process, stripe.id);
                continue;
            };
            let geometry = geometry(stripe.volume.size_bytes, stripe.volume.logical_block_bytes);
            match process.routes.relayed.get_mut(&stripe.id) {
                Some(relayed) => {
                    relayed.relay.set_geometry(geometry);
                    if std::mem::replace(&mut relayed.engine, at.node) != at.node {
                        self.hang_up_relay(process, stripe.id);
                    }
                }
                None if at.node != me => {
                    // This id is unique, because a node creates at most one relay for a volume per
                    // turn.
                    let client = (node as u64 + 1) << 48 | self.turns;
                    let identity = ClientIdentity { client, generation: 0 };
                    let relay = Relay::new(self.pool.clone(), geometry, identity);
                    let relayed =
                        RelayedVolume { relay, engine: at.node, conn: None, dial_at_ns: 0 };
                    process.routes.relayed.insert(stripe.id, relayed);
                }
                None => {}
            }
            if at.node == me {
                self.begin_leaving(process, &view, stripe);
            } else {
                process.routes.leaving.remove(&stripe.id);
            }
        }
    }

    /// Disconnects all clients and relays of a volume that was detached or attached elsewhere.
    fn disconnect_clients(&mut self, process: &mut Process, stripe: StripeId) {
        self.hang_up_relay(process, stripe);
        process.routes.relayed.remove(&stripe);
        process.routes.leaving.remove(&stripe);
        if process.routes.offered.remove(&stripe).is_some()
            && let Some(clients) = process.connections.remove(&stripe)
        {
            clients.close();
        }
        self.close_nodes(process, stripe);
    }

    fn close_nodes(&mut self, process: &mut Process, stripe: StripeId) {
        let gone = process.routes.nodes.extract_if(.., |(of, _), _| *of == stripe);
        gone.for_each(|(_, connections)| connections.close());
        process.needs_turn = true;
    }

    /// Closes a relay's connection, so that it reconnects.
    fn hang_up_relay(&mut self, process: &mut Process, stripe: StripeId) {
        let Some(relayed) = process.routes.relayed.get_mut(&stripe) else { return };
        relayed.dial_at_ns = 0;
        if let Some(conn) = relayed.conn.take() {
            relayed.relay.core().borrow_mut().disconnected();
            process.outbound.remove(&conn);
            self.close(EndId { conn, dialled: true });
        }
    }

    /// Pauses the clients of a local engine that the catalogue wants to move.
    fn begin_leaving(&mut self, process: &mut Process, view: &Catalogue, stripe: StripeRef<'_>) {
        let serves = process
            .core
            .attached_volume_of(stripe.id)
            .filter(|attached_volume| process.core.is_serving(*attached_volume));
        let Some(to) = view.moves_to(stripe.id.volume()).filter(|_| serves.is_some()) else {
            return;
        };
        let reached = self.node_of(to).and_then(|to| process.pairs.get(&to));
        if !reached.is_some_and(|pair| pair.open) || process.routes.leaving.contains_key(&stripe.id)
        {
            return;
        }
        process.connections.entry(stripe.id).or_default().pause();
        let nodes = process.routes.nodes.iter().filter(|((of, _), _)| *of == stripe.id);
        nodes.for_each(|(_, connections)| connections.stop());
        let until_ns = self.now_ns() + PAUSE_NS;
        let leaving = PendingHandOver {
            to,
            epoch: stripe.volume.epoch,
            step: HandOverStep::Pausing,
            until_ns,
        };
        process.routes.leaving.insert(stripe.id, leaving);
        process.needs_turn = true;
    }

    /// Advances the pending engine moves.
    fn advance_moves(&mut self, node: usize, process: &mut Process) {
        let now_ns = self.now_ns();
        for stripe in process.routes.leaving.keys().copied().collect::<Vec<_>>() {
            let clients = process.connections.entry(stripe).or_default().clone();
            let is_at_rest = is_ready(clients.quiesced())
                && process
                    .routes
                    .nodes
                    .iter()
                    .filter(|((of, _), _)| *of == stripe)
                    .all(|(_, connections)| connections.is_empty());
            let Some(leaving) = process.routes.leaving.get_mut(&stripe) else { continue };
            let late = now_ns >= leaving.until_ns;
            match leaving.step {
                HandOverStep::Pausing if is_at_rest => {
                    (leaving.step, leaving.until_ns) = (HandOverStep::Asking, now_ns + AGREE_NS);
                    let (to, epoch) = (leaving.to, leaving.epoch);
                    self.ask(
                        node,
                        process,
                        Command::HandOver { volume: stripe.volume(), epoch, to },
                        None,
                    );
                }
                HandOverStep::Pausing | HandOverStep::Asking if late => {
                    self.abandon_move(process, stripe)
                }
                HandOverStep::Resting if late => drop(process.routes.leaving.remove(&stripe)),
                _ => {}
            }
        }
    }

    /// Abandons a move until the next attempt.
    fn abandon_move(&mut self, process: &mut Process, stripe: StripeId) {
        let now_ns = self.now_ns();
        if let Some(leaving) = process.routes.leaving.get_mut(&stripe) {
            (leaving.step, leaving.until_ns) = (HandOverStep::Resting, now_ns + MOVE_RETRY_NS);
        }
        // Offering the device again resumes the clients.
        process.routes.offered.remove(&stripe);
        process.routes.nodes.retain(|(of, _), _| *of != stripe);
        process.needs_turn = true;
    }

    /// Handles a catalogue update that moves the engine to another node while its clients stay
    /// connected.
    pub(super) fn engine_moved(&mut self, volume: &holdfast_meta::VolumeSummary) {
        let to = volume.attached.and_then(|at| self.node_of(at.node));
        if let (Some(index), Some(to)) = (self.volume_of(volume.id), to) {
            self.counters.engines_moved += u64::from(self.volumes[index].home != to);
            self.volumes[index].home = to;
        }
    }

    /// Handles the metadata group's reply to a handover.
    pub(super) fn handed_over(&mut self, process: &mut Process, stripe: StripeId, accepted: bool) {
        if !accepted && process.is_leaving(stripe) {
            self.abandon_move(process, stripe);
        }
    }

    /// Switches clients to the current device, and sends the relays' output. Returns whether
    /// anything made progress.
    pub(super) fn run_relays(&mut self, node: usize, process: &mut Process) -> bool {
        if !self.params.relays {
            return false;
        }
        self.advance_moves(node, process);
        let mut moved = self.offer(process);
        let me = self.machines[node].id;
        let volumes: Vec<StripeId> = process.routes.relayed.keys().copied().collect();
        for stripe in volumes {
            let Some(relayed) = process.routes.relayed.get(&stripe) else { continue };
            // The relay is unused once its clients have switched to the local engine.
            if relayed.engine == me
                && relayed.relay.core().borrow().is_idle()
                && Rc::strong_count(&relayed.relay) == 1
            {
                self.hang_up_relay(process, stripe);
                process.routes.relayed.remove(&stripe);
                continue;
            }
            let Some(conn) = relayed.conn.filter(|conn| process.outbound[conn].welcomed) else {
                continue;
            };
            let relay = relayed.relay.clone();
            loop {
                let mut core = relay.core().borrow_mut();
                let (pieces, total) = core.gather();
                if total == 0 {
                    break;
                }
                let mut bytes: Vec<u8> = pieces.iter().flat_map(|piece| piece.to_vec()).collect();
                drop(pieces);
                bytes.truncate(SEND_BYTES_MAX);
                core.sent(bytes.len());
                drop(core);
                self.send(EndId { conn, dialled: true }, Packet::Bytes(bytes));
                moved = true;
            }
        }
        moved
    }

    fn offer(&mut self, process: &mut Process) -> bool {
        let mut any = false;
        for stripe in process.connections.keys().copied().collect::<Vec<_>>() {
            let advertised = geometry(0, 0);
            let Some(device) = process.device(stripe, &advertised) else { continue };
            let offered = process.routes.offered.get(&stripe);
            if process.is_leaving(stripe) && process.request_queue(stripe, &advertised).is_some()
                || offered.is_some_and(|offered| Rc::ptr_eq(offered, &device))
            {
                continue;
            }
            process.connections.entry(stripe).or_default().resume_with(device.clone());
            process.routes.offered.insert(stripe, device);
            any = true;
        }
        any
    }

    /// Connects relays to the nodes of their engines.
    pub(super) fn dial_engines(&mut self, node: usize, process: &mut Process) {
        let now_ns = self.now_ns();
        let waits =
            |relayed: &RelayedVolume| relayed.conn.is_none() && now_ns >= relayed.dial_at_ns;
        let relayed = process.routes.relayed.iter().filter(|(_, relayed)| waits(relayed));
        let wanted: Vec<_> = relayed.map(|(stripe, relayed)| (*stripe, relayed.engine)).collect();
        for (stripe, engine) in wanted {
            let Some(peer) = self.node_of(engine) else { continue };
            let purpose = HelloPurpose::Volume { stripe };
            let conn = self.dial(node, process, peer, purpose, ConnectionPurpose::Relay(stripe));
            if let Some(relayed) = process.routes.relayed.get_mut(&stripe) {
                relayed.conn = Some(conn);
            }
        }
    }

    /// Tells a relay that the engine's node has accepted its connection.
    pub(super) fn relay_up(process: &mut Process, stripe: StripeId) {
        if let Some(relayed) = process.routes.relayed.get(&stripe) {
            relayed.relay.core().borrow_mut().connected();
        }
    }

    /// Tells a relay that its connection was refused or lost, and schedules a retry.
    pub(super) fn relay_down(&mut self, node: usize, process: &mut Process, stripe: StripeId) {
        let at_ns = self.now_ns() + self.machines[node].rng.within(REDIAL_NS);
        if let Some(relayed) = process.routes.relayed.get_mut(&stripe) {
            relayed.relay.core().borrow_mut().disconnected();
            (relayed.conn, relayed.dial_at_ns) = (None, at_ns);
        }
    }

    /// Passes bytes from the engine's node to a relay.
    pub(super) fn relay_receives(
        process: &mut Process,
        stripe: StripeId,
        bytes: &[u8],
    ) -> Result<(), String> {
        let Some(relayed) = process.routes.relayed.get(&stripe) else { return Ok(()) };
        let mut core = relayed.relay.core().borrow_mut();
        let mut left = bytes;
        while !left.is_empty() {
            let read = left.read_vectored(&mut core.read_buffers()).unwrap_or_default();
            core.received(read).map_err(|broken| broken.0.to_owned())?;
        }
        Ok(())
    }

    /// Accepts or refuses a relay's connection to a local engine.
    pub(super) fn admit_relay(
        &mut self,
        node: usize,
        process: &mut Process,
        conn: NetConn,
        from: NodeId,
        stripe: StripeId,
    ) -> Result<(), String> {
        let me = self.machines[node].id;
        let known = process.view.stripe(stripe);
        let here = known.is_some_and(|known| known.volume.attached.is_some_and(|at| at.node == me));
        let relays =
            from == me || process.view.relays(stripe.volume()).any(|relays| relays == from);
        let advertised = geometry(0, 0);
        let request_queue = process.request_queue(stripe, &advertised).filter(|_| here && relays);
        let Some(request_queue) = request_queue.filter(|_| !process.is_leaving(stripe)) else {
            return Err("the volume is not served here, or not to that node".to_owned());
        };
        let geometry = Geometry { size_bytes: u64::MAX, ..request_queue.geometry() };
        let negotiated = Negotiated {
            export: stripe.to_string(),
            geometry,
            mode: Mode::Extended,
            contexts: Contexts { allocation: true },
            by_node: true,
            arrival: ArrivalOrder::next(),
            leftover: Vec::new(),
        };
        let connections = Connections::new();
        // Requests on the relay's previous connection must not execute after those on this one.
        if let Some(older) = process.routes.nodes.insert((stripe, from), connections.clone()) {
            older.close();
        }
        let frontend =
            Frontend::of_node(&negotiated, request_queue, &connections, self.pool.clone());
        process.frontends.insert(conn, frontend);
        self.counters.relays_admitted += 1;
        Ok(())
    }
}

/// Polls a future once, and returns whether it has completed.
fn is_ready(future: impl Future<Output = ()>) -> bool {
    pin!(future).poll(&mut Context::from_waker(Waker::noop())).is_ready()
}
