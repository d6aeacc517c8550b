//! The shard's interface for granting and holding leases, which also detects unresponsive nodes.

use super::{ShardCore, ShardObserver};
use holdfast_types::NodeId;
use holdfast_wire::peer::{LeaseGrant, LeaseRenewal};

/// A node that answers no renewal for this long, or for one lease period if that is longer, is
/// considered down and the streams to it are closed. With the default lease, this allows three
/// renewals plus time to answer.
pub const PEER_SILENT_MS: u64 = 1000;

impl ShardCore {
    /// Answers a node's renewal.
    pub fn grant(&mut self, now_ms: u64, from: NodeId, renew: &LeaseRenewal) -> LeaseGrant {
        self.server.renew(now_ms, from, renew)
    }

    /// Builds a renewal to send to a node now. The lease counts from this moment. The renewal
    /// confirms that the engines listed in the last grant have stopped, which [`Self::granted`]
    /// ensures.
    pub fn renewal(&mut self, now_ms: u64, to: NodeId) -> LeaseRenewal {
        self.leases.renewal(now_ms, to)
    }

    /// Records a node's grant. The engines that it lists as fenced have stopped when this returns.
    pub fn granted(
        &mut self,
        now_ms: u64,
        from: NodeId,
        grant: &LeaseGrant,
        witness: &mut impl ShardObserver,
    ) {
        for (volume, promised) in self.leases.granted(now_ms, from, grant) {
            self.attached_volumes.fence_off(volume, promised, witness);
        }
        for attached_volume in self.attached_volumes.active().filter(|it| it.waits_for(from)) {
            attached_volume.request_queue.schedule();
        }
    }

    /// Records that the lease connection to a node was lost.
    pub fn disconnected(&mut self, node: NodeId) {
        self.leases.disconnected(node);
    }

    /// A node has left the cluster.
    pub fn forget_node(&mut self, node: NodeId) {
        self.leases.forget(node);
    }

    /// Returns the remaining time of the lease from `node`, in milliseconds.
    #[must_use]
    pub fn lease_ms(&self, node: NodeId, now_ms: u64) -> u64 {
        self.leases.until_ms(node).saturating_sub(now_ms)
    }

    /// Returns the time in milliseconds after which a silent node is considered down.
    #[must_use]
    pub fn silent_ms(&self) -> u64 {
        PEER_SILENT_MS.max(self.lease_ms)
    }

    /// Returns whether `node` has been silent for too long, counting from its last answer or from
    /// `since_ms`, whichever is later.
    #[must_use]
    pub fn is_silent(&self, node: NodeId, since_ms: u64, now_ms: u64) -> bool {
        let heard_ms = self.leases.heard_ms(node).unwrap_or(0).max(since_ms);
        now_ms.saturating_sub(heard_ms) > self.silent_ms()
    }
}
