//! The links between a shard and the other shards of its node: lease updates, and streams to their
//! replicas (ADR 0060).

use super::{ShardHandle, driver::ShardState, handle::Shards, routes::Routes};
use crate::{lease::LeaseUpdate, shard::NoopObserver};
use holdfast_io::net::Stream;
use holdfast_link::greeting::{self, GREETING_MAX, GreetingError};
use holdfast_replica::{HOLDERS_MAX, SharedGranter};
use holdfast_wire::{
    Frame, KindSet,
    peer::{Hello, HelloPurpose, PROTOCOL_VERSION, Welcome},
};
use std::{
    rc::Rc,
    sync::{Arc, OnceLock, Weak},
};
use tokio::{
    net::UnixStream,
    sync::{mpsc, watch},
    time::timeout,
};

/// The lease updates that may wait for one shard: several from each node of the largest cluster.
pub(super) const LEASE_UPDATES_MAX: usize = HOLDERS_MAX;

/// A shard's position among the shards of its node, and what they share.
#[derive(Clone)]
pub(super) struct Siblings {
    pub(super) index: usize,
    /// Weak, so that the threads end when the last handle is dropped.
    pub(super) shards: Weak<Shards>,
    pub(super) routes: Routes,
    /// Created by the shard that opens its disks first.
    pub(super) granter: Arc<OnceLock<SharedGranter>>,
    /// The queue of lease updates of each shard but the first.
    pub(super) followers: Arc<[mpsc::Sender<Arc<LeaseUpdate>>]>,
    pub(super) changed: watch::Sender<u64>,
}

impl Siblings {
    /// Returns whether this shard renews the node's leases.
    pub(super) fn renews(&self) -> bool {
        self.index == 0
    }

    /// Passes a grant to the other shards without waiting for any of them.
    pub(super) fn broadcast(&self, update: Option<Arc<LeaseUpdate>>) {
        let Some(update) = update else { return };
        for follower in &*self.followers {
            // A shard whose queue is full misses the update. The next update supersedes it.
            let _ = follower.try_send(update.clone());
        }
    }
}

impl ShardState {
    /// Applies the grants that the first shard receives.
    pub(super) async fn follow_leases(
        self: Rc<Self>,
        mut updates: mpsc::Receiver<Arc<LeaseUpdate>>,
    ) {
        while let Some(update) = updates.recv().await {
            // A late update must not bring back a node that has left the cluster.
            if update.from == self.node || self.peers.knows(update.from) {
                self.core.borrow_mut().follow_lease(&update, &mut NoopObserver);
            }
        }
    }

    /// Connects to a replica on this node, on whichever shard. A socket pair needs no listener,
    /// which a single node may lack, and keeps the flow control and checksums of any other stream.
    pub(super) async fn connect_locally(
        &self,
        purpose: HelloPurpose,
    ) -> Result<Stream, GreetingError> {
        let stopping = || GreetingError::Refused("this node is stopping".to_owned());
        let (near, far) = UnixStream::pair()?;
        let (mut near, far) = (Stream::unix(near)?, Stream::unix(far)?.detach());
        let (from, to) = (self.node, Some(self.node));
        let hello = Hello { version: PROTOCOL_VERSION, cluster: None, from, to, purpose };
        let greeted = async {
            let shards = ShardHandle(self.siblings.shards.upgrade().ok_or_else(stopping)?);
            shards.accept(far, hello).await.map_err(|_| stopping())?;
            greeting::receive(&mut near, KindSet::WELCOME).await
        };
        match timeout(GREETING_MAX, greeted).await.unwrap_or(Err(GreetingError::TimedOut))? {
            Frame::Welcome(Welcome::Refused { reason }) => Err(GreetingError::Refused(reason)),
            _ => Ok(near),
        }
    }
}
