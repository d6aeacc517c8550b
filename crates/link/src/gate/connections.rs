//! Tracks the connections that the gate has admitted or dialled, on all threads.

use holdfast_io::net::ShutdownHandle;
use holdfast_trust::{Fingerprint, TrustStore};
use holdfast_types::NodeId;

#[derive(Debug)]
pub(super) struct TrackedConnection {
    pub(super) cutter: ShutdownHandle,
    /// This node initiated the connection.
    pub(super) dialled: bool,
    pub(super) peer: NodeId,
    /// This node's key and the peer's, or `None` on plain TCP.
    pub(super) keys: Option<(Fingerprint, Fingerprint)>,
}

impl TrackedConnection {
    pub(super) fn is_trusted(&self, trust_store: &TrustStore) -> bool {
        self.keys.map_or(!trust_store.is_secure(), |(_, key)| trust_store.lists(self.peer, key))
    }
}

#[derive(Debug, Default)]
pub(super) struct OpenConnections(Vec<TrackedConnection>);

impl OpenConnections {
    /// Adds a connection. Closed ones are pruned whenever the list would otherwise reallocate.
    pub(super) fn add(&mut self, connection: TrackedConnection) {
        if self.0.len() == self.0.capacity() {
            self.0.retain(|it| !it.cutter.is_gone());
        }
        self.0.push(connection);
    }

    /// The connections to and from `peer`.
    pub(super) fn with_peer(&self, peer: NodeId) -> Vec<ShutdownHandle> {
        self.0.iter().filter(|it| it.peer == peer).map(|it| it.cutter.clone()).collect()
    }

    /// Closes the connections that match `which`, and returns whether there were any.
    pub(super) fn cut(&mut self, which: impl Fn(&TrackedConnection) -> bool) -> bool {
        self.0.retain(|it| !it.cutter.is_gone());
        let before = self.0.len();
        self.0.extract_if(.., |it| which(it)).for_each(|it| it.cutter.cut());
        self.0.len() < before
    }
}
