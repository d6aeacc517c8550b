//! The calls that create, connect and configure sockets and pipes.

use super::descriptors::Object;
use super::{Halt, Kernel, Outcome};
use crate::fs::{Device, Node};
use crate::host::{clock, memory};
use crate::net::tcp::{Connection, Phase};
use crate::net::{Name, SocketId, State, local};
use crate::units::{MICROSECOND, MILLISECOND, SECOND};
use libc::{AF_INET, AF_UNIX, IPPROTO_TCP, SOL_SOCKET, c_int};
use rustix::io::{Errno, Result};
use std::mem::offset_of;
use std::net::{Ipv4Addr, SocketAddrV4};

const FILE_FLAGS: u64 = (libc::SOCK_NONBLOCK | libc::SOCK_CLOEXEC) as u64;

/// Returns a value through a buffer and the address of its length, which may both be null.
fn put_sized(buffer: u64, len_address: u64, value: &[u8]) -> Outcome {
    if buffer != 0 {
        let len = memory::int(len_address)?.min(value.len() as u32);
        memory::write(buffer, &value[..len as usize])?;
        memory::put_int(len_address, len)?;
    }
    Ok(0)
}

fn tcp_info(connection: &Connection) -> Vec<u8> {
    let mut info = vec![0; size_of::<libc::tcp_info>()];
    info[offset_of!(libc::tcp_info, tcpi_retransmits)] = connection.retransmits;
    info[offset_of!(libc::tcp_info, tcpi_probes)] = connection.probes;
    info[offset_of!(libc::tcp_info, tcpi_backoff)] = connection.backoff;
    for (offset, value) in [
        (offset_of!(libc::tcp_info, tcpi_snd_mss), connection.options.segment_bytes),
        (
            offset_of!(libc::tcp_info, tcpi_last_ack_recv),
            ((clock::now() - connection.last_heard) / MILLISECOND) as u32,
        ),
    ] {
        info[offset..][..4].copy_from_slice(&value.to_le_bytes());
    }
    info
}

impl Kernel {
    pub(super) fn socket(&mut self, fd: u64) -> Result<SocketId> {
        let file = self.file(fd)?;
        if let Object::Socket(socket) = self.files[file].object {
            Ok(socket)
        } else {
            Err(Errno::NOTSOCK)
        }
    }

    fn open_socket(&mut self, socket: SocketId, flags: u64) -> u64 {
        self.open_object(Object::Socket(socket), flags & FILE_FLAGS | libc::O_RDWR as u64)
    }

    pub(super) fn new_socket(&mut self, family: c_int, kind: u64) -> Outcome {
        if ![AF_INET, AF_UNIX].contains(&family)
            || (kind & !FILE_FLAGS) as c_int != libc::SOCK_STREAM
        {
            return Err(Errno::AFNOSUPPORT.into());
        }
        let socket = self.network.open(self.threads[self.current].machine, family);
        Ok(self.open_socket(socket, kind))
    }

    /// Creates two connected Unix sockets, or with `AF_UNSPEC` a pipe.
    pub(super) fn new_pair(&mut self, family: c_int, flags: u64, descriptors: u64) -> Outcome {
        let pair = [(); 2].map(|()| self.network.open(0, family));
        self.network
            .join(pair, if family == AF_UNIX { local::UNIX_BYTES } else { local::PIPE_BYTES });
        for (socket, address) in pair.into_iter().zip([descriptors, descriptors + 4]) {
            self.network.sockets[socket].credentials = self.process().number;
            memory::put_int(address, self.open_socket(socket, flags) as u32)?;
        }
        Ok(0)
    }

    /// Reads a `sockaddr`. With `creates`, this makes the file of a Unix socket.
    fn name(&mut self, socket: SocketId, address: u64, creates: bool) -> Outcome<Name> {
        if self.network.sockets[socket].family == AF_INET {
            let (port, ip) =
                (u16::from_be_bytes(memory::array(address + 2)?), memory::array::<4>(address + 4)?);
            return Ok(Name::Tcp(
                self.network.sockets[socket].machine,
                SocketAddrV4::new(ip.into(), port),
            ));
        }
        let at = (libc::AT_FDCWD as u64, address + 2);
        let inode = match self.existing(at, true) {
            Ok(_) if creates => return Err(Errno::ADDRINUSE.into()),
            Err(_) if creates => self.create(at, Node::Socket, 0o777)?,
            found => found?,
        };
        Ok(Name::Unix(self.tree.inodes[inode].number))
    }

    pub(super) fn bind(&mut self, fd: u64, address: u64) -> Outcome {
        let socket = self.socket(fd)?;
        let name = self.name(socket, address, true)?;
        Ok(self.network.bind(socket, name).map(|()| 0)?)
    }

    pub(super) fn listen(&mut self, fd: u64) -> Outcome {
        let (socket, process) = (self.socket(fd)?, self.process().number);
        self.network.listen(socket, process);
        Ok(0)
    }

    pub(super) fn connect(&mut self, fd: u64, address: u64) -> Outcome {
        let (file, socket, process) = (self.file(fd)?, self.socket(fd)?, self.process().number);
        let name = self.name(socket, address, false)?;
        let connected = self.network.connect(socket, name, process);
        self.block_on(file, 0, connected).map(|()| 0)
    }

    pub(super) fn accept(&mut self, fd: u64, buffer: u64, len_address: u64, flags: u64) -> Outcome {
        let (file, listener) = (self.file(fd)?, self.socket(fd)?);
        let accepted = self.network.accept(listener);
        let socket = self.block_on(file, 0, accepted)?;
        put_sized(buffer, len_address, &self.encoded_address(socket, true))?;
        Ok(self.open_socket(socket, flags))
    }

