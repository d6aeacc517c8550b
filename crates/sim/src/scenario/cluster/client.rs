//! Simulated clients. Each reads and writes a few blocks of one volume through some node, and
//! records the times and results of its requests, which `replies` checks. When a connection is
//! lost, the outcome of its writes is unknown. They are decided once the node knows of the loss and
//! the client's first write on a newer connection is acknowledged: they must not take effect after
//! that write.

mod identify;
mod replies;
pub(super) mod steady;

use super::{
    SimEvent, World,
    machine::MachineState,
    nbd_client::{ClientEvent, NbdClientState},
    packet::{ByteRange, ClientOp, Packet},
    params::MS,
    relay::is_offered,
};
use crate::{
    invariants::{Invariant::I9NoSilentCorruption, Violation},
    model::WriteId,
    net::{Arrival, ConnId as NetConn, EndId},
    rng::SimRng,
};
use holdfast_frontend::nbd::Mode;
use holdfast_types::{BLOCK_BYTES, BlockNo, BlockRange, SLOT_BLOCKS};
use std::collections::BTreeMap;
use steady::SteadyLoad;

/// The maximum number of requests in flight that are not reads.
const WRITES_MAX: usize = 2;
/// The delay before a client reconnects.
const RETRY_NS: std::ops::Range<u64> = 10 * MS..150 * MS;
/// The range of the clients' timeouts.
const MAX_WAIT_NS: std::ops::Range<u64> = 400 * MS..4000 * MS;
/// The blocks that all clients contend for. They span the first slot boundary.
const HOT_BLOCKS: std::ops::Range<u64> = 12..20;
/// Whole slots, written at once now and then.
const BULK_SLOTS: std::ops::Range<u64> = 2..6;
/// Blocks from here on are written and discarded in larger pieces, and read less.
pub(super) const COLD_BLOCKS_FROM: u64 = 112;
/// The maximum length of a request in that area.
const COLD_BLOCKS_MAX: u64 = 24;
/// The percentage of discards and block status requests that go to that area.
const COLD_PERCENT: u32 = 60;
/// The percentage of requests that cover whole blocks, on volumes with smaller logical blocks.
const WHOLE_PERCENT: u32 = 40;

/// The NBD reply modes that clients negotiate.
const MODES: [Mode; 3] = [Mode::Simple, Mode::Structured, Mode::Extended];
/// The percentage of sends that are split at a random offset.
const SPLIT_PERCENT: u32 = 20;
/// The percentage of departing clients that send a disconnect request.
const DISCONNECT_PERCENT: u32 = 30;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ConnectionState {
    None,
    Asked(NetConn),
    /// The handshake is over; the volume may not be served yet.
    Open(NetConn),
}

#[derive(Clone, Copy, Debug)]
struct InFlightRequest {
    ask: ClientOp,
    begun: u64,
    since_ns: u64,
    /// The request was sent after the faults had ended.
    sent_in_quiescence: bool,
}

impl InFlightRequest {
    /// Returns the id of a request that modifies the volume.
    fn write(&self) -> Option<WriteId> {
        self.ask.change().map(|(id, ..)| id)
    }
}

pub(super) struct Client {
    volume: usize,
    /// The volume's size in blocks, from the handshake.
    blocks: u64,
    /// The logical block size in bytes, from the handshake.
    unit: u64,
    /// The client's address in the simulated network.
    network_index: usize,
    /// The node that the client connects to.
    node: usize,
    way: ConnectionState,
    nbd: Option<NbdClientState>,
    /// The NBD reply mode that the client negotiates.
    mode: Mode,
    /// Whether the client modifies the volume.
    writes: bool,
    /// The client has sent a modifying request on this connection.
    changed: bool,
    /// Whether a read, and a write, has succeeded since the faults ended.
    has_read: bool,
    has_changed: bool,
    /// Writes without answer, by the connection that was lost.
    lost: Vec<(NetConn, Vec<WriteId>)>,
    /// The tag of a request, and the unanswered writes that its success decides.
    decides: Option<(u64, Vec<WriteId>)>,
    pending: BTreeMap<u64, InFlightRequest>,
    last_tag: u64,
    /// The number of the client's latest scheduled turn. Earlier ones are ignored.
    plan: u64,
    rng: SimRng,
    /// How long the client waits for a reply before it abandons the connection.
    max_wait_ns: u64,
    /// The percentage of requests that are reads.
    reads: u32,
    state_since_ns: u64,
    stopped: bool,
    /// The client abandons its connection at its next turn.
    abandons: bool,
    /// The load that replaces the usual mix of requests.
    steady: Option<SteadyLoad>,
}

