//! Delays the packets between the namespaces of a cluster, on kernels without netem too.
//!
//! Each node passes its incoming packets to a netfilter queue, and a thread releases them when they
//! are due. The packets stay in the kernel, and TCP sees the delay as it would on a real network.
//! `linux/netfilter/nfnetlink_queue.h` defines the messages.

use holdfast_tests::netns::Network;
use holdfast_tests::{Error, Result, tools};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;
use rustix::net::{self, AddressFamily, RecvFlags, SendFlags, SocketType, netlink, sockopt};
use std::collections::VecDeque;
use std::io;
use std::num::NonZero;
use std::os::fd::OwnedFd;
use std::sync::mpsc::{self, Receiver, Sender, TryRecvError};
use std::time::{Duration, Instant};

const MESSAGE_PACKET: u16 = 0x300;
const MESSAGE_CONFIG: u16 = 0x302;
const MESSAGE_VERDICT_BATCH: u16 = 0x303;
/// The offset of a packet's id, which follows `nlmsghdr`, `nfgenmsg` and the first `nlattr`.
const PACKET_ID_AT: usize = 24;
const QUEUE_PACKETS_MAX: u32 = 65_536;
const SOCKET_BYTES: usize = 16 << 20;
/// The longest time before the thread notices that it should end.
const IDLE: Duration = Duration::from_millis(100);

/// The delays of one network, which passes no packets once this is dropped.
pub(crate) struct Delays(Sender<Vec<Duration>>);

impl Delays {
    /// Queues the packets between the first `nodes` namespaces, at first without a delay.
    pub(crate) fn start(network: &Network, nodes: usize) -> Result<Self> {
        let mut queues = Vec::new();
        let pairs = (0..nodes).flat_map(|from| (0..nodes).map(move |to| (from, to)));
        for (from, to) in pairs.filter(|(from, to)| from != to) {
            let queue = network.within(to, || PacketQueue::bind(from, to));
            queues.push(queue.map_err(Error::io("open a netfilter queue"))?);
            let source = network.address(from);
            let rule = format!("-w -A INPUT -s {source} -j NFQUEUE --queue-num {from}");
            tools::succeed(network.command(to, "iptables").args(rule.split(' ')))?;
        }
        let (sender, changes) = mpsc::channel();
        std::thread::spawn(move || {
            if let Err(error) = release_packets(queues, &changes) {
                eprintln!("the delayed network has failed: {error}");
            }
        });
        Ok(Self(sender))
    }

    /// Gives each node a round-trip time. The higher of two nodes' times applies between them.
    pub(crate) fn set(&self, round_trips: &[Duration]) -> Result<()> {
        let failed = |_| Error::Tool("the delayed network has failed".to_owned());
        self.0.send(round_trips.to_vec()).map_err(failed)
    }
}

fn release_packets(
    mut queues: Vec<PacketQueue>,
    changes: &Receiver<Vec<Duration>>,
) -> io::Result<()> {
    rustix::thread::set_current_timer_slack(NonZero::new(1))?;
    loop {
        let due = queues.iter().filter_map(|queue| Some(queue.held.front()?.0)).min();
        let wait = due.map_or(IDLE, |due| due.saturating_duration_since(Instant::now()));
        let mut sockets: Vec<_> =
            queues.iter().map(|it| PollFd::new(&it.socket, PollFlags::IN)).collect();
        rustix::io::retry_on_intr(|| poll(&mut sockets, wait.try_into().ok().as_ref()))?;
        let ready: Vec<bool> = sockets.iter().map(|socket| !socket.revents().is_empty()).collect();
        match changes.try_recv() {
            Ok(times) => {
                queues.iter_mut().for_each(|it| it.delay = times[it.from].max(times[it.to]) / 2)
            }
            Err(TryRecvError::Empty) => {}
            Err(TryRecvError::Disconnected) => return Ok(()),
        }
        for (queue, is_ready) in queues.iter_mut().zip(ready) {
            if is_ready {
                queue.hold_arrivals()?;
            }
            queue.release_due()?;
        }
    }
}

/// The packets from one node to another. The queue has the sender's number.
struct PacketQueue {
    socket: OwnedFd,
    from: usize,
    to: usize,
    delay: Duration,
    /// When each packet is due, and its id.
    held: VecDeque<(Instant, [u8; 4])>,
}

impl PacketQueue {
    fn bind(from: usize, to: usize) -> io::Result<Self> {
        let socket =
            net::socket(AddressFamily::NETLINK, SocketType::RAW, Some(netlink::NETFILTER))?;
        sockopt::set_socket_recv_buffer_size_force(&socket, SOCKET_BYTES)?;
        let queue = Self { socket, from, to, delay: Duration::ZERO, held: VecDeque::new() };
        let bind = (1, &[1, 0, 0, 0][..]);
        let copy_only_metadata = (2, &[0, 0, 0, 0, 1, 0, 0, 0][..]);
        let length = (3, &QUEUE_PACKETS_MAX.to_be_bytes()[..]);
        // `NFQA_CFG_F_GSO` keeps large segments in one piece.
        let [mask, flags] = [4, 5].map(|kind| (kind, &[0, 0, 0, 4][..]));
        queue.send(MESSAGE_CONFIG, &[bind, copy_only_metadata, length, mask, flags])?;
        Ok(queue)
    }

    /// Sends a request with attributes whose lengths are multiples of four.
    fn send(&self, kind: u16, attributes: &[(u16, &[u8])]) -> io::Result<()> {
        const REQUEST: u16 = 1;
        let mut body = [[0, 0], (self.from as u16).to_be_bytes()].concat();
        for (kind, value) in attributes {
            body.extend([4 + value.len() as u16, *kind].map(u16::to_ne_bytes).as_flattened());
            body.extend(*value);
        }
        let length = (16 + body.len() as u32).to_ne_bytes();
        let parts = [&length[..], &kind.to_ne_bytes(), &REQUEST.to_ne_bytes(), &[0; 8], &body];
        Ok(net::send(&self.socket, &parts.concat(), SendFlags::empty()).map(drop)?)
    }

    fn hold_arrivals(&mut self) -> io::Result<()> {
        let mut message = [0; PACKET_ID_AT + 4];
        loop {
            match net::recv(&self.socket, &mut message, RecvFlags::DONTWAIT) {
                Err(Errno::AGAIN) => return Ok(()),
                outcome => outcome?,
            };
            if message[4..6] != MESSAGE_PACKET.to_ne_bytes() {
                return Err(io::Error::other("the kernel has refused a request"));
            }
            let id = std::array::from_fn(|at| message[PACKET_ID_AT + at]);
            self.held.push_back((Instant::now() + self.delay, id));
        }
    }

    fn release_due(&mut self) -> io::Result<()> {
        const ACCEPT: u32 = 1;
        let now = Instant::now();
        let last = std::iter::from_fn(|| self.held.pop_front_if(|(due, _)| *due <= now)).last();
        let Some((_, id)) = last else { return Ok(()) };
        self.send(MESSAGE_VERDICT_BATCH, &[(2, [ACCEPT.to_be_bytes(), id].as_flattened())])
    }
}
