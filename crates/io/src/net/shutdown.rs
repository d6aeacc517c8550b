//! Shuts down a connection that another task or thread owns.

use super::{Hangup, silence::is_backing_off, stream::socket_hangup};
use rustix::net::{Shutdown, shutdown, sockopt};
use std::{
    os::fd::{AsFd as _, OwnedFd},
    sync::Weak,
    time::Duration,
};

/// A handle that shuts down one connection, on whichever thread it runs. It does not keep the
/// socket open.
#[derive(Clone, Debug)]
pub struct ShutdownHandle(pub(super) Weak<OwnedFd>);

impl ShutdownHandle {
    /// Returns how far the peer has closed the socket, even if unread data remains.
    #[must_use]
    pub fn hangup(&self) -> Hangup {
        self.0.upgrade().map_or(Hangup::Full, |socket| socket_hangup(&socket))
    }

    /// Shuts the socket down in both directions. Its owner is woken, can no longer send, and reads
    /// the end of the stream after any data that had already arrived.
    pub fn cut(&self) {
        if let Some(socket) = self.0.upgrade() {
            // Fails only if the connection has ended already.
            let _ = shutdown(&socket, Shutdown::Both);
        }
    }

    /// Like [`Self::cut`], but the peer gets a reset when the owner closes the socket. An orderly
    /// close would queue behind the data that the network does not deliver.
    pub fn reset(&self) {
        if let Some(socket) = self.0.upgrade() {
            // If the option cannot be set, the connection closes normally.
            let _ = sockopt::set_socket_linger(&socket, Some(Duration::ZERO));
        }
        self.cut();
    }

    /// Returns whether TCP has retransmitted or probed in vain, and its next attempt may be seconds
    /// away. A peer that merely does not read still answers the probes.
    #[must_use]
    pub fn is_backing_off(&self) -> bool {
        self.0.upgrade().is_some_and(|socket| is_backing_off(socket.as_fd()))
    }

    /// Returns whether the connection's owner has closed the socket.
    #[must_use]
    pub fn is_gone(&self) -> bool {
        self.0.strong_count() == 0
    }
}