impl Client {
    fn conn(&self) -> Option<NetConn> {
        match self.way {
            ConnectionState::None => None,
            ConnectionState::Asked(conn) | ConnectionState::Open(conn) => Some(conn),
        }
    }
}

impl World {
    /// Creates the clients, and distributes them over the volumes.
    pub(super) fn make_clients(&mut self, seed: u64) {
        for index in 0..self.params.clients {
            let mut rng = SimRng::nth(seed, "client", index);
            let client = Client {
                volume: index % self.volumes.len(),
                blocks: self.params.blocks,
                unit: BLOCK_BYTES as u64,
                network_index: self.machines.len() + index,
                node: rng.within(0..self.machines.len() as u64) as usize,
                way: ConnectionState::None,
                nbd: None,
                mode: MODES[rng.within(0..MODES.len() as u64) as usize],
                writes: !self.params.relays || self.params.identified || index < self.volumes.len(),
                changed: false,
                has_read: false,
                has_changed: false,
                lost: Vec::new(),
                decides: None,
                pending: BTreeMap::new(),
                last_tag: 0,
                plan: 0,
                max_wait_ns: rng.within(MAX_WAIT_NS),
                reads: rng.within(20..80) as u32,
                rng,
                state_since_ns: 0,
                stopped: false,
                abandons: false,
                steady: None,
            };
            self.clients.push(client);
            self.plan(index, RETRY_NS);
        }
    }

    fn plan(&mut self, index: usize, within: std::ops::Range<u64>) {
        let client = &mut self.clients[index];
        let in_ns = client.rng.within(within);
        client.plan += 1;
        self.sched.after(in_ns, SimEvent::Client(index, client.plan));
    }

    /// Runs one turn of a client.
    pub(super) fn client_acts(&mut self, index: usize, plan: u64) {
        let now_ns = self.now_ns();
        let client = &self.clients[index];
        if client.plan != plan || client.stopped {
            return;
        }
        match client.way {
            ConnectionState::None => {
                let (network_index, node) = (client.network_index, client.node);
                let stripe = self.metadata.catalogue().stripe(self.volumes[client.volume].id);
                let name = stripe.map(|stripe| stripe.volume.name.to_string()).unwrap_or_default();
                let conn = self.net.dial(now_ns, network_index, node, Packet::Knock);
                self.trace.note(&[70, index as u64, node as u64, conn.0], || {
                    format!("client {index} asks node {node} on {}", conn.0)
                });
                let client = &mut self.clients[index];
                let (nbd, output) = NbdClientState::begin(&name, client.mode);
                client.way = ConnectionState::Asked(conn);
                client.nbd = Some(nbd);
                client.changed = false;
                client.state_since_ns = now_ns;
                self.send_bytes(index, conn, output);
                self.plan(index, 20 * MS..100 * MS);
            }
            ConnectionState::Asked(conn) => {
                match now_ns > client.state_since_ns + client.max_wait_ns {
                    true => self.client_leaves(index, conn),
                    false => self.plan(index, 20 * MS..100 * MS),
                }
            }
            ConnectionState::Open(conn) => {
                let oldest = client.pending.values().map(|pending| pending.since_ns).min();
                let stays = self.stays(index);
                let client = &self.clients[index];
                let is_late = |since_ns| now_ns > since_ns + client.max_wait_ns;
                if client.abandons || !stays && oldest.is_some_and(is_late) {
                    return self.client_leaves(index, conn);
                }
                let due = match client.steady {
                    Some(load) => load.depth.saturating_sub(client.pending.len()),
                    None => usize::from(client.pending.len() < self.params.depth),
                };
                (0..due).for_each(|_| self.client_submits(index, conn));
                let think_ns = self.params.think_ns;
                self.plan(index, think_ns / 8..think_ns);
            }
        }
    }

