//! Pipes and connected Unix sockets, which deliver their bytes at once.

use super::{
    Events, HANGUP, Network, READ_HANGUP, READABLE, SocketId, State, WRITABLE, copy_range,
};
use rustix::io::{Errno, Result};
use std::collections::VecDeque;

pub(crate) const PIPE_BYTES: usize = 64 << 10;
/// The default of `net.core.wmem_default`.
pub(crate) const UNIX_BYTES: usize = 208 << 10;

pub(crate) struct End {
    /// The other end, until it is closed.
    peer: Option<SocketId>,
    unread: VecDeque<u8>,
    /// How much of what this end writes may be unread.
    pub(crate) send_bytes: usize,
    read_ended: bool,
    write_ended: bool,
    /// The other end was closed with unread data, which the next read reports.
    is_reset: bool,
}

impl Network {
    /// Connects two new sockets.
    pub(crate) fn join(&mut self, [a, b]: [SocketId; 2], send_bytes: usize) {
        for (own, peer) in [(a, Some(b)), (b, Some(a))] {
            let end = End {
                peer,
                unread: VecDeque::new(),
                send_bytes,
                read_ended: false,
                write_ended: false,
                is_reset: false,
            };
            self.sockets[own].state = State::Local(end);
        }
    }

    fn end(&mut self, id: SocketId) -> &mut End {
        let State::Local(end) = &mut self.sockets[id].state else {
            unreachable!("not a local stream")
        };
        end
    }

    pub(super) fn local_events(&self, end: &End) -> Events {
        let is_full = end.peer.is_some_and(|peer| {
            matches!(&self.sockets[peer].state, State::Local(peer) if peer.unread.len() >= end.send_bytes)
        });
        super::events([
            (READABLE, end.read_ended || !end.unread.is_empty()),
            (WRITABLE, end.write_ended || !is_full),
            (READ_HANGUP, end.read_ended),
            (HANGUP, end.read_ended && end.write_ended),
        ])
    }

    pub(super) fn write_locally(&mut self, id: SocketId, data: &[u8]) -> Result<usize> {
        let End { peer: Some(peer), write_ended: false, send_bytes, .. } = *self.end(id) else {
            return Err(Errno::PIPE);
        };
        let unread = &mut self.end(peer).unread;
        let taken = data.len().min(send_bytes.saturating_sub(unread.len()));
        if taken == 0 && !data.is_empty() {
            return Err(Errno::AGAIN);
        }
        unread.extend(&data[..taken]);
        self.announce(peer, READABLE);
        Ok(taken)
    }

    pub(super) fn read_locally(
        &mut self,
        id: SocketId,
        len: usize,
        peeks: bool,
    ) -> Result<Vec<u8>> {
        let end = self.end(id);
        if end.unread.is_empty() && std::mem::take(&mut end.is_reset) {
            return Err(Errno::CONNRESET);
        }
        if end.unread.is_empty() && !end.read_ended {
            return Err(Errno::AGAIN);
        }
        let data = copy_range(&end.unread, 0..len.min(end.unread.len()));
        if !peeks {
            end.unread.drain(..data.len());
            end.peer.into_iter().for_each(|peer| self.announce(peer, WRITABLE));
        }
        Ok(data)
    }

    pub(super) fn shut_down_locally(&mut self, id: SocketId, reading: bool, writing: bool) {
        let peer = self.end(id).peer.map(|peer| (peer, writing, reading));
        for (id, reading, writing) in peer.into_iter().chain([(id, reading, writing)]) {
            self.end(id).read_ended |= reading;
            self.end(id).write_ended |= writing;
            self.announce(id, self.events(id));
        }
    }

    pub(super) fn close_locally(&mut self, id: SocketId) {
        self.shut_down_locally(id, true, true);
        let is_reset = !self.end(id).unread.is_empty();
        if let Some(peer) = self.end(id).peer {
            let peer = self.end(peer);
            (peer.peer, peer.is_reset) = (None, is_reset);
        }
    }
}
