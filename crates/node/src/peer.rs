//! Connections between nodes. One listener takes them all: the first frame says what
//! a connection is for. The metadata group's, and what nodes ask each other for
//! the management API, stay on the control plane; the data plane's move to the shard.

mod answers;
mod ask;
mod links;
mod listen;
#[cfg(test)]
mod tests;

pub(crate) use answers::FromPeers;
pub(crate) use ask::{
    Answer, Ask, LocalClient, LocalDisk, LocalEngine, LocalFill, LocalMember, LocalReplica,
    LocalUsage, LogEnd, Remains, Report, SlotSum, Stray,
};
pub(crate) use links::Links;
pub(crate) use listen::{Answers, PeerListener};

use holdfast_link::gate::Gate;
use holdfast_types::{ClusterId, NodeId};
use std::sync::{Arc, OnceLock};

/// Who this node is, to others. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Identity {
    pub(crate) node: NodeId,
    gate: Gate,
    cluster: Arc<OnceLock<ClusterId>>,
}

impl Identity {
    /// A node that is in no cluster, as far as is known yet.
    pub(crate) fn new(node: NodeId, gate: Gate) -> Self {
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
