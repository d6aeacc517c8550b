//! Ending a connection that another task or thread owns.

use rustix::net::{Shutdown, shutdown};
use std::{os::fd::OwnedFd, sync::Weak};

/// Ends one connection, wherever it is served by then. Does not keep its socket open.
#[derive(Clone, Debug)]
pub struct ShutdownHandle(pub(super) Weak<OwnedFd>);

impl ShutdownHandle {
    /// Shuts the socket down in both directions. Its owner is woken, can no longer send, and reads
    /// the end of the stream after any data that had already arrived.
    pub fn cut(&self) {
        if let Some(socket) = self.0.upgrade() {
            // Fails only if the connection has ended already.
            let _ = shutdown(&socket, Shutdown::Both);
        }
    }

    /// Whether its owner has closed the socket.
    #[must_use]
    pub fn is_gone(&self) -> bool {
        self.0.strong_count() == 0
    }
}
