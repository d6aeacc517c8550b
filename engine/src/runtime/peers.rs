//! The other nodes: their addresses, their liveness and their leases.
//!
//! This node keeps a dedicated connection to each peer, on which it renews its leases. The grants
//! double as heartbeats. Each peer opens a similar connection to this node. These connections are
//! on the first shard. The other shards know only the addresses.

use super::driver::ShardState;
use crate::{
    lease::RENEWALS_PER_LEASE,
    runtime::{
        PeerStatus,
        backoff::{has_waited, peer_backoff},
    },
    shard::NoopObserver,
};
use holdfast_io::net::Stream;
use holdfast_link::{
    gate::PeerGate,
    greeting::{self, GREETING_MAX, GreetingError},
};
use holdfast_replica::HOLDERS_MAX;
use holdfast_types::{ClusterId, NodeId};
use holdfast_wire::{
    Frame, KindSet,
    peer::{Hello, HelloPurpose, PROTOCOL_VERSION, Welcome},
};
use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::Notify,
    task::{AbortHandle, spawn_local},
    time::{sleep, timeout},
};

/// A lease holder that sends no renewal for this long is disconnected.
const HOLDER_SILENT: Duration = Duration::from_secs(30);
/// For this long after a node has announced its shutdown, the end of its connections is no fault.
const STOP_MS_MAX: u64 = 30_000;

/// The known peer nodes and the lease connections to and from them.
#[derive(Default)]
pub(super) struct Peers {
    cluster: Cell<Option<ClusterId>>,
    /// Authenticates connections. Without a gate they are plain TCP.
    gate: RefCell<Option<PeerGate>>,
    known: RefCell<BTreeMap<NodeId, PeerNode>>,
    /// The tasks that serve other nodes' renewals.
    holders: RefCell<BTreeMap<NodeId, AbortHandle>>,
}

struct PeerNode {
    address: String,
    /// The task that maintains the lease connection, on the shard that renews.
    task: Option<AbortHandle>,
    error: Option<String>,
    alive: bool,
    /// The time at which `alive` last changed.
    since_ms: u64,
    /// The time until which the peer's announced shutdown explains a lost connection.
    stops_by_ms: u64,
    /// Notified when the peer starts to renew its leases here, as it does after a restart.
    returned: Arc<Notify>,
}

impl Peers {
    pub(super) fn knows(&self, node: NodeId) -> bool {
        self.known.borrow().contains_key(&node)
    }

    /// Resolves when `node` next shows that it is running. It counts from this call, not from the
    /// first poll.
    fn next_return(&self, node: NodeId) -> impl Future<Output = ()> + use<> {
        let known = self.known.borrow();
        known.get(&node).map(|peer| peer.returned.clone()).unwrap_or_default().notified_owned()
    }

    /// Returns the address of `node` and the greeting to send to it.
    fn hello(
        &self,
        me: NodeId,
        node: NodeId,
        purpose: HelloPurpose,
    ) -> Result<(String, Hello), GreetingError> {
        let refused = |why: &str| GreetingError::Refused(why.to_owned());
        let cluster =
            self.cluster.get().ok_or_else(|| refused("this node has not joined a cluster yet"))?;
        let known = self.known.borrow();
        let peer = known.get(&node).ok_or_else(|| refused("no address of the node is known"))?;
        let hello = Hello {
            version: PROTOCOL_VERSION,
            cluster: Some(cluster),
            from: me,
            to: Some(node),
            purpose,
        };
        Ok((peer.address.clone(), hello))
    }
}

impl super::Shard {
    /// Routes all further connections to other nodes through this gate.
    pub fn set_gate(&self, gate: PeerGate) {
        self.inner.peers.gate.replace(Some(gate));
    }
}

impl ShardState {
    pub(super) fn set_cluster(self: &Rc<Self>, cluster: ClusterId) {
        let is_new = self.peers.cluster.replace(Some(cluster)).is_none();
        if is_new && self.siblings.renews() && !self.siblings.followers.is_empty() {
            spawn_local(maintain_own_lease(self.clone()));
        }
    }

    /// Connects to a node, which may be this one.
    pub(super) async fn connect(
        &self,
        node: NodeId,
        purpose: HelloPurpose,
    ) -> Result<Stream, GreetingError> {
        if node == self.node {
            return self.connect_locally(purpose).await;
        }
        let (address, hello) = self.peers.hello(self.node, node, purpose)?;
        let gate = self.peers.gate.borrow().clone();
        let (stream, _) = match gate {
            Some(gate) => gate.dial(&address, &hello).await?,
            None => greeting::dial(&address, &hello).await?,
        };
        Ok(stream)
    }

