//! The shard's interface for granting and holding leases, which also detects unresponsive nodes.

use super::{ShardCore, ShardObserver};
use crate::lease::LeaseUpdate;
use holdfast_types::{Epoch, NodeId, StripeId};
use holdfast_wire::peer::{LeaseGrant, LeaseRenewal};
use std::sync::Arc;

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
    /// The caller must offer the result to [`Self::follow_lease`] of each other shard.
    #[must_use = "the engines of other shards depend on it"]
    pub fn granted(
        &mut self,
        now_ms: u64,
        from: NodeId,
        grant: &LeaseGrant,
        observer: &mut impl ShardObserver,
    ) -> Option<Arc<LeaseUpdate>> {
        let fenced = self.leases.granted(now_ms, from, grant);
        self.act_on_grant(from, &fenced, observer);
        self.leases.update_for_siblings(from, self.siblings)
    }

    /// Renews the node's lease from itself, which covers the replicas that its engines reach on
    /// other shards. The result is that of [`Self::granted`].
    #[must_use = "the engines of other shards depend on it"]
    pub fn renew_own_lease(
        &mut self,
        now_ms: u64,
        observer: &mut impl ShardObserver,
    ) -> Option<Arc<LeaseUpdate>> {
        let renewal = self.renewal(now_ms, self.node);
        let grant = self.grant(now_ms, self.node, &renewal);
        self.granted(now_ms, self.node, &grant, observer)
    }

    /// Applies a grant that the first shard has received.
    pub fn follow_lease(&mut self, update: &LeaseUpdate, observer: &mut impl ShardObserver) {
        self.act_on_grant(update.from, &update.fenced, observer);
        self.leases.follow(update);
    }

    /// Stops the fenced engines, and schedules those that may be waiting for the lease.
    fn act_on_grant(
        &mut self,
        from: NodeId,
        fenced: &[(StripeId, Epoch)],
        observer: &mut impl ShardObserver,
    ) {
        for (stripe, promised) in fenced {
            self.attached_volumes.fence_off(*stripe, *promised, observer);
        }
        for attached_volume in self.attached_volumes.active().filter(|it| it.waits_for(from)) {
            attached_volume.request_queue.schedule();
        }
    }

    /// Records that the lease connection to a node was lost.
    pub fn disconnected(&mut self, node: NodeId) {
        self.leases.disconnected(node);
    }

    /// Forgets the lease from a node that has left the cluster.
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
        let last_grant_ms = self.leases.last_grant_ms(node).unwrap_or(0).max(since_ms);
        now_ms.saturating_sub(last_grant_ms) > self.silent_ms()
    }
}
