//! The guests' stream sockets. No call blocks: it fails with EAGAIN, and a change is announced later.

pub(crate) mod filter;
pub(crate) mod links;
pub(crate) mod local;
pub(crate) mod tcp;

use crate::agenda::{Agenda, Ticket};
use crate::units::Nanos;
use holdfast_types::Rng;
use links::Machine;
use rustix::io::{Errno, Result};
use slab::Slab;
use std::collections::{BTreeMap, VecDeque};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::ops::Range;
use tcp::{Connection, Options, Phase, Segment};

pub(crate) type SocketId = usize;
pub(crate) type MachineId = usize;
/// The bits of poll(2) and epoll(7).
pub(crate) type Events = u32;

pub(crate) const READABLE: Events = libc::EPOLLIN as u32;
pub(crate) const WRITABLE: Events = libc::EPOLLOUT as u32;
pub(crate) const ERROR: Events = libc::EPOLLERR as u32;
pub(crate) const HANGUP: Events = libc::EPOLLHUP as u32;
pub(crate) const READ_HANGUP: Events = libc::EPOLLRDHUP as u32;

/// The default of `ip_local_port_range`.
const EPHEMERAL_PORTS: Range<u64> = 32_768..61_000;

pub(crate) fn events<const N: usize>(conditions: [(Events, bool); N]) -> Events {
    conditions.iter().filter(|it| it.1).map(|it| it.0).sum()
}

fn copy_range(bytes: &VecDeque<u8>, range: Range<usize>) -> Vec<u8> {
    let (front, back) = bytes.as_slices();
    let split = front.len();
    let back = &back[range.start.saturating_sub(split)..range.end.saturating_sub(split)];
    [&front[range.start.min(split)..range.end.min(split)], back].concat()
}

/// What a socket is bound to.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Name {
    Tcp(MachineId, SocketAddrV4),
    /// The inode number of the socket's file.
    Unix(u64),
}

/// A connection as one of its ends sees it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Flow {
    machine: MachineId,
    pub(crate) local: SocketAddrV4,
    pub(crate) remote: SocketAddrV4,
}

struct Packet {
    /// The receiver's flow.
    flow: Flow,
    /// The length of the longest real packet that this stands for.
    largest_bytes: u32,
    segment: Segment,
}

enum Event {
    Arrival(Packet),
    Timer(SocketId),
}

pub(crate) enum State {
    Unconnected,
    Listening(VecDeque<SocketId>),
    Local(local::End),
    Tcp(Flow, Box<Connection>),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Owner {
    Nobody,
    Backlog,
    /// An open file of the kernel.
    File(usize),
}

pub(crate) struct Socket {
    pub(crate) state: State,
    pub(crate) owner: Owner,
    pub(crate) family: i32,
    pub(crate) name: Option<Name>,
    /// The process at the other end of a Unix socket, or the one that listens.
    pub(crate) credentials: u32,
    pub(crate) machine: MachineId,
    /// The options until a connection takes them over.
    options: Options,
    timer: Option<Ticket>,
}

pub(crate) struct Network {
    pub(crate) machines: Vec<Machine>,
    pub(crate) sockets: Slab<Socket>,
    /// The open files whose readiness may have changed.
    pub(crate) changes: Vec<(usize, Events)>,
    names: BTreeMap<Name, SocketId>,
    flows: BTreeMap<Flow, SocketId>,
    agenda: Agenda<Event>,
    now: Nanos,
    rng: Rng,
}

impl Network {
    /// Creates a network with one machine, which has only loopback addresses.
    pub(crate) fn new(rng: Rng) -> Self {
        let machines = vec![Machine::new("localhost", "", Ipv4Addr::LOCALHOST)];
        let (sockets, changes, names, flows) = Default::default();
        Self { machines, sockets, changes, names, flows, agenda: Agenda::new(), now: 0, rng }
    }