    /// Returns whether a client must stay on its node. If an unidentified writer moved, the writes
    /// that its old node had relayed could arrive late.
    fn stays(&self, index: usize) -> bool {
        let client = &self.clients[index];
        let machine = &self.machines[client.node];
        let volume = self.metadata.catalogue().stripe(self.volumes[client.volume].id);
        self.params.relays
            && !self.params.identified
            && client.writes
            && machine.state != MachineState::Down
            && volume.is_some_and(|held| is_offered(self.metadata.catalogue(), held, machine.id))
    }

    /// Closes the connection and tries another node.
    fn client_leaves(&mut self, index: usize, conn: NetConn) {
        self.counters.clients_left += 1;
        let client = &mut self.clients[index];
        if client.rng.percent(DISCONNECT_PERCENT)
            && let Some(nbd) = client.nbd.as_ref().filter(|nbd| nbd.is_open())
        {
            let output = nbd.disconnect();
            // Requests that precede a disconnect request are executed, however late. Keep them out
            // of `lost`, so that this client's next write does not decide their outcome.
            let pending = std::mem::take(&mut client.pending);
            self.counters.unknown_outcomes +=
                pending.values().filter_map(InFlightRequest::write).count() as u64;
            self.send_bytes(index, conn, output);
        }
        self.close(EndId { conn, dialled: true });
        self.client_lost(index);
    }

    /// Moves half of a volume's clients to `node`. The others stay, and get the longest timeout.
    pub(super) fn split_clients(&mut self, volume: usize, node: usize) {
        let of_volume = |client: &Client| client.volume == volume;
        let clients: Vec<usize> =
            (0..self.clients.len()).filter(|index| of_volume(&self.clients[*index])).collect();
        for (nth, index) in clients.into_iter().enumerate() {
            if nth % 2 == 0 {
                if let Some(conn) = self.clients[index].conn() {
                    self.client_leaves(index, conn);
                }
                self.clients[index].node = node;
            } else {
                self.clients[index].max_wait_ns = MAX_WAIT_NS.end;
            }
        }
    }

    /// Makes the `nth` client from the end the only user of a new volume.
    pub(super) fn move_client(&mut self, nth: usize, volume: usize) {
        let Some(index) = self.clients.len().checked_sub(nth) else { return };
        if let Some(conn) = self.clients[index].conn() {
            self.client_leaves(index, conn);
        }
        let client = &mut self.clients[index];
        (client.volume, client.node, client.writes) = (volume, self.volumes[volume].home, true);
        client.lost.clear();
    }

    /// Handles a lost connection. The client never learns the outcome of its unanswered writes.
    fn client_lost(&mut self, index: usize) {
        let stays = self.stays(index);
        let nodes = self.machines.len() as u64;
        let home = self.volumes[self.clients[index].volume].home;
        let rng = &mut self.clients[index].rng;
        let elsewhere = rng.percent(60) && !stays;
        let node = match rng.percent(50) {
            true => home,
            false => rng.within(0..nodes) as usize,
        };
        let client = &mut self.clients[index];
        if elsewhere {
            client.node = node;
        }
        let pending = std::mem::take(&mut client.pending);
        let lost: Vec<WriteId> = pending.values().filter_map(InFlightRequest::write).collect();
        self.counters.unknown_outcomes += lost.len() as u64;
        if let Some(conn) = client.conn().filter(|_| !lost.is_empty()) {
            client.lost.push((conn, lost));
        }
        client.way = ConnectionState::None;
        client.nbd = None;
        client.decides = None;
        client.abandons = false;
        self.plan(index, RETRY_NS);
    }

    /// Draws a range below `COLD_BLOCKS_FROM`, where clients contend and read most.
    fn draw_range(&mut self, index: usize) -> BlockRange {
        let rng = &mut self.clients[index].rng;
        let (hot, slot) = (HOT_BLOCKS, SLOT_BLOCKS as u64);
        match rng.within(0..40) {
            0 => {
                let start = rng.within(BULK_SLOTS);
                let slots = rng.within(1..BULK_SLOTS.end - start + 1);
                BlockRange::new(BlockNo::new(start * slot), slots * slot)
            }
            1..8 => {
                let start = rng.within(hot.clone());
                BlockRange::new(BlockNo::new(start), rng.within(1..hot.end - start + 1))
            }
            _ => BlockRange::new(BlockNo::new(rng.within(hot)), 1),
        }
    }

