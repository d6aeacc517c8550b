//! Machines, and the transport of packets between them.

use super::filter::Rule;
use super::tcp::{Connection, Payload, Phase, Segment};
use super::{Event, Flow, MachineId, Name, Network, Packet, READABLE, SocketId, State};
use crate::units::{MICROSECOND, Nanos, SECOND};
use std::net::{Ipv4Addr, SocketAddrV4};

/// The headers of IPv4 and of TCP with timestamps.
const HEADER_BYTES: u32 = 52;
const LOOPBACK_DELAY: Nanos = 10 * MICROSECOND;

/// What leaves a machine passes its link, in order.
#[derive(Clone, Copy)]
pub(crate) struct Link {
    pub(crate) bytes_per_s: u64,
    /// The least time to another machine. A packet may take half as long again.
    pub(crate) delay: Nanos,
}

impl Link {
    /// Ten gigabits a second within a rack.
    const FAST: Link = Link { bytes_per_s: 1_250_000_000, delay: 50 * MICROSECOND };
}

pub(crate) struct Machine {
    pub(crate) name: String,
    /// Only machines on the same switch reach each other.
    pub(crate) switch: String,
    pub(crate) address: Ipv4Addr,
    pub(crate) link: Link,
    /// The filter for packets from other machines.
    pub(crate) rules: Vec<Rule>,
    /// The error of its wall clock.
    pub(crate) clock_offset_ns: i64,
    pub(super) ports_used: u64,
    busy_until: Nanos,
    last_arrival: Nanos,
}

impl Machine {
    pub(crate) fn new(name: &str, switch: &str, address: Ipv4Addr) -> Self {
        let (name, switch) = (name.to_owned(), switch.to_owned());
        Self {
            name,
            switch,
            address,
            link: Link::FAST,
            rules: Vec::new(),
            clock_offset_ns: 0,
            ports_used: 0,
            busy_until: 0,
            last_arrival: 0,
        }
    }

    pub(super) fn has(&self, address: Ipv4Addr) -> bool {
        address.is_loopback() || address == self.address
    }
}

impl Network {
    pub(super) fn route(&self, from: MachineId, to: Ipv4Addr) -> Option<MachineId> {
        let own = &self.machines[from];
        let is_neighbour = |it: &Machine| it.address == to && it.switch == own.switch;
        if own.has(to) { Some(from) } else { self.machines.iter().position(is_neighbour) }
    }

    fn transmit(&mut self, flow: Flow, segment: Segment, segment_bytes: u32) {
        let Some(machine) = self.route(flow.machine, *flow.remote.ip()) else { return };
        let bytes = match &segment {
            Segment::Ack { payload: Payload::Data(data), .. } => data.len() as u32,
            _ => 0,
        };
        let packet = Packet {
            flow: Flow { machine, local: flow.remote, remote: flow.local },
            largest_bytes: HEADER_BYTES + bytes.min(segment_bytes),
            segment,
        };
        let rule = self.machines[machine].rules.iter().find(|it| it.applies_to(&packet));
        if machine == flow.machine {
            self.agenda.add(self.now + LOOPBACK_DELAY, Event::Arrival(packet));
        } else if let Some(held) = rule.map_or(Some(0), |it| it.delay) {
            let sender = &mut self.machines[flow.machine];
            let Link { bytes_per_s, delay } = sender.link;
            sender.busy_until = sender.busy_until.max(self.now)
                + u64::from(HEADER_BYTES + bytes) * SECOND / bytes_per_s;
            sender.last_arrival =
                sender.last_arrival.max(sender.busy_until + delay + self.rng.below(delay / 2 + 1));
            self.agenda.add(sender.last_arrival + held, Event::Arrival(packet));
        }
    }

    /// Carries out what a connection has asked for.
    pub(super) fn settle(&mut self, id: SocketId) {
        let socket = &mut self.sockets[id];
        let State::Tcp(flow, connection) = &mut socket.state else { return };
        if let Some(due) = connection.deadline()
            && socket.timer.is_none_or(|set| due < set.due)
        {
            self.agenda.cancel(socket.timer);
            socket.timer = Some(self.agenda.add(due, Event::Timer(id)));
        }
        let (flow, phase, segment_bytes) =
            (*flow, connection.phase, connection.options.segment_bytes);
        let edges = std::mem::take(&mut connection.edges);
        for segment in std::mem::take(&mut connection.output) {
            self.transmit(flow, segment, segment_bytes);
        }
        self.announce(id, edges);
        if phase == Phase::Closed {
            if self.flows.get(&flow) == Some(&id) {
                self.flows.remove(&flow);
            }
            if self.sockets[id].owner == super::Owner::Nobody {
                self.agenda.cancel(self.sockets.remove(id).timer);
            }
        }
    }

    fn listener(&self, flow: Flow) -> Option<SocketId> {
        let any = SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, flow.local.port());
        [flow.local, any].into_iter().find_map(|it| self.listening(&Name::Tcp(flow.machine, it)))
    }

    fn deliver(&mut self, Packet { flow, segment, .. }: Packet) {
        let Some(&id) = self.flows.get(&flow) else {
            match (segment, self.listener(flow)) {
                (Segment::Syn { segment_bytes }, Some(listener)) => {
                    let mut options = self.sockets[listener].options;
                    options.segment_bytes = options.segment_bytes.min(segment_bytes);
                    let id = self.open(flow.machine, libc::AF_INET);
                    self.start(id, flow, Connection::new(Phase::SynReceived, options, self.now));
                }
                (Segment::Reset, _) => {}
                _ => self.transmit(flow, Segment::Reset, 0),
            }
            return;
        };
        let State::Tcp(_, connection) = &mut self.sockets[id].state else {
            unreachable!("a flow has a connection")
        };
        let before = connection.phase;
        connection.receive(segment, self.now);
        if (before, connection.phase) == (Phase::SynReceived, Phase::Established) {
            match self.listener(flow) {
                Some(listener) => self.enqueue(listener, id),
                None => return self.reset(id),
            }
        }
        self.settle(id);
    }

    pub(super) fn start(&mut self, id: SocketId, flow: Flow, connection: Connection) {
        self.sockets[id].state = State::Tcp(flow, Box::new(connection));
        self.flows.insert(flow, id);
        self.settle(id);
    }

    pub(super) fn enqueue(&mut self, listener: SocketId, id: SocketId) {
        self.sockets[id].owner = super::Owner::Backlog;
        if let State::Listening(backlog) = &mut self.sockets[listener].state {
            backlog.push_back(id);
        }
        self.announce(listener, READABLE);
    }

    pub(crate) fn next_due(&self) -> Option<Nanos> {
        self.agenda.next_due()
    }

    /// Delivers the packets and runs the timers that are due.
    pub(crate) fn advance_to(&mut self, now: Nanos) {
        self.now = now;
        while let Some(event) = self.agenda.take_due(now) {
            match event {
                Event::Arrival(packet) => self.deliver(packet),
                Event::Timer(id) => {
                    self.sockets[id].timer = None;
                    if let State::Tcp(_, connection) = &mut self.sockets[id].state {
                        connection.tick(now);
                    }
                    self.settle(id);
                }
            }
        }
    }
}
