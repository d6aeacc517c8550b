//! Configures the kernel's NBD client over generic netlink (`<linux/nbd-netlink.h>`).
//!
//! A device that is configured this way keeps its requests while it is disconnected, and accepts a
//! new socket at any time.

use holdfast_io::{netlink::join, watch};
use rustix::{
    io::Errno,
    net::{
        AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, bind,
        netlink::{GENERIC, SocketAddrNetlink},
        recv, send, socket_with,
    },
};
use std::{
    io,
    os::fd::{AsRawFd as _, BorrowedFd, OwnedFd},
    path::Path,
};
use tokio::io::{Interest, unix::AsyncFd};

/// Bytes of `nlmsghdr` and of `genlmsghdr`.
const HEADER_BYTES: usize = 16 + 4;
/// The size of the receive buffer, which exceeds any reply.
const ANSWER_BYTES_MAX: usize = 16 << 10;

const NLM_F_REQUEST: u16 = 1;
const NLM_F_ACK: u16 = 4;
const NLMSG_ERROR: u16 = 2;
const NLA_F_NESTED: u16 = 1 << 15;
/// The client flag of the same name in `<linux/nbd.h>`.
const NBD_CFLAG_DISCONNECT_ON_CLOSE: u64 = 1 << 1;

/// The controller family, which resolves the names of other families (`<linux/genetlink.h>`).
mod controller {
    pub(super) const FAMILY: u16 = 0x10;
    pub(super) const GET_FAMILY: u8 = 3;
    pub(super) const FAMILY_ID: u16 = 1;
    pub(super) const FAMILY_NAME: u16 = 2;
    pub(super) const GROUPS: u16 = 7;
    pub(super) const GROUP_ID: u16 = 2;
}

mod command {
    pub(super) const CONNECT: u8 = 1;
    pub(super) const DISCONNECT: u8 = 2;
    pub(super) const RECONFIGURE: u8 = 3;
    pub(super) const LINK_DEAD: u8 = 4;
}

mod attribute {
    pub(super) const INDEX: u16 = 1;
    pub(super) const SIZE_BYTES: u16 = 2;
    pub(super) const BLOCK_SIZE_BYTES: u16 = 3;
    pub(super) const TIMEOUT: u16 = 4;
    pub(super) const SERVER_FLAGS: u16 = 5;
    pub(super) const CLIENT_FLAGS: u16 = 6;
    pub(super) const SOCKETS: u16 = 7;
    pub(super) const DEAD_CONN_TIMEOUT: u16 = 8;
    /// This attribute and the next are nested in `SOCKETS`.
    pub(super) const SOCKET: u16 = 1;
    pub(super) const SOCKET_FD: u16 = 1;
}

/// The parameters of a new NBD device.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NbdDeviceConfig {
    pub(crate) size_bytes: u64,
    pub(crate) block_bytes: u32,
    /// Transmission flags of the export.
    pub(crate) flags: u16,
    /// Requests fail after this many seconds without a connection.
    pub(crate) wait_s: u64,
}

/// A handle for configuring the kernel's NBD client over generic netlink.
pub(crate) struct Nbd {
    family: u16,
    /// The multicast group on which the kernel reports dead links.
    group: u32,
    socket: OwnedFd,
}

impl Nbd {
    /// # Errors
    /// This kernel has no NBD client, or its module is not loaded.
    pub(crate) fn open() -> io::Result<Self> {
        let mut nbd = Self { family: controller::FAMILY, group: 0, socket: generic()? };
        let mut ask = Message::new(nbd.family, controller::GET_FAMILY);
        ask.put(controller::FAMILY_NAME, b"nbd\0");
        let reply = nbd.ask(ask)?;
        let family = find(&reply, controller::FAMILY_ID).and_then(|id| id.try_into().ok());
        let group = find(&reply, controller::GROUPS)
            .and_then(|groups| attributes(groups).next())
            .and_then(|(_, group)| find(group, controller::GROUP_ID)?.try_into().ok());
        let unknown_format =
            || io::Error::other("the kernel's NBD netlink interface has an unknown format");
        nbd.family = u16::from_ne_bytes(family.ok_or_else(unknown_format)?);
        nbd.group = u32::from_ne_bytes(group.ok_or_else(unknown_format)?);
        Ok(nbd)
    }

    /// Creates a device on this connection, and returns its index.
    pub(crate) fn connect(
        &self,
        socket: BorrowedFd<'_>,
        config: NbdDeviceConfig,
    ) -> io::Result<u32> {
        let mut ask = Message::new(self.family, command::CONNECT);
        ask.put(attribute::SIZE_BYTES, &config.size_bytes.to_ne_bytes());
        ask.put(attribute::BLOCK_SIZE_BYTES, &u64::from(config.block_bytes).to_ne_bytes());
        // Zero disables the request timeout. Every 30 s, the kernel still resends the requests
        // whose connection was replaced.
        ask.put(attribute::TIMEOUT, &0_u64.to_ne_bytes());
        ask.put(attribute::SERVER_FLAGS, &u64::from(config.flags).to_ne_bytes());
        ask.put(attribute::DEAD_CONN_TIMEOUT, &config.wait_s.to_ne_bytes());
        ask.put_socket(socket);
        let reply = self.ask(ask)?;
        let index = find(&reply, attribute::INDEX).and_then(|index| index.try_into().ok());
        index
            .map(u32::from_ne_bytes)
            .ok_or_else(|| io::Error::other("the kernel's reply contains no device index"))
    }

