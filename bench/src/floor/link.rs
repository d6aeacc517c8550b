//! The sockets of a node.

use super::inbox::Inbox;
use holdfast_io::net::Outbox;
use rustix::io::Errno;
use std::{io, os::fd::OwnedFd};

/// Identifies a socket. Ids are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LinkId(pub(super) u64);

/// The role of a link's peer.
pub(super) enum PeerKind {
    /// An NBD client, with its connection state.
    Client(super::primary::Client),
    /// The follower with this index.
    Follower(usize),
    /// The primary, which sends the batches to log.
    Primary,
}

/// A socket with its buffers and readiness state.
pub(super) struct Link {
    pub(super) id: LinkId,
    pub(super) fd: OwnedFd,
    pub(super) kind: PeerKind,
    pub(super) inbox: Inbox,
    pub(super) outbox: Outbox,
    /// Whether the socket may have unread data.
    pub(super) readable: bool,
    /// Whether the socket may have free send buffer space.
    pub(super) writable: bool,
}

impl Link {
    /// Reads once, and returns whether any bytes arrived. An error means that the link is closed.
    pub(super) fn receive(&mut self) -> io::Result<bool> {
        let mut buffers = self.inbox.receive_buffers();
        let wanted: usize = buffers.iter().map(|slice| slice.len()).sum();
        let outcome = rustix::io::readv(&self.fd, &mut buffers);
        drop(buffers);
        let got = match outcome {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(got) => got,
            Err(Errno::INTR) => return Ok(false),
            Err(Errno::AGAIN) => 0,
            Err(error) => return Err(error.into()),
        };
        // A short read has emptied the socket.
        self.readable = got == wanted;
        self.inbox.received(got);
        Ok(got > 0)
    }

    /// Sends queued output until the socket would block.
    pub(super) fn send(&mut self) -> io::Result<()> {
        while self.writable && self.outbox.bytes() > 0 {
            let (pieces, total) = self.outbox.gather();
            let sent = match rustix::io::writev(&self.fd, &pieces) {
                Ok(sent) => sent,
                Err(Errno::INTR) => continue,
                Err(Errno::AGAIN) => 0,
                Err(error) => return Err(error.into()),
            };
            drop(pieces);
            self.writable = sent == total;
            self.outbox.advance(sent, |never| never);
        }
        Ok(())
    }
}

/// A node's sockets, which are few enough for a linear search.
#[derive(Default)]
pub(super) struct Links {
    pub(super) all: Vec<Link>,
    last: u64,
}

impl Links {
    pub(super) fn add(&mut self, fd: OwnedFd, kind: PeerKind, inbox: Inbox) -> LinkId {
        self.last += 1;
        let id = LinkId(self.last);
        let outbox = Outbox::default();
        self.all.push(Link { id, fd, kind, inbox, outbox, readable: true, writable: true });
        id
    }

    /// The number of bytes queued for the slowest follower.
    pub(super) fn backlog(&self) -> usize {
        let followers = self.all.iter().filter(|link| matches!(link.kind, PeerKind::Follower(_)));
        followers.map(|link| link.outbox.bytes()).max().unwrap_or_default()
    }

    pub(super) fn get(&mut self, id: LinkId) -> Option<&mut Link> {
        self.all.iter_mut().find(|link| link.id == id)
    }
}
