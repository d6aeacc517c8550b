//! The granting side of read leases. It tracks how long engines on other nodes may still serve
//! reads, so that a new engine can wait for them to stop.
//!
//! Leases are held per pair of nodes. The holder sends a renewal and the granter replies with a
//! [`LeaseGrant`]. The granter honours the lease for `lease_ms` from the receipt of the renewal, but
//! reports a shorter duration to allow for clock drift.
//!
//! When a replica promises a higher epoch to an engine on another node, the remainder of the old
//! holder's lease becomes a *debt* of that volume. The promise reports the debt
//! ([`LeaseGranter::owed_ms`]), and the new engine waits that long. Every later grant to the old
//! node lists the volume as *fenced* until that node confirms that it has stopped its engine, so no
//! later grant extends the fenced engine's lease.
//!
//! This state is kept only in memory. After a restart, the granter knows neither which nodes its
//! replicas had promised to nor what it had granted. It therefore assumes, for every volume, that
//! any node but the requester holds a full `lease_ms` from the time of the restart. It also reports
//! every promise found on its disks ([`LeaseGranter::adopt`]) as fenced to each node that renews,
//! until that node confirms it.
//!
//! A replica with a damaged log may have lost a promise, so the granter cannot tell which engines
//! it had fenced. Until it learns an upper bound on those promises ([`LeaseGranter::floor`]), its
//! grants extend no lease for any volume, because a grant covers the whole node.
//!
//! All shards of a node use one [`SharedGranter`]. A node with several shards also renews a lease
//! with itself, for the engines whose local replica is on another shard (`docs/adr/0060`).
//!
//! This module reads no clock. The caller passes the boot clock ([`holdfast_io::BootClock`]) as
//! `now_ms`, read after the message was received. A time that is older than another shard's only
//! prolongs a debt. See also `docs/adr/0013`.

use holdfast_types::{
    DiskId, Epoch, NodeId, StripeId,
    mutant::{self, Mutant},
};
use holdfast_wire::peer::{LeaseGrant, LeaseRenewal, less_margin_ms};
use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

/// Maximum number of fenced volumes listed in one grant, which bounds the message size. While more
/// are pending, grants do not extend the lease.
pub const FENCED_PER_GRANT_MAX: usize = 1024;

/// Number of holders at which expired ones are evicted. It exceeds the size of any cluster. An
/// evicted node is told of every promise again when it renews.
pub const HOLDERS_MAX: usize = 1024;

/// The granter of a node, which its shards share. Only fences, releases, renewals and control plane
/// calls take its lock, and never a read or a write.
#[derive(Clone, Debug)]
pub struct SharedGranter(Arc<Mutex<LeaseGranter>>);

