//! The holder's side of read leases. It tracks, for each peer node, the time until which that
//! node's replicas will not let another engine serve in place of this node's engines.
//!
//! One renewal per peer covers all volumes. The holder counts a lease from when it *sent* the
//! renewal, and the granter from when it received it, so the lease expires first at the holder
//! whatever the network delay.
//!
//! A grant lists the volumes that newer engines have fenced. The caller must stop those volumes'
//! engines before it relies on the lease. [`LeaseHolder::granted`] returns the list, and the next
//! renewal confirms it to the granter.
//!
//! On a node with several shards, only the first one renews. It passes each grant to the others as
//! a [`LeaseUpdate`], so that each shard reads its own holder without a lock.
//!
//! The nodes' clocks need not agree, but they must run at about the same rate.
//! [`LEASE_MARGIN_DIVISOR`](holdfast_wire::peer::LEASE_MARGIN_DIVISOR) sets the tolerated drift.

use holdfast_types::{
    Epoch, IdMap, NodeId, StripeId,
    mutant::{self, Mutant},
};
use holdfast_wire::peer::{LeaseGrant, LeaseRenewal, less_margin_ms};
use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

/// The milliseconds that the holder deducts from a lease in addition to the drift margin. Both
/// sides read their clocks in whole milliseconds, and each reading may be off by one more
/// ([`holdfast_io::clock::UNSEEN_NS`]).
pub const LEASE_GRANULARITY_MS: u64 = 4;
/// The number of renewals per lease period, chosen so that one or two may be lost.
pub const RENEWALS_PER_LEASE: u64 = 4;
/// The maximum number of unanswered renewals tracked per peer. Only a silent peer exceeds it. The
/// oldest is then dropped, since its grant would expire first.
pub const RENEWALS_OPEN_MAX: usize = 16;

/// Returns how long the holder may rely on a grant of `lease_ms`, in milliseconds from when it sent
/// the renewal.
#[must_use]
pub const fn held_ms(lease_ms: u64) -> u64 {
    less_margin_ms(lease_ms).saturating_sub(LEASE_GRANULARITY_MS)
}

/// The leases that this node holds from other nodes. In all methods, `now_ms` is the current boot
/// clock time ([`holdfast_io::BootClock`]) and must never decrease.
#[derive(Clone, Debug, Default)]
pub struct LeaseHolder {
    peers: IdMap<NodeId, PeerLease>,
    last_seq: u64,
    version: u64,
}

#[derive(Clone, Debug, Default)]
struct PeerLease {
    until_ms: u64,
    last_grant_ms: Option<u64>,
    /// Unanswered renewals as sequence number and send time, oldest first.
    open: VecDeque<(u64, u64)>,
    /// The fenced volumes to confirm in the next renewal.
    to_confirm: Vec<(StripeId, Epoch)>,
    /// The update that carries those volumes to the other shards.
    shared: Option<Arc<LeaseUpdate>>,
}

/// The state of the lease from one node after a grant, for the shards that do not renew. An update
/// may be lost or late, because every grant lists all fenced volumes that are still unconfirmed.
#[derive(Debug)]
pub struct LeaseUpdate {
    /// The granting node.
    pub from: NodeId,
    /// The fenced volumes that the grant lists.
    pub fenced: Vec<(StripeId, Epoch)>,
    until_ms: u64,
    last_grant_ms: Option<u64>,
    /// The number of shards that have not applied this update.
    unapplied: AtomicUsize,
}

impl LeaseHolder {
    /// Creates a holder without leases.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Builds a renewal to send to `to` now. It confirms the fenced volumes that earlier grants
    /// listed, so their engines on this shard must already have stopped. It confirms nothing while
    /// another shard has not applied the last grant.
    pub fn renewal(&mut self, now_ms: u64, to: NodeId) -> LeaseRenewal {
        // Sequence numbers start from the clock so that none is reused, even if this process
        // restarts while a grant is in flight.
        self.last_seq = now_ms.max(self.last_seq + 1);
        let peer = self.peers.entry(to).or_default();
        if peer.open.len() == RENEWALS_OPEN_MAX {
            peer.open.pop_front();
        }
        peer.open.push_back((self.last_seq, now_ms));
        let is_applied =
            peer.shared.as_ref().is_none_or(|update| update.unapplied.load(Ordering::Acquire) == 0);
        let confirmed = if is_applied { std::mem::take(&mut peer.to_confirm) } else { Vec::new() };
        LeaseRenewal { seq: self.last_seq, confirmed }
    }