    /// Draws a range between `COLD_BLOCKS_FROM` and the end of the volume. If the volume has
    /// grown, half of the draws use only the added blocks.
    fn draw_cold(&mut self, index: usize) -> BlockRange {
        let drawn = self.params.blocks;
        let Client { rng, blocks, .. } = &mut self.clients[index];
        let grown = *blocks > drawn && rng.percent(50);
        let start = rng.within(if grown { drawn } else { COLD_BLOCKS_FROM }..*blocks);
        let count = rng.within(1..(*blocks - start).min(COLD_BLOCKS_MAX) + 1);
        BlockRange::new(BlockNo::new(start), count)
    }

    /// Draws a byte range from either area of the volume.
    fn draw_any(&mut self, index: usize) -> ByteRange {
        let range = match self.clients[index].rng.percent(COLD_PERCENT) {
            true => self.draw_cold(index),
            false => self.draw_range(index),
        };
        self.draw_part(index, range)
    }

    /// Usually narrows `range` to partial blocks, if the logical block size allows that.
    fn draw_part(&mut self, index: usize, range: BlockRange) -> ByteRange {
        let (Client { rng, unit, .. }, span) = (&mut self.clients[index], ByteRange::from(range));
        if *unit == BLOCK_BYTES as u64 || rng.percent(WHOLE_PERCENT) {
            return span;
        }
        let per_block = BLOCK_BYTES as u64 / *unit;
        let (skipped, left_out) = (rng.within(0..per_block), rng.within(0..per_block));
        let (skipped, units) = (skipped * *unit, span.len / *unit);
        let len = (units * *unit - skipped).saturating_sub(left_out * *unit).max(*unit);
        ByteRange { offset: span.offset + skipped, len }
    }

    /// Draws the client's next request. A `read_only` client does not modify the volume.
    fn draw_ask(&mut self, index: usize, read_only: bool) -> ClientOp {
        let Client { rng, reads, .. } = &mut self.clients[index];
        let (kind, is_read) = (rng.within(0..100), rng.percent(*reads));
        let range = match kind {
            6..11 | 15..20 => self.draw_cold(index),
            _ => self.draw_range(index),
        };
        let span = self.draw_part(index, range);
        match kind {
            0..4 if !read_only => ClientOp::Discard(self.draw_any(index), self.next_write()),
            4..6 if !read_only => {
                let keep = self.clients[index].rng.percent(50);
                ClientOp::Zeroes(self.draw_any(index), self.next_write(), keep)
            }
            6..11 if !read_only => ClientOp::Write(span, self.next_write()),
            11 => ClientOp::Flush,
            12..15 => ClientOp::Status(self.draw_any(index)),
            15..20 => ClientOp::Read(span),
            _ if read_only || is_read => ClientOp::Read(span),
            _ => ClientOp::Write(span, self.next_write()),
        }
    }

    fn client_submits(&mut self, index: usize, conn: NetConn) {
        let Client { volume, unit, pending, .. } = &self.clients[index];
        let (volume, unit) = (*volume, *unit);
        // Unanswered writes must not stop the client from reading.
        let writes =
            pending.values().filter(|pending| !matches!(pending.ask, ClientOp::Read(_))).count();
        let read_only = writes >= WRITES_MAX || !self.clients[index].writes;
        let ask = match self.clients[index].steady {
            Some(load) => self.draw_steady(index, load),
            None => self.draw_ask(index, read_only),
        };
        let (begun, since_ns) = (self.next_moment(), self.now_ns());
        if let ClientOp::Write(span, id) = ask {
            self.written.insert(id, span.offset..span.offset + span.len);
        }
        let quiescent = !self.in_fault_phase;
        let (history, client) = (&mut self.volumes[volume].clients, index as u64);
        if let Some((id, span, zeroes)) = ask.change() {
            for location in span.locations(unit) {
                match zeroes {
                    true => history.zeroing_begins(location, id, client, begun),
                    false => history.write_begins(location, id, client, begun),
                }
            }
        }
        let client = &mut self.clients[index];
        client.last_tag += 1;
        let tag = client.last_tag;
        let pending = InFlightRequest { ask, begun, since_ns, sent_in_quiescence: quiescent };
        if let (false, Some(_)) = (client.changed, pending.write()) {
            client.changed = true;
            // This write decides those of connections that the node knows to be closed. With
            // relays, such writes may still reach the engine, unless the client is identified.
            let (relays, identified) = (self.params.relays, self.params.identified);
            let known = |(conn, _): &&(NetConn, _)| {
                identified || !relays && self.net.nodes_of(*conn).is_none()
            };
            let late = client.lost.iter().filter(known).flat_map(|(_, ids)| ids.clone()).collect();
            client.decides = Some((tag, late));
        }
        client.pending.insert(tag, pending);
        let Some(nbd) = &mut client.nbd else { unreachable!("an open connection has NBD state") };
        let output = nbd.ask(tag, ask);
        if pending.write().is_some() {
            self.maybe_abandon(index, conn);
        }
        self.send_bytes(index, conn, output);
    }