impl SharedGranter {
    /// See [`LeaseGranter::new`].
    #[must_use]
    pub fn new(node: NodeId, lease_ms: u64, now_ms: u64) -> Self {
        Self(Arc::new(Mutex::new(LeaseGranter::new(node, lease_ms, now_ms))))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, LeaseGranter> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Grants read leases to other nodes, and tracks what fenced engines may still hold.
#[derive(Clone, Debug)]
pub struct LeaseGranter {
    node: NodeId,
    lease_ms: u64,
    started_ms: u64,
    volumes: HashMap<StripeId, LatestPromise>,
    /// The disks that hold a replica of each volume, with that replica's promise.
    copies: HashMap<StripeId, Vec<(DiskId, Epoch)>>,
    holders: HashMap<NodeId, LeaseGrantee>,
    /// Volumes whose local replica may have lost a promise, each with the time since which nothing
    /// has been granted for it.
    unfloored: HashMap<StripeId, u64>,
}

/// The latest promise of a volume's replica.
#[derive(Clone, Debug)]
struct LatestPromise {
    epoch: Epoch,
    to: Promisee,
    /// Leases that earlier engines may still rely on.
    debts: Vec<OutstandingLease>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Promisee {
    /// The promise predates the opening of the disk, so its recipient is unknown.
    Unknown,
    Node(NodeId),
    /// The engine has released its lease.
    Nobody,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct OutstandingLease {
    /// The lease holder. `None` stands for whichever node held it before the disk was opened.
    to: Option<NodeId>,
    until_ms: u64,
}

/// A node that has renewed its lease with this one.
#[derive(Clone, Debug)]
struct LeaseGrantee {
    granted_until_ms: u64,
    /// The fenced volumes that the node has not yet confirmed.
    fenced: BTreeMap<StripeId, Epoch>,
}

impl LeaseGranter {
    /// Creates the granter of `node`, whose process started at `now_ms`.
    #[must_use]
    pub fn new(node: NodeId, lease_ms: u64, now_ms: u64) -> Self {
        let (volumes, holders, unfloored) = (HashMap::new(), HashMap::new(), HashMap::new());
        Self {
            node,
            lease_ms,
            started_ms: now_ms,
            volumes,
            copies: HashMap::new(),
            holders,
            unfloored,
        }
    }

    /// Returns the lease duration in milliseconds.
    #[must_use]
    pub fn lease_ms(&self) -> u64 {
        self.lease_ms
    }

    /// Registers a replica on a newly opened disk that promised `epoch` to an unknown node, and for
    /// which nothing has been granted since `since_ms`. Call this before answering any renewal. If
    /// the node has several copies of a volume, such as an abandoned one, the highest promise wins.
    pub fn adopt(&mut self, since_ms: u64, stripe: StripeId, epoch: Epoch) {
        let known = self.volumes.get(&stripe).map_or(Epoch::ZERO, |promised| promised.epoch);
        if epoch <= known {
            return;
        }
        let debts = match mutant::active(Mutant::LeaseForgottenAtRestart) {
            true => Vec::new(),
            false => vec![OutstandingLease { to: None, until_ms: since_ms + self.lease_ms }],
        };
        self.volumes.insert(stripe, LatestPromise { epoch, to: Promisee::Unknown, debts });
        for holder in self.holders.values_mut() {
            holder.fenced.insert(stripe, epoch);
        }
    }

    /// Stops grants from extending any lease until [`Self::floor`] is called for `volume`. Nothing
    /// has been granted for the volume since `since_ms`.
    ///
    /// Call this along with [`Self::adopt`] for a suspect replica, or instead of it for a missing
    /// disk that may hold one.
    pub fn suspend(&mut self, since_ms: u64, stripe: StripeId) {
        self.unfloored.insert(stripe, since_ms);
    }

    /// Sets `epoch` as the upper bound on the promises that a suspect replica may have lost. The
    /// replica is then treated as having promised that epoch before its disk was opened.
    pub fn floor(&mut self, stripe: StripeId, epoch: Epoch) {
        let Some(since_ms) = self.unfloored.remove(&stripe) else { return };
        for (_, promised) in self.copies.get_mut(&stripe).into_iter().flatten() {
            *promised = epoch.max(*promised);
        }
        if self.volumes.get(&stripe).is_none_or(|promised| promised.epoch < epoch) {
            self.volumes.remove(&stripe);
            self.adopt(since_ms, stripe, epoch);
        }
    }

    /// Returns the volumes that currently block grants (see [`Self::suspend`]).
    #[must_use]
    pub fn unfloored(&self) -> Vec<StripeId> {
        self.unfloored.keys().copied().collect()
    }

    /// Records the promise of the volume's replica on `disk`, for [`Self::remove_copy`].
    pub(crate) fn note_copy(&mut self, disk: DiskId, stripe: StripeId, epoch: Epoch) {
        let copies = self.copies.entry(stripe).or_default();
        copies.retain(|(other, _)| *other != disk);
        copies.push((disk, epoch));
    }

    /// Drops the state of a replica that has left `disk`. If the node has another replica of the
    /// volume, on whichever shard, the other replica's promise is adopted in the same step.
    pub(crate) fn remove_copy(&mut self, now_ms: u64, disk: DiskId, stripe: StripeId) {
        let mut copies = self.copies.remove(&stripe).unwrap_or_default();
        copies.retain(|(other, _)| *other != disk);
        let suspended_ms = self.unfloored.get(&stripe).copied();
        self.forget(stripe);
        if let Some(epoch) = copies.iter().map(|(_, promised)| *promised).max() {
            self.adopt(now_ms, stripe, epoch);
            self.unfloored.extend(suspended_ms.map(|since_ms| (stripe, since_ms)));
            self.copies.insert(stripe, copies);
        }
    }

    /// Drops the state of a deleted volume, which no engine can read from any more.
    pub fn forget(&mut self, stripe: StripeId) {
        self.volumes.remove(&stripe);
        self.copies.remove(&stripe);
        self.unfloored.remove(&stripe);
        for holder in self.holders.values_mut() {
            holder.fenced.remove(&stripe);
        }
    }

    /// Whether the replica may promise `epoch` to an engine on `node`. It may not if it has
    /// promised a higher epoch, or the same epoch to another node.
    #[must_use]
    pub fn may_promise(&self, stripe: StripeId, epoch: Epoch, node: NodeId) -> bool {
        let other = |promised: &LatestPromise| match promised.to {
            Promisee::Node(to) => to != node,
            Promisee::Unknown | Promisee::Nobody => false,
        };
        !self.volumes.get(&stripe).is_some_and(|promised| {
            epoch < promised.epoch || epoch == promised.epoch && other(promised)
        })
    }

    /// Records that the replica now serves only the engine of `epoch` on `node`.
    ///
    /// # Panics
    /// If [`Self::may_promise`] returns `false`.
    pub fn promise(&mut self, now_ms: u64, stripe: StripeId, epoch: Epoch, node: NodeId) {
        assert!(self.may_promise(stripe, epoch, node), "the promise conflicts with an earlier one");
        // A volume without an adopted or earlier promise has a new replica, which has no
        // outstanding leases.
        let blank = || LatestPromise { epoch, to: Promisee::Nobody, debts: Vec::new() };
        let promised = self.volumes.entry(stripe).or_insert_with(blank);
        let before = std::mem::replace(&mut promised.to, Promisee::Node(node));
        promised.epoch = epoch;
        promised.debts.retain(|debt| debt.until_ms > now_ms && debt.to != Some(node));
        // No debt expires before this time, because a lease granted before the restart may last
        // until then.
        let earliest_ms = self.started_ms + self.lease_ms;
        let mut owe = |to: NodeId, until_ms: u64| {
            let until_ms = until_ms.max(earliest_ms);
            if until_ms > now_ms {
                promised.debts.push(OutstandingLease { to: Some(to), until_ms });
            }
        };
        match before {
            // There is no lease to wait for: a node runs only one engine per volume, so the new one
            // has replaced the old one.
            Promisee::Node(old) if old == node => {}
            // Unless this node holds a lease from itself, its engine is on the replica's shard and
            // is stopped in the same turn.
            Promisee::Node(old) if old == self.node && !self.holders.contains_key(&old) => {}
            Promisee::Node(old) => {
                let holder = self.holders.get_mut(&old);
                owe(old, holder.as_ref().map_or(0, |holder| holder.granted_until_ms));
                // A node that has not renewed yet learns of the fence with its first grant.
                if let Some(holder) = holder {
                    holder.fenced.insert(stripe, epoch);
                }
            }
            Promisee::Unknown => {
                for (id, holder) in self.holders.iter_mut().filter(|(id, _)| **id != node) {
                    owe(*id, holder.granted_until_ms);
                    holder.fenced.insert(stripe, epoch);
                }
            }
            Promisee::Nobody => {}
        }
        if let Some(holder) = self.holders.get_mut(&node) {
            holder.fenced.remove(&stripe);
        }
    }

    /// Returns how long the engine of `epoch` on `node` must wait for older leases to expire before
    /// it serves.
    #[must_use]
    pub fn owed_ms(&self, now_ms: u64, stripe: StripeId, epoch: Epoch, node: NodeId) -> u64 {
        let Some(promised) = self.volumes.get(&stripe) else { return 0 };
        if promised.epoch != epoch {
            // The replica has not promised this epoch, so this engine will not serve.
            return self.lease_ms;
        }
        let debts = promised.debts.iter().filter(|debt| debt.to != Some(node));
        debts.map(|debt| debt.until_ms.saturating_sub(now_ms)).max().unwrap_or(0)
    }

    /// Records that the engine of `epoch` on `node` has stopped serving reads.
    pub fn release(&mut self, stripe: StripeId, epoch: Epoch, node: NodeId) {
        if let Some(promised) = self.volumes.get_mut(&stripe)
            && promised.epoch == epoch
            && promised.to == Promisee::Node(node)
        {
            promised.to = Promisee::Nobody;
        }
    }

    /// Answers a renewal that node `from` sent and this node received at `now_ms`.
    pub fn renew(&mut self, now_ms: u64, from: NodeId, renew: &LeaseRenewal) -> LeaseGrant {
        if self.holders.len() >= HOLDERS_MAX && !self.holders.contains_key(&from) {
            self.holders.retain(|_, holder| holder.granted_until_ms > now_ms);
        }
        let volumes = &mut self.volumes;
        let holder = self.holders.entry(from).or_insert_with(|| {
            // A new holder may not know of any fence, so list every promise that is not to it.
            let others = volumes.iter().filter(|(_, promised)| promised.to != Promisee::Node(from));
            let fenced = others.map(|(stripe, promised)| (*stripe, promised.epoch)).collect();
            LeaseGrantee { granted_until_ms: 0, fenced }
        });
        for (stripe, epoch) in &renew.confirmed {
            if holder.fenced.get(stripe).is_some_and(|fenced| fenced <= epoch) {
                holder.fenced.remove(stripe);
                if let Some(promised) = volumes.get_mut(stripe) {
                    promised.debts.retain(|debt| debt.to != Some(from));
                }
            }
        }
        let listed = holder.fenced.iter().take(FENCED_PER_GRANT_MAX);
        let mut fenced: Vec<_> = listed.map(|(stripe, epoch)| (*stripe, *epoch)).collect();
        let all = fenced.len() == holder.fenced.len();
        let lease_ms = if all && self.unfloored.is_empty() { self.lease_ms } else { 0 };
        if mutant::active(Mutant::LeaseRenewedAfterFence) {
            fenced.clear();
        }
        holder.granted_until_ms = holder.granted_until_ms.max(now_ms + lease_ms);
        LeaseGrant { seq: renew.seq, lease_ms: less_margin_ms(lease_ms), fenced }
    }
}

#[cfg(test)]
#[path = "lease_tests.rs"]
mod tests;