    /// Gives a device a new connection in place of one that is dead.
    pub(crate) fn reconnect(&self, index: u32, socket: BorrowedFd<'_>) -> io::Result<()> {
        self.change(index, |ask| ask.put_socket(socket))
    }

    /// Resizes a device. This may wait for the requests in flight.
    pub(crate) fn resize(&self, index: u32, size_bytes: u64) -> io::Result<()> {
        self.change(index, |ask| ask.put(attribute::SIZE_BYTES, &size_bytes.to_ne_bytes()))
    }

    /// Makes a device disconnect at its last close.
    pub(crate) fn disconnect_on_close(&self, index: u32) -> io::Result<()> {
        let flags = NBD_CFLAG_DISCONNECT_ON_CLOSE.to_ne_bytes();
        self.change(index, |ask| ask.put(attribute::CLIENT_FLAGS, &flags))
    }

    fn change(&self, index: u32, what: impl FnOnce(&mut Message)) -> io::Result<()> {
        let mut ask = Message::new(self.family, command::RECONFIGURE);
        ask.put(attribute::INDEX, &index.to_ne_bytes());
        what(&mut ask);
        self.ask(ask).map(drop)
    }

    /// Disconnects a device, which fails its pending and future requests.
    pub(crate) fn disconnect(&self, index: u32) -> io::Result<()> {
        let mut ask = Message::new(self.family, command::DISCONNECT);
        ask.put(attribute::INDEX, &index.to_ne_bytes());
        self.ask(ask).map(drop)
    }

    /// Subscribes to the kernel's reports of dead links.
    pub(crate) fn dead_links(&self) -> io::Result<DeadLinks> {
        let socket = generic()?;
        join(&socket, self.group)?;
        Ok(DeadLinks(watch(socket, Interest::READABLE)?))
    }

    /// Sends a request, and returns the attributes of the reply. The kernel has queued the reply by
    /// the time that `send` returns.
    fn ask(&self, ask: Message) -> io::Result<Vec<u8>> {
        send(&self.socket, &ask.finish(), SendFlags::empty())?;
        let mut reply = Vec::new();
        let mut buffer = [0; ANSWER_BYTES_MAX];
        loop {
            let (bytes, _) = recv(&self.socket, &mut buffer[..], RecvFlags::empty())?;
            for message in messages(&buffer[..bytes]) {
                match message {
                    NetlinkReply::End(0) => return Ok(reply),
                    NetlinkReply::End(error) => return Err(io::Error::from_raw_os_error(-error)),
                    NetlinkReply::Payload { attributes, .. } => reply = attributes.to_vec(),
                }
            }
        }
    }
}

/// See [`Nbd::dead_links`].
pub(crate) struct DeadLinks(AsyncFd<OwnedFd>);

impl DeadLinks {
    /// Discards the reports that have arrived.
    pub(crate) fn clear(&self) {
        let receive = || recv(self.0.get_ref(), &mut [0; HEADER_BYTES], RecvFlags::empty());
        while matches!(receive(), Ok(_) | Err(Errno::NOBUFS | Errno::INTR)) {}
    }

