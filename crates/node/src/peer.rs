//! Connections between nodes. One listener takes them all: the first frame says what
//! a connection is for. The metadata group's, and what nodes ask each other for
//! the management API, stay on the control plane; the data plane's move to the shard.

mod error;
mod listener;
mod pool;
mod query;
#[cfg(test)]
mod tests;

pub(crate) use error::QueryError;
pub(crate) use listener::{PeerHandler, PeerListener, RelayOrigin, until_stopped};
pub(crate) use pool::PeerPool;
pub(crate) use query::{
    ClientReport, DiskReport, EngineReport, LocalEvent, LogEnd, MemberReport, NodeReport,
    OrphanReplica, PeerQuery, PeerResponse, RebuildReport, ReplicaReport, ScrubRecord,
    SlotChecksums, SurvivingState, UsageReport,
};

use holdfast_link::gate::PeerGate;
use holdfast_types::{ClusterId, NodeId};
use std::sync::{Arc, OnceLock};

/// Who this node is, to others. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct NodeIdentity {
    pub(crate) node: NodeId,
    gate: PeerGate,
    cluster: Arc<OnceLock<ClusterId>>,
}

impl NodeIdentity {
    /// A node that is in no cluster, as far as is known yet.
    pub(crate) fn new(node: NodeId, gate: PeerGate) -> Self {
        Self { node, gate, cluster: Arc::default() }
    }

    /// Its cluster.
    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        self.cluster.get().copied()
    }

    /// It is part of this cluster, for ever.
    pub(crate) fn set_cluster(&self, cluster: ClusterId) {
        // Said again, it is the same one: a cluster's id never changes.
        let _ = self.cluster.set(cluster);
    }
}