    /// Sends bytes, sometimes split into several packets.
    fn send_bytes(&mut self, index: usize, conn: NetConn, mut output: Vec<u8>) {
        let rng = &mut self.clients[index].rng;
        let mut pieces = Vec::new();
        while output.len() > 1 && pieces.len() < 2 && rng.percent(SPLIT_PERCENT) {
            let rest = output.split_off(rng.within(1..output.len() as u64) as usize);
            pieces.push(std::mem::replace(&mut output, rest));
        }
        pieces.push(output);
        for piece in pieces {
            self.send(EndId { conn, dialled: true }, Packet::Bytes(piece));
        }
    }

    /// Handles a packet or a close that arrives at a client.
    pub(super) fn client_receives(
        &mut self,
        network_index: usize,
        end: EndId,
        arrival: Arrival<Packet>,
    ) -> Result<(), Violation> {
        let index = network_index - self.machines.len();
        if self.clients[index].conn() != Some(end.conn) {
            return Ok(());
        }
        match arrival {
            Arrival::Closed => self.client_lost(index),
            Arrival::Message(Packet::Bytes(bytes)) => {
                let Some(nbd) = &mut self.clients[index].nbd else { return Ok(()) };
                let events = nbd.parse(&bytes).map_err(|what| Violation {
                    invariant: I9NoSilentCorruption,
                    what: format!("client {index} cannot parse its node's reply: {what}"),
                })?;
                for events in events {
                    self.client_parses(index, end.conn, events)?;
                }
            }
            Arrival::Message(packet) => unreachable!("a client received {packet:?}"),
        }
        Ok(())
    }

    fn client_parses(
        &mut self,
        index: usize,
        conn: NetConn,
        events: ClientEvent,
    ) -> Result<(), Violation> {
        match events {
            ClientEvent::Welcome(size_bytes, block_bytes) => {
                self.trace.note(&[71, index as u64, conn.0], || {
                    format!("client {index} is welcome on {}", conn.0)
                });
                self.clients[index].blocks = size_bytes / BLOCK_BYTES as u64;
                self.clients[index].unit = u64::from(block_bytes);
                match self.params.identified {
                    true => self.client_identifies(index, conn),
                    false => self.client_begins(index, conn),
                }
            }
            ClientEvent::Answer(identify::TAG, Ok(_)) => self.client_begins(index, conn),
            ClientEvent::Refused | ClientEvent::Answer(identify::TAG, Err(_)) => {
                self.close(EndId { conn, dialled: true });
                self.client_lost(index);
            }
            ClientEvent::Answer(tag, result) => self.client_answered(index, tag, result)?,
        }
        Ok(())
    }

    fn client_begins(&mut self, index: usize, conn: NetConn) {
        self.clients[index].way = ConnectionState::Open(conn);
        self.plan(index, 1..MS);
    }

    /// Makes all clients readers that wait for their replies, however long those take.
    pub(super) fn make_patient_readers(&mut self) {
        for client in &mut self.clients {
            (client.writes, client.max_wait_ns) = (false, u64::MAX / 2);
        }
    }

    /// Lets the stopped clients issue requests again.
    pub(super) fn resume_clients(&mut self) {
        for index in 0..self.clients.len() {
            self.clients[index].stopped = false;
            self.plan(index, 1..MS);
        }
    }

    /// Stops all clients from issuing requests, and returns whether all requests have been
    /// answered.
    pub(super) fn stop_clients(&mut self) -> bool {
        let mut quiet = true;
        for client in &mut self.clients {
            client.stopped = true;
            quiet &= client.pending.is_empty();
        }
        quiet
    }
}