    /// Records a grant and returns the fenced volumes that it lists. Before it checks any lease or
    /// sends any renewal, the caller must stop each listed volume's engine if its epoch is lower
    /// than the listed one.
    #[must_use = "engines that were fenced off have to stop first"]
    pub fn granted(
        &mut self,
        now_ms: u64,
        from: NodeId,
        grant: &LeaseGrant,
    ) -> Vec<(StripeId, Epoch)> {
        let Some(peer) = self.peers.get_mut(&from) else { return Vec::new() };
        // A grant that matches no open renewal extends nothing, but its fenced list is still valid.
        if let Some(at) = peer.open.iter().position(|(seq, _)| *seq == grant.seq) {
            let (_, sent_ms) = peer.open[at];
            peer.open.drain(..=at);
            peer.last_grant_ms = Some(now_ms);
            let from_ms = match mutant::active(Mutant::LeaseFromReceipt) {
                true => now_ms,
                false => sent_ms,
            };
            let until_ms = from_ms.saturating_add(held_ms(grant.lease_ms));
            peer.until_ms = peer.until_ms.max(until_ms);
            self.version += 1;
        }
        peer.to_confirm.clone_from(&grant.fenced);
        grant.fenced.clone()
    }

    /// Describes the last grant of `from` for the node's `siblings` other shards, each of which
    /// must pass it to [`Self::follow`] at most once.
    pub fn update_for_siblings(
        &mut self,
        from: NodeId,
        siblings: usize,
    ) -> Option<Arc<LeaseUpdate>> {
        let peer = self.peers.get_mut(&from).filter(|_| siblings > 0)?;
        peer.shared = Some(Arc::new(LeaseUpdate {
            from,
            fenced: peer.to_confirm.clone(),
            until_ms: peer.until_ms,
            last_grant_ms: peer.last_grant_ms,
            unapplied: AtomicUsize::new(siblings),
        }));
        peer.shared.clone()
    }

    /// Applies a grant that the first shard has received. The caller must already have stopped the
    /// engines that [`LeaseUpdate::fenced`] names.
    pub fn follow(&mut self, update: &LeaseUpdate) {
        let peer = self.peers.entry(update.from).or_default();
        peer.until_ms = peer.until_ms.max(update.until_ms);
        peer.last_grant_ms = peer.last_grant_ms.max(update.last_grant_ms);
        self.version += 1;
        update.unapplied.fetch_sub(1, Ordering::Release);
    }

    /// Returns the boot clock time at which the lease from `node` expires, or 0 if there is none.
    #[must_use]
    pub fn until_ms(&self, node: NodeId) -> u64 {
        self.peers.get(&node).map_or(0, |peer| peer.until_ms)
    }

    /// Returns a number that changes whenever [`Self::until_ms`] does for any node.
    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    /// Returns the nodes to which renewals have been sent.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.peers.keys().copied()
    }

    /// When `node` last answered a renewal.
    #[must_use]
    pub fn last_grant_ms(&self, node: NodeId) -> Option<u64> {
        self.peers.get(&node)?.last_grant_ms
    }

    /// Forgets the unanswered renewals after the connection to `to` is lost. The lease already
    /// granted stays valid.
    pub fn disconnected(&mut self, to: NodeId) {
        if let Some(peer) = self.peers.get_mut(&to) {
            peer.open.clear();
        }
    }

    /// Removes a node that has left the cluster.
    pub fn forget(&mut self, node: NodeId) {
        self.peers.remove(&node);
        self.version += 1;
    }
}

#[cfg(test)]
#[path = "lease_tests.rs"]
mod tests;
