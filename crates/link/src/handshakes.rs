//! Bounds the handshakes under way. A client takes milliseconds for one; when there
//! are too many, the oldest is the one that dawdles, and gives its place to the newest.
//! Who waits for this node dawdles not, and steps aside meanwhile.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
};
use tokio::sync::oneshot;

/// Handshakes at a time. Each may hold one option, 64 KiB, and a descriptor.
const HANDSHAKES_MAX: usize = 256;

/// The handshakes under way. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct HandshakeLimiter {
    shared: Arc<Mutex<HandshakeSlots>>,
}

#[derive(Debug, Default)]
struct HandshakeSlots {
    entered: u64,
    /// In the order of arrival. Dropping one takes it away.
    held: BTreeMap<u64, oneshot::Sender<()>>,
}

/// A handshake's place; free again when dropped.
#[derive(Debug)]
pub struct HandshakeSlot {
    ticket: HandshakeTicket,
    taken: oneshot::Receiver<()>,
}

/// Names a place. Clones name the same.
#[derive(Clone, Debug)]
pub struct HandshakeTicket {
    number: Arc<AtomicU64>,
    all: HandshakeLimiter,
}

/// A handshake that counts for none and loses no place; as the newest it goes on when this
/// is dropped.
#[derive(Debug)]
pub struct SuspendedHandshake {
    ticket: HandshakeTicket,
    keep: Option<oneshot::Sender<()>>,
}

impl HandshakeLimiter {
    /// A place, if need be that of the oldest.
    pub fn enter(&self) -> HandshakeSlot {
        let (keep, taken) = oneshot::channel();
        let mut places = self.slots();
        while places.held.len() >= HANDSHAKES_MAX {
            places.held.pop_first();
        }
        let number = Arc::new(AtomicU64::new(places.insert(keep)));
        HandshakeSlot { ticket: HandshakeTicket { number, all: self.clone() }, taken }
    }

    fn slots(&self) -> MutexGuard<'_, HandshakeSlots> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl HandshakeSlots {
    /// As the newest; its number.
    fn insert(&mut self, keep: oneshot::Sender<()>) -> u64 {
        let number = self.entered;
        self.entered += 1;
        self.held.insert(number, keep);
        number
    }
}

impl HandshakeTicket {
    /// Lets others have the place while this node keeps the client waiting. Whoever
    /// calls bounds how many there are.
    pub fn step_aside(&self) -> SuspendedHandshake {
        // The number changes only under the lock.
        let mut places = self.all.slots();
        let keep = places.held.remove(&self.number.load(Ordering::Relaxed));
        drop(places);
        SuspendedHandshake { ticket: self.clone(), keep }
    }
}

impl Drop for SuspendedHandshake {
    fn drop(&mut self) {
        // None if it had lost its place before; closed if the handshake is over.
        if let Some(keep) = self.keep.take().filter(|keep| !keep.is_closed()) {
            let mut places = self.ticket.all.slots();
            self.ticket.number.store(places.insert(keep), Ordering::Relaxed);
        }
    }
}

impl HandshakeSlot {
    /// Returns the ticket that identifies this handshake.
    pub fn ticket(&self) -> HandshakeTicket {
        self.ticket.clone()
    }

    /// Resolves when a newer handshake has taken the place.
    pub async fn lost(&mut self) {
        // Nothing is ever sent.
        let _ = (&mut self.taken).await;
    }
}

impl Drop for HandshakeSlot {
    fn drop(&mut self) {
        // Before the number is looked at: one that comes back finds it closed.
        self.taken.close();
        let mut places = self.ticket.all.slots();
        places.held.remove(&self.ticket.number.load(Ordering::Relaxed));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    async fn is_lost(place: &mut HandshakeSlot) -> bool {
        tokio::time::timeout(Duration::from_millis(1), place.lost()).await.is_ok()
    }

    #[tokio::test]
    async fn the_oldest_gives_its_place_to_the_newest() {
        let handshakes = HandshakeLimiter::default();
        let mut places: Vec<HandshakeSlot> =
            (0..HANDSHAKES_MAX).map(|_| handshakes.enter()).collect();
        assert!(!is_lost(&mut places[0]).await, "there was room");
        drop(places.remove(7));
        let _seventh = handshakes.enter();
        assert!(!is_lost(&mut places[0]).await, "one had left");
        let _newest = handshakes.enter();
        assert!(is_lost(&mut places[0]).await);
        assert!(!is_lost(&mut places[1]).await);
        drop(places);
        assert_eq!(handshakes.slots().held.len(), 2);
    }

    #[tokio::test]
    async fn who_waits_for_the_node_loses_nothing_to_those_who_come() {
        let handshakes = HandshakeLimiter::default();
        let (mut waits, mut dawdles) = (handshakes.enter(), handshakes.enter());
        let aside = waits.ticket().step_aside();
        let others: Vec<HandshakeSlot> = (0..HANDSHAKES_MAX).map(|_| handshakes.enter()).collect();
        assert!(is_lost(&mut dawdles).await);
        assert!(!is_lost(&mut waits).await);
        drop(aside);
        drop(handshakes.enter());
        assert!(!is_lost(&mut waits).await, "it is the newest");
        let aside = waits.ticket().step_aside();
        drop((waits, aside));
        drop((others, dawdles));
        assert!(handshakes.slots().held.is_empty(), "what is over comes not back");
    }
}