    pub(super) fn shut_down(&mut self, fd: u64, how: c_int) -> Outcome {
        let socket = self.socket(fd)?;
        Ok(self
            .network
            .shut_down(socket, how != libc::SHUT_WR, how != libc::SHUT_RD)
            .map(|()| 0)?)
    }

    fn encoded_address(&self, socket: SocketId, of_peer: bool) -> Vec<u8> {
        let socket = &self.network.sockets[socket];
        let family = (socket.family as u16).to_le_bytes();
        let address = match (&socket.state, socket.name) {
            _ if socket.family != AF_INET => return family.to_vec(),
            (State::Tcp(flow, _), _) if of_peer => flow.remote,
            (State::Tcp(flow, _), _) => flow.local,
            (_, Some(Name::Tcp(_, address))) => address,
            _ => SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, 0),
        };
        [&family[..], &address.port().to_be_bytes(), &address.ip().octets(), &[0; 8]].concat()
    }

    pub(super) fn socket_address(
        &mut self,
        fd: u64,
        of_peer: bool,
        buffer: u64,
        len_address: u64,
    ) -> Outcome {
        let socket = self.socket(fd)?;
        let is_connected = match &self.network.sockets[socket].state {
            State::Tcp(_, connection) => connection.phase == Phase::Established,
            state => matches!(state, State::Local(_)),
        };
        if of_peer && !is_connected {
            return Err(Errno::NOTCONN.into());
        }
        put_sized(buffer, len_address, &self.encoded_address(socket, of_peer))
    }

    pub(super) fn set_option(&mut self, fd: u64, option: (c_int, c_int), address: u64) -> Outcome {
        let (file, socket, value) = (self.file(fd)?, self.socket(fd)?, memory::int(address)?);
        let (network, seconds) = (&mut self.network, u64::from(value) * SECOND);
        match option {
            (SOL_SOCKET, libc::SO_KEEPALIVE) => {
                network.configure(socket, |it| it.keeps_alive = value != 0)
            }
            (IPPROTO_TCP, libc::TCP_KEEPIDLE) => {
                network.configure(socket, |it| it.keepalive_idle = seconds)
            }
            (IPPROTO_TCP, libc::TCP_KEEPINTVL) => {
                network.configure(socket, |it| it.keepalive_interval = seconds)
            }
            (IPPROTO_TCP, libc::TCP_KEEPCNT) => {
                network.configure(socket, |it| it.keepalive_probes = value as u8)
            }
            (IPPROTO_TCP, libc::TCP_MAXSEG) => {
                network.configure(socket, |it| it.segment_bytes = value)
            }
            (SOL_SOCKET, libc::SO_LINGER) => {
                let resets = value != 0 && memory::int(address + 4)? == 0;
                network.configure(socket, |it| it.resets_on_close = resets);
            }
            (SOL_SOCKET, libc::SO_SNDBUF | libc::SO_SNDBUFFORCE) => {
                if let State::Local(end) = &mut network.sockets[socket].state {
                    end.send_bytes = value as usize;
                }
            }
            (SOL_SOCKET, libc::SO_RCVTIMEO | libc::SO_SNDTIMEO) => {
                let [us] = memory::words(address + 8)?;
                self.files[file].timeout = Some(seconds + us * MICROSECOND).filter(|it| *it > 0);
            }
            // There is no TIME_WAIT and no delay by Nagle's algorithm. Only the clients of buckets set
            // the timeout, and their requests have deadlines too. Send buffers have a fixed size.
            (SOL_SOCKET, libc::SO_REUSEADDR)
            | (IPPROTO_TCP, libc::TCP_NODELAY | libc::TCP_USER_TIMEOUT | libc::TCP_NOTSENT_LOWAT) =>
                {}
            _ => return Err(Halt::Unsupported),
        }
        Ok(0)
    }

    pub(super) fn option(
        &mut self,
        fd: u64,
        option: (c_int, c_int),
        buffer: u64,
        len_address: u64,
    ) -> Outcome {
        let socket = self.socket(fd)?;
        let socket = &mut self.network.sockets[socket];
        let int = |value: c_int| value.to_le_bytes().to_vec();
        let value = match (option, &mut socket.state) {
            ((SOL_SOCKET, libc::SO_ERROR), State::Tcp(_, it)) => {
                int(it.error.take().map_or(0, Errno::raw_os_error))
            }
            ((SOL_SOCKET, libc::SO_ERROR), _) => int(0),
            ((SOL_SOCKET, libc::SO_DOMAIN), _) => int(socket.family),
            ((SOL_SOCKET, libc::SO_PEERCRED), _) => {
                [socket.credentials as c_int, 0, 0].map(int).concat()
            }
            ((IPPROTO_TCP, libc::TCP_INFO), State::Tcp(_, it)) => tcp_info(it),
            ((IPPROTO_TCP, libc::TCP_NODELAY), State::Tcp(..)) => int(1),
            ((IPPROTO_TCP, _), State::Local(_)) => return Err(Errno::OPNOTSUPP.into()),
            _ => return Err(Halt::Unsupported),
        };
        put_sized(buffer, len_address, &value)
    }

    /// Implements setns(2), which moves a thread to another machine.
    pub(super) fn enter_machine(&mut self, fd: u64) -> Outcome {
        let inode = self.inode(fd)?;
        let Node::Device(Device::Machine(machine)) = self.tree.inodes[inode].node else {
            return Err(Errno::INVAL.into());
        };
        self.thread().machine = machine;
        Ok(0)
    }
}
