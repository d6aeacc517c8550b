//! Limits concurrent handshakes. A healthy client needs only milliseconds, so at the limit the
//! oldest handshake is presumed stalled and is evicted. A handshake that is waiting for this node
//! can be suspended, which exempts it from the limit and from eviction.

use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};
use tokio::sync::oneshot;

/// The limit on concurrent handshakes. Each holds a descriptor and up to 64 KiB of option data.
const HANDSHAKES_MAX: usize = 256;

/// The set of handshakes in progress. Clones share state.
#[derive(Clone, Debug, Default)]
pub struct HandshakeLimiter {
    shared: Arc<Mutex<HandshakeSlots>>,
}

#[derive(Debug, Default)]
struct HandshakeSlots {
    next_number: u64,
    /// The occupied slots in arrival order. Dropping a sender evicts its handshake.
    held: BTreeMap<u64, oneshot::Sender<()>>,
}

/// The slot of one handshake. Dropping it frees the slot.
#[derive(Debug)]
pub struct HandshakeSlot {
    ticket: HandshakeTicket,
    evicted: oneshot::Receiver<()>,
}

/// A handle to a slot. Clones refer to the same slot.
#[derive(Clone, Debug)]
pub struct HandshakeTicket {
    number: Arc<AtomicU64>,
    all: HandshakeLimiter,
}

/// A guard that exempts a handshake from the limit and from eviction. When it is dropped, the
/// handshake resumes as the newest.
#[derive(Debug)]
pub struct SuspendedHandshake {
    ticket: HandshakeTicket,
    keep: Option<oneshot::Sender<()>>,
}

impl HandshakeLimiter {
    /// Allocates a slot, evicting the oldest handshake if necessary.
    pub fn enter(&self) -> HandshakeSlot {
        let (keep, evicted) = oneshot::channel();
        let mut slots = self.shared.lock();
        while slots.held.len() >= HANDSHAKES_MAX {
            slots.held.pop_first();
        }
        let number = Arc::new(AtomicU64::new(slots.insert(keep)));
        HandshakeSlot { ticket: HandshakeTicket { number, all: self.clone() }, evicted }
    }
}

impl HandshakeSlots {
    /// Adds a slot as the newest, and returns its number.
    fn insert(&mut self, keep: oneshot::Sender<()>) -> u64 {
        let number = self.next_number;
        self.next_number += 1;
        self.held.insert(number, keep);
        number
    }
}

impl HandshakeTicket {
    /// Frees the slot while this node keeps the client waiting. The caller must limit the number of
    /// suspended handshakes.
    pub fn suspend_handshake(&self) -> SuspendedHandshake {
        // The number changes only under the lock.
        let mut slots = self.all.shared.lock();
        let keep = slots.held.remove(&self.number.load(Ordering::Relaxed));
        drop(slots);
        SuspendedHandshake { ticket: self.clone(), keep }
    }
}

impl Drop for SuspendedHandshake {
    fn drop(&mut self) {
        // The sender is absent if the handshake was already evicted, and closed if it has ended.
        if let Some(keep) = self.keep.take().filter(|keep| !keep.is_closed()) {
            let mut slots = self.ticket.all.shared.lock();
            self.ticket.number.store(slots.insert(keep), Ordering::Relaxed);
        }
    }
}

impl HandshakeSlot {
    /// Returns the ticket that identifies this handshake.
    pub fn ticket(&self) -> HandshakeTicket {
        self.ticket.clone()
    }

    /// Resolves when a newer handshake has evicted this one.
    pub async fn lost(&mut self) {
        // Eviction drops the sender, so the expected result is an error.
        let _ = (&mut self.evicted).await;
    }
}

impl Drop for HandshakeSlot {
    fn drop(&mut self) {
        // Close first, so that a suspended handshake that resumes later does not take a new slot.
        self.evicted.close();
        let mut slots = self.ticket.all.shared.lock();
        slots.held.remove(&self.ticket.number.load(Ordering::Relaxed));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    async fn is_lost(slot: &mut HandshakeSlot) -> bool {
        tokio::time::timeout(Duration::from_millis(1), slot.lost()).await.is_ok()
    }

    #[tokio::test]
    async fn the_oldest_handshake_is_evicted_at_the_limit() {
        let handshakes = HandshakeLimiter::default();
        let mut slots: Vec<HandshakeSlot> =
            (0..HANDSHAKES_MAX).map(|_| handshakes.enter()).collect();
        assert!(!is_lost(&mut slots[0]).await, "no handshake is evicted within the limit");
        drop(slots.remove(7));
        let _seventh = handshakes.enter();
        assert!(!is_lost(&mut slots[0]).await, "a finished handshake frees its slot");
        let _newest = handshakes.enter();
        assert!(is_lost(&mut slots[0]).await);
        assert!(!is_lost(&mut slots[1]).await);
        drop(slots);
        assert_eq!(handshakes.shared.lock().held.len(), 2);
    }

    #[tokio::test]
    async fn a_suspended_handshake_is_not_evicted() {
        let handshakes = HandshakeLimiter::default();
        let (mut waiting, mut stalled) = (handshakes.enter(), handshakes.enter());
        let suspended = waiting.ticket().suspend_handshake();
        let others: Vec<HandshakeSlot> = (0..HANDSHAKES_MAX).map(|_| handshakes.enter()).collect();
        assert!(is_lost(&mut stalled).await);
        assert!(!is_lost(&mut waiting).await);
        drop(suspended);
        drop(handshakes.enter());
        assert!(!is_lost(&mut waiting).await, "a resumed handshake counts as the newest");
        let suspended = waiting.ticket().suspend_handshake();
        drop((waiting, suspended));
        drop((others, stalled));
        assert!(
            handshakes.shared.lock().held.is_empty(),
            "a finished handshake does not take a slot again"
        );
    }
}