    /// Resolves when a connection of that device is dead, or one may have been missed. Cancel-safe.
    pub(crate) async fn next(&self, index: u32) -> io::Result<()> {
        let mut buffer = [0; ANSWER_BYTES_MAX];
        loop {
            let mut readable = self.0.readable().await?;
            match recv(self.0.get_ref(), &mut buffer[..], RecvFlags::empty()) {
                Ok((bytes, _)) => {
                    let about = |event| match event {
                        NetlinkReply::Payload { command: command::LINK_DEAD, attributes } => {
                            find(attributes, attribute::INDEX) == Some(&index.to_ne_bytes())
                        }
                        _ => false,
                    };
                    if messages(&buffer[..bytes]).any(about) {
                        return Ok(());
                    }
                }
                // The socket's buffer overflowed, so a report may have been lost.
                Err(Errno::NOBUFS) => return Ok(()),
                Err(Errno::AGAIN) => readable.clear_ready(),
                Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
}

/// The number of a device such as `/dev/nbd3`.
pub(crate) fn index_of(device: &Path) -> Option<u32> {
    device.to_str()?.strip_prefix("/dev/nbd")?.parse().ok()
}

fn generic() -> io::Result<OwnedFd> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = socket_with(AddressFamily::NETLINK, SocketType::RAW, flags, Some(GENERIC))?;
    bind(&socket, &SocketAddrNetlink::new(0, 0))?;
    Ok(socket)
}

/// A netlink request: headers, then attributes, each aligned to four bytes.
struct Message(Vec<u8>);

impl Message {
    fn new(family: u16, command: u8) -> Self {
        let mut bytes = vec![0; 4];
        bytes.extend(family.to_ne_bytes());
        bytes.extend((NLM_F_REQUEST | NLM_F_ACK).to_ne_bytes());
        // The sequence number and the port id are unused.
        bytes.extend([0; 8]);
        // Command, version, reserved.
        bytes.extend([command, 1, 0, 0]);
        Self(bytes)
    }

    fn put(&mut self, kind: u16, value: &[u8]) {
        self.nest(kind, |message| message.0.extend_from_slice(value));
    }

    fn nest(&mut self, kind: u16, within: impl FnOnce(&mut Self)) {
        let at = self.0.len();
        self.0.extend([0; 2]);
        self.0.extend(kind.to_ne_bytes());
        within(self);
        let len = (self.0.len() - at) as u16;
        self.0[at..at + 2].copy_from_slice(&len.to_ne_bytes());
        self.0.resize(self.0.len().next_multiple_of(4), 0);
    }

    fn put_socket(&mut self, socket: BorrowedFd<'_>) {
        self.nest(attribute::SOCKETS | NLA_F_NESTED, |list| {
            list.nest(attribute::SOCKET | NLA_F_NESTED, |item| {
                item.put(attribute::SOCKET_FD, &socket.as_raw_fd().to_ne_bytes());
            });
        });
    }

    fn finish(mut self) -> Vec<u8> {
        let len = self.0.len() as u32;
        self.0[..4].copy_from_slice(&len.to_ne_bytes());
        self.0
    }
}

/// A message from the kernel.
#[derive(Debug, PartialEq, Eq)]
enum NetlinkReply<'a> {
    /// The end of a reply, with 0 or a negated error number.
    End(i32),
    Payload {
        command: u8,
        attributes: &'a [u8],
    },
}

fn messages(mut bytes: &[u8]) -> impl Iterator<Item = NetlinkReply<'_>> {
    std::iter::from_fn(move || {
        let len = u32::from_ne_bytes(bytes.get(..4)?.try_into().ok()?) as usize;
        let message = bytes.get(..len).filter(|message| message.len() >= HEADER_BYTES)?;
        bytes = bytes.get(len.next_multiple_of(4)..).unwrap_or(&[]);
        let kind = u16::from_ne_bytes([message[4], message[5]]);
        Some(match kind {
            NLMSG_ERROR => NetlinkReply::End(i32::from_ne_bytes(message[16..20].try_into().ok()?)),
            _ => {
                NetlinkReply::Payload { command: message[16], attributes: &message[HEADER_BYTES..] }
            }
        })
    })
}

fn attributes(mut bytes: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        let [a, b, c, d] = *bytes.first_chunk::<4>()?;
        let value = bytes.get(4..usize::from(u16::from_ne_bytes([a, b])))?;
        bytes = bytes.get((4 + value.len()).next_multiple_of(4)..).unwrap_or(&[]);
        Some((u16::from_ne_bytes([c, d]) & !NLA_F_NESTED, value))
    })
}

fn find(bytes: &[u8], kind: u16) -> Option<&[u8]> {
    attributes(bytes).find(|(found, _)| *found == kind).map(|(_, value)| value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoded_attributes_are_parsed_back() {
        let mut message = Message::new(33, command::CONNECT);
        message.put(attribute::INDEX, &5_u32.to_ne_bytes());
        message.put(controller::FAMILY_NAME, b"nbd\0\0");
        message.nest(attribute::SOCKETS | NLA_F_NESTED, |list| {
            list.nest(attribute::SOCKET, |item| item.put(attribute::SOCKET_FD, &[9; 4]));
        });
        let bytes = [message.finish(), vec![0; 2]].concat();
        let [NetlinkReply::Payload { command: command::CONNECT, attributes }] =
            messages(&bytes).collect::<Vec<_>>()[..]
        else {
            panic!("{bytes:?}");
        };
        assert_eq!(find(attributes, attribute::INDEX), Some(&5_u32.to_ne_bytes()[..]));
        assert_eq!(find(attributes, controller::FAMILY_NAME), Some(&b"nbd\0\0"[..]));
        let sockets = find(attributes, attribute::SOCKETS).unwrap();
        let item = find(sockets, attribute::SOCKET).unwrap();
        assert_eq!(find(item, attribute::SOCKET_FD), Some(&[9; 4][..]));
    }

    #[test]
    fn the_nbd_family_is_resolved_or_reported_missing() {
        // Every kernel has the controller family, but the NBD family may be missing.
        match Nbd::open() {
            Ok(nbd) => assert!(nbd.family > controller::FAMILY && nbd.group > 0),
            Err(error) => assert_eq!(error.kind(), io::ErrorKind::NotFound),
        }
    }
}