    pub(crate) fn open(&mut self, machine: MachineId, family: i32) -> SocketId {
        let (state, owner, options) = (State::Unconnected, Owner::Nobody, Options::DEFAULT);
        self.sockets.insert(Socket {
            state,
            owner,
            family,
            name: None,
            credentials: 0,
            machine,
            options,
            timer: None,
        })
    }

    fn announce(&mut self, id: SocketId, events: Events) {
        if let (Owner::File(file), 1..) = (self.sockets[id].owner, events) {
            self.changes.push((file, events));
        }
    }

    pub(crate) fn events(&self, id: SocketId) -> Events {
        match &self.sockets[id].state {
            State::Unconnected => WRITABLE | HANGUP,
            State::Listening(backlog) => events([(READABLE, !backlog.is_empty())]),
            State::Local(end) => self.local_events(end),
            State::Tcp(_, connection) => connection.events(),
        }
    }

    pub(crate) fn configure(&mut self, id: SocketId, change: impl FnOnce(&mut Options)) {
        match &mut self.sockets[id] {
            Socket { state: State::Tcp(_, connection), .. } => change(&mut connection.options),
            socket => change(&mut socket.options),
        }
        self.settle(id);
    }

    fn is_bound(&self, machine: MachineId, wanted: SocketAddrV4) -> bool {
        let overlaps = |it: &SocketAddrV4| {
            it.ip() == wanted.ip() || it.ip().is_unspecified() || wanted.ip().is_unspecified()
        };
        self.names.keys().any(|name| matches!(name, Name::Tcp(on, it) if *on == machine && it.port() == wanted.port() && overlaps(it)))
    }

    fn ephemeral(
        &mut self,
        machine: MachineId,
        ip: Ipv4Addr,
        remote: SocketAddrV4,
    ) -> Result<SocketAddrV4> {
        for _ in EPHEMERAL_PORTS {
            let used = &mut self.machines[machine].ports_used;
            *used = (*used + 1) % (EPHEMERAL_PORTS.end - EPHEMERAL_PORTS.start);
            let local = SocketAddrV4::new(ip, (EPHEMERAL_PORTS.start + *used) as u16);
            if !self.is_bound(machine, local)
                && !self.flows.contains_key(&Flow { machine, local, remote })
            {
                return Ok(local);
            }
        }
        Err(Errno::ADDRNOTAVAIL)
    }

    pub(crate) fn bind(&mut self, id: SocketId, mut name: Name) -> Result<()> {
        if let Name::Tcp(machine, address) = &mut name {
            if !address.ip().is_unspecified() && !self.machines[*machine].has(*address.ip()) {
                return Err(Errno::ADDRNOTAVAIL);
            } else if address.port() == 0 {
                *address = self.ephemeral(*machine, *address.ip(), *address)?;
            } else if self.is_bound(*machine, *address) {
                return Err(Errno::ADDRINUSE);
            }
        }
        self.sockets[id].name = Some(name);
        self.names.insert(name, id);
        Ok(())
    }

    pub(crate) fn listen(&mut self, id: SocketId, process: u32) {
        if let socket @ Socket { state: State::Unconnected, .. } = &mut self.sockets[id] {
            (socket.state, socket.credentials) = (State::Listening(VecDeque::new()), process);
        }
    }

    fn listening(&self, name: &Name) -> Option<SocketId> {
        self.names
            .get(name)
            .copied()
            .filter(|it| matches!(self.sockets[*it].state, State::Listening(_)))
    }

    pub(crate) fn accept(&mut self, id: SocketId) -> Result<SocketId> {
        match &mut self.sockets[id].state {
            State::Listening(backlog) => backlog.pop_front().ok_or(Errno::AGAIN),
            _ => Err(Errno::INVAL),
        }
    }

