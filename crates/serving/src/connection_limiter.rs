//! The slots for client connections.

use crate::client_limits::ClientLimits;
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};

/// How long a client waits for a connection slot. A reconnecting client's old connection may not
/// have closed yet.
const CONNECTION_WAIT: Duration = Duration::from_secs(1);

/// Every slot is in use. The text names the limit and the remedy.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct LimitReached(String);

/// Enforces the node's connection limit. Cloned handles share the slots.
#[derive(Clone, Debug)]
pub struct ConnectionLimiter {
    slots: Arc<Semaphore>,
    capacity: Arc<ClientLimits>,
}

impl ConnectionLimiter {
    pub fn new(capacity: ClientLimits) -> Self {
        let slots = Arc::new(Semaphore::new(capacity.connections));
        Self { slots, capacity: Arc::new(capacity) }
    }

    /// The memory budget for the requests of all clients.
    pub(crate) fn client_bytes(&self) -> usize {
        self.capacity.client_bytes
    }

    /// Returns the limit and the remedy if all connections are in use.
    pub fn exhausted(&self) -> Option<(u64, String)> {
        let limit = self.capacity.connections as u64;
        (self.slots.available_permits() == 0).then(|| (limit, self.capacity.remedy()))
    }

    pub(crate) async fn enter(&self) -> Result<OwnedSemaphorePermit, LimitReached> {
        let entered = timeout(CONNECTION_WAIT, self.slots.clone().acquire_owned()).await;
        // The semaphore is never closed.
        let slot = entered.ok().and_then(Result::ok);
        slot.ok_or_else(|| LimitReached(self.capacity.limit_reached_reason()))
    }
}