    /// Maintains lease connections to exactly these nodes.
    pub(super) fn set_peers(self: &Rc<Self>, wanted: Vec<(NodeId, String)>) {
        let mut known = self.peers.known.borrow_mut();
        known.retain(|node, peer| {
            let stays = wanted.iter().any(|(id, address)| id == node && *address == peer.address);
            if !stays {
                peer.task.iter().for_each(AbortHandle::abort);
                let mut core = self.core.borrow_mut();
                core.disconnected(*node);
                if !wanted.iter().any(|(id, _)| id == node) {
                    core.forget_node(*node);
                }
            }
            stays
        });
        for (node, address) in wanted {
            if node == self.node || known.contains_key(&node) {
                continue;
            }
            let start = || spawn_local(maintain_lease(self.clone(), node)).abort_handle();
            let task = self.siblings.renews().then(start);
            let since_ms = self.clock.now_ms();
            let returned = Arc::default();
            known.insert(
                node,
                PeerNode {
                    address,
                    task,
                    error: None,
                    alive: false,
                    since_ms,
                    stops_by_ms: 0,
                    returned,
                },
            );
        }
    }

    pub(super) fn expect_stop(&self, node: NodeId) {
        if let Some(peer) = self.peers.known.borrow_mut().get_mut(&node) {
            peer.stops_by_ms = self.clock.now_ms() + STOP_MS_MAX;
        }
    }

    pub(super) fn has_announced_stop(&self, node: NodeId) -> bool {
        let known = self.peers.known.borrow();
        known.get(&node).is_some_and(|peer| self.clock.now_ms() < peer.stops_by_ms)
    }

    fn set_peer_alive(&self, node: NodeId, alive: bool, error: Option<String>) {
        if let Some(peer) = self.peers.known.borrow_mut().get_mut(&node) {
            if peer.alive != alive {
                (peer.alive, peer.since_ms) = (alive, self.clock.now_ms());
                self.announce();
                match &error {
                    None => {
                        peer.stops_by_ms = 0;
                        tracing::info!(peer = %node, address = peer.address, "node is reachable");
                    }
                    Some(_) if peer.since_ms < peer.stops_by_ms => {
                        tracing::info!(peer = %node, address = peer.address, "node has shut down");
                    }
                    Some(error) => {
                        tracing::warn!(peer = %node, address = peer.address, error, "node is not reachable");
                    }
                }
            }
            peer.error = error;
        }
    }

    pub(super) fn silent_ms(&self, node: NodeId) -> Option<u64> {
        let known = self.peers.known.borrow();
        let peer = known.get(&node).filter(|peer| !peer.alive)?;
        Some(self.clock.now_ms().saturating_sub(peer.since_ms))
    }

    pub(super) fn peers_status(&self) -> Vec<PeerStatus> {
        let (core, now_ms) = (self.core.borrow(), self.clock.now_ms());
        let known = self.peers.known.borrow();
        let status =
            known.iter().filter(|_| self.siblings.renews()).map(|(node, peer)| PeerStatus {
                node: *node,
                address: peer.address.clone(),
                alive: peer.alive && !core.is_silent(*node, 0, now_ms),
                lease_ms: core.lease_ms(*node, now_ms),
                error: peer.error.clone(),
            });
        status.collect()
    }

    /// Serves lease renewals on a connection from the node `from`.
    pub(super) async fn grant(self: &Rc<Self>, mut stream: Stream, from: NodeId) {
        let inner = self.clone();
        let task = spawn_local(async move {
            let accepted = Welcome::Accepted { node: inner.node };
            let mut outcome = greeting::welcome(&mut stream, accepted).await;
            let (mut bytes, mut is_new) = (Vec::new(), true);
            while outcome.is_ok() {
                outcome = inner.grant_once(&mut stream, from, &mut bytes).await;
                if std::mem::take(&mut is_new)
                    && outcome.is_ok()
                    && let Some(peer) = inner.peers.known.borrow().get(&from)
                {
                    peer.returned.notify_waiters();
                }
            }
            if let Err(error) = outcome {
                tracing::debug!(peer = %from, %error, "the peer stopped renewing its leases");
            }
        });
        let mut holders = self.peers.holders.borrow_mut();
        holders.retain(|_, task| !task.is_finished());
        if holders.len() >= HOLDERS_MAX && !holders.contains_key(&from) {
            return task.abort();
        }
        // Each peer keeps only one lease connection, so a new connection means that the old one is
        // dead.
        if let Some(older) = holders.insert(from, task.abort_handle()) {
            older.abort();
        }
    }