    /// Starts to connect, or reports how the handshake stands.
    pub(crate) fn connect(&mut self, id: SocketId, to: Name, process: u32) -> Result<()> {
        match (&mut self.sockets[id].state, to) {
            (State::Unconnected, Name::Unix(_)) => {
                let listener = self.listening(&to).ok_or(Errno::CONNREFUSED)?;
                let server = self.open(self.sockets[listener].machine, libc::AF_UNIX);
                self.sockets[id].credentials = self.sockets[listener].credentials;
                self.sockets[server].credentials = process;
                self.join([id, server], local::UNIX_BYTES);
                self.enqueue(listener, server);
                Ok(())
            }
            (State::Unconnected, Name::Tcp(machine, remote)) => {
                self.route(machine, *remote.ip()).ok_or(Errno::NETUNREACH)?;
                let ip = if remote.ip().is_loopback() {
                    Ipv4Addr::LOCALHOST
                } else {
                    self.machines[machine].address
                };
                let flow = Flow { machine, local: self.ephemeral(machine, ip, remote)?, remote };
                self.start(
                    id,
                    flow,
                    Connection::new(Phase::SynSent, self.sockets[id].options, self.now),
                );
                Err(Errno::INPROGRESS)
            }
            (State::Tcp(_, connection), _) if connection.phase == Phase::SynSent => {
                Err(Errno::INPROGRESS)
            }
            (State::Tcp(_, connection), _) => connection.error.take().map_or(Ok(()), Err),
            _ => Err(Errno::ISCONN),
        }
    }

    pub(crate) fn write(&mut self, id: SocketId, data: &[u8]) -> Result<usize> {
        let written = match &mut self.sockets[id].state {
            State::Tcp(_, connection) => connection.write(data, self.now),
            State::Local(_) => self.write_locally(id, data),
            _ => Err(Errno::NOTCONN),
        };
        self.settle(id);
        written
    }

    pub(crate) fn read(&mut self, id: SocketId, len: usize, peeks: bool) -> Result<Vec<u8>> {
        let data = match &mut self.sockets[id].state {
            State::Tcp(_, connection) => connection.read(len, peeks),
            State::Local(_) => self.read_locally(id, len, peeks),
            _ => Err(Errno::NOTCONN),
        };
        self.settle(id);
        data
    }

    pub(crate) fn shut_down(&mut self, id: SocketId, reading: bool, writing: bool) -> Result<()> {
        match &mut self.sockets[id].state {
            State::Tcp(_, connection) => connection.shut_down(reading, writing, self.now)?,
            State::Local(_) => self.shut_down_locally(id, reading, writing),
            State::Listening(_) => self.stop_listening(id),
            State::Unconnected => return Err(Errno::NOTCONN),
        }
        self.settle(id);
        Ok(())
    }

    fn stop_listening(&mut self, id: SocketId) {
        while let Ok(waiting) = self.accept(id) {
            self.reset(waiting);
        }
        self.sockets[id].state = State::Unconnected;
        self.announce(id, HANGUP);
    }

    fn reset(&mut self, id: SocketId) {
        self.configure(id, |options| options.resets_on_close = true);
        self.close(id);
    }

    pub(crate) fn close(&mut self, id: SocketId) {
        let socket = &mut self.sockets[id];
        socket.owner = Owner::Nobody;
        if let Some(name) = socket.name {
            self.names.remove(&name);
        }
        match &mut socket.state {
            State::Tcp(_, connection) => {
                connection.close(self.now);
                return self.settle(id);
            }
            State::Local(_) => self.close_locally(id),
            State::Listening(_) => self.stop_listening(id),
            State::Unconnected => {}
        }
        self.sockets.remove(id);
    }

    /// Forgets a connection to another machine without sending anything, as a power cut does.
    pub(crate) fn lose_power(&mut self, id: SocketId) {
        if let State::Tcp(flow, connection) = &mut self.sockets[id].state
            && !self.machines[flow.machine].has(*flow.remote.ip())
        {
            connection.end(None);
        }
    }
}
