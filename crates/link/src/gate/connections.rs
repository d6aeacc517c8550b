//! The connections that went through the gate, on whichever thread they are now.

use holdfast_io::net::ShutdownHandle;
use holdfast_trust::{Fingerprint, TrustStore};
use holdfast_types::NodeId;

#[derive(Debug)]
pub(super) struct TrackedConnection {
    pub(super) cutter: ShutdownHandle,
    /// This node has opened it.
    pub(super) dialled: bool,
    pub(super) peer: NodeId,
    /// This node's and the peer's; none on plain TCP.
    pub(super) keys: Option<(Fingerprint, Fingerprint)>,
}

impl TrackedConnection {
    pub(super) fn is_trusted(&self, roll: &TrustStore) -> bool {
        self.keys.map_or(!roll.is_secure(), |(_, key)| roll.lists(self.peer, key))
    }
}

#[derive(Debug, Default)]
pub(super) struct OpenConnections(Vec<TrackedConnection>);

impl OpenConnections {
    /// The list grows only when all in it are open.
    pub(super) fn add(&mut self, connection: TrackedConnection) {
        if self.0.len() == self.0.capacity() {
            self.0.retain(|it| !it.cutter.is_gone());
        }
        self.0.push(connection);
    }

    /// Whether there was any.
    pub(super) fn cut(&mut self, which: impl Fn(&TrackedConnection) -> bool) -> bool {
        self.0.retain(|it| !it.cutter.is_gone());
        let before = self.0.len();
        self.0.extract_if(.., |it| which(it)).for_each(|it| it.cutter.cut());
        self.0.len() < before
    }
}