    /// Receives one renewal and sends the grant. `bytes` is a reusable buffer.
    async fn grant_once(
        &self,
        stream: &mut Stream,
        from: NodeId,
        bytes: &mut Vec<u8>,
    ) -> Result<(), GreetingError> {
        let received = greeting::receive_with(stream, KindSet::RENEW, bytes);
        let renewal = timeout(HOLDER_SILENT, received).await;
        let Frame::Renew(renew) = renewal.unwrap_or(Err(GreetingError::TimedOut))? else {
            unreachable!("the receiver filters frame kinds");
        };
        // Read the clock after the receipt, so that the lease cannot expire here before it expires
        // at the holder.
        let grant = self.core.borrow_mut().grant(self.clock.now_ms(), from, &renew);
        let frame = Frame::Grant(grant);
        let sent = timeout(GREETING_MAX, greeting::send_with(stream, &frame, bytes)).await;
        sent.unwrap_or(Err(GreetingError::TimedOut))
    }
}

/// Renews the node's lease from itself.
async fn maintain_own_lease(inner: Rc<ShardState>) {
    loop {
        let now_ms = inner.clock.now_ms();
        inner
            .siblings
            .broadcast(inner.core.borrow_mut().renew_own_lease(now_ms, &mut NoopObserver));
        sleep(until_next_renewal(inner.lease_ms / RENEWALS_PER_LEASE, wall_clock())).await;
    }
}

/// Keeps a connection to `node` and renews the leases that it grants.
async fn maintain_lease(inner: Rc<ShardState>, node: NodeId) {
    let mut backoff = peer_backoff();
    let mut bytes = Vec::new();
    loop {
        let returned = inner.peers.next_return(node);
        let error = match inner.connect(node, HelloPurpose::Pair).await {
            Ok(mut stream) => loop {
                if let Err(error) = renew(&inner, &mut stream, node, &mut bytes).await {
                    break error;
                }
                backoff.reset();
            },
            Err(error) => error,
        };
        inner.core.borrow_mut().disconnected(node);
        inner.set_peer_alive(node, false, Some(error.to_string()));
        if has_waited(&error) {
            continue;
        }
        // A node counts as down until this connection works, so no engine would move to it meanwhile.
        let _ = timeout(backoff.next_delay(), returned).await;
    }
}

/// Renews the lease once, and sleeps until the next renewal is due. `bytes` is a reusable buffer.
async fn renew(
    inner: &Rc<ShardState>,
    stream: &mut Stream,
    node: NodeId,
    bytes: &mut Vec<u8>,
) -> Result<(), GreetingError> {
    let silence = Duration::from_millis(inner.core.borrow().silent_ms());
    let asked = async {
        // Read the clock before sending, because the lease counts from this moment.
        let now_ms = inner.clock.now_ms();
        let renewal = inner.core.borrow_mut().renewal(now_ms, node);
        greeting::send_with(stream, &Frame::Renew(renewal), bytes).await?;
        match greeting::receive_with(stream, KindSet::GRANT, bytes).await? {
            Frame::Grant(grant) => Ok(grant),
            _ => unreachable!("the receiver filters frame kinds"),
        }
    };
    let grant = timeout(silence, asked).await.unwrap_or(Err(GreetingError::TimedOut))?;
    // This stops any engines that were fenced, which the next renewal confirms.
    let now_ms = inner.clock.now_ms();
    inner.siblings.broadcast(inner.core.borrow_mut().granted(
        now_ms,
        node,
        &grant,
        &mut NoopObserver,
    ));
    inner.set_peer_alive(node, true, None);
    sleep(until_next_renewal(inner.lease_ms / RENEWALS_PER_LEASE, wall_clock())).await;
    Ok(())
}

/// Returns the time until the wall clock's next multiple of the period, which is never more than
/// one period.
///
/// Waking an idle shard costs more than a renewal does. With this schedule, a shard sends all its
/// renewals in one wakeup, and those of nodes with synchronised clocks arrive together.
fn until_next_renewal(period_ms: u64, wall_clock: Duration) -> Duration {
    let period_us = period_ms.max(1).saturating_mul(1000);
    Duration::from_micros(period_us - (wall_clock.as_micros() % u128::from(period_us)) as u64)
}

#[expect(
    clippy::disallowed_methods,
    reason = "it sets the phase of renewals, not a lease's length"
)]
fn wall_clock() -> Duration {
    std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renewals_share_a_phase_and_are_at_most_one_period_apart() {
        let wait = |now_ms| until_next_renewal(250, Duration::from_millis(now_ms)).as_millis();
        assert_eq!([0, 1, 249, 250, 1_000_100].map(wait), [250, 249, 1, 250, 150]);
    }
}
