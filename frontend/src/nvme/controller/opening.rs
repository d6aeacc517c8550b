//! Confirms a claim through the Connect of an I/O queue, for hosts that do not poll their admin queue
//! (ADR 0076).
//!
//! The controller claims the volume before it answers the Connect. A host uses a queue only after
//! that answer, so its first command shows that it still had this controller after the grant.

use super::{
    Controller,
    queue::{Queue, Slot},
};
use crate::nvme::claim::Claim;
use holdfast_io::net::Outbox;

/// A Connect waits for its claim for this many ticks, about two seconds. A volume without a quorum
/// then still accepts the queue.
const TICKS_MAX: u8 = 8;

pub(super) enum Opening {
    /// The response to Connect is withheld.
    AwaitsClaim {
        response: Outbox<Slot>,
        ticks: u8,
    },
    /// The response has followed the grant of the current claim.
    Confirms,
    Open,
}

impl Queue {
    /// Sends the response to Connect, if it is withheld.
    fn open_as(&mut self, next: Opening) {
        if let Opening::AwaitsClaim { response, .. } = std::mem::replace(&mut self.opening, next) {
            self.outbox = response;
        }
    }

    fn awaits_claim(&self) -> bool {
        matches!(self.opening, Opening::AwaitsClaim { .. })
    }
}

impl Controller {
    pub(super) fn begin_opening(&mut self, id: u16) {
        let queue = super::open(&mut self.queues, id);
        // Linux answers notices at once, and its new path must not displace the one that writes.
        let claims = !self.geometry.read_only && !self.shared.host().is_kernel_multipath;
        if self.claim.is_granted() && !self.session.is_closed() {
            queue.opening = Opening::Confirms;
        } else if claims {
            queue.opening =
                Opening::AwaitsClaim { response: std::mem::take(&mut queue.outbox), ticks: 0 };
        }
    }

    pub(super) fn opening_awaits_claim(&self) -> bool {
        self.queues.iter().flatten().any(Queue::awaits_claim)
    }

    /// Answers the Connects that have waited for the outcome of a claim.
    pub(super) fn finish_openings(&mut self) {
        for queue in self.queues.iter_mut().flatten().filter(|queue| queue.awaits_claim()) {
            queue.open_as(if self.claim.is_granted() { Opening::Confirms } else { Opening::Open });
        }
    }

    pub(super) fn lose_claim(&mut self) {
        self.claim = Claim::None;
        for queue in self.queues.iter_mut().flatten().filter(|queue| !queue.awaits_claim()) {
            queue.opening = Opening::Open;
        }
    }

    /// Notes that the host has sent something on a queue.
    pub(super) fn use_queue(&mut self, id: u16) {
        match self.queue(id).opening {
            Opening::Open => return,
            Opening::Confirms => {
                assert!(self.claim.is_granted(), "a queue confirms a claim that was lost");
                self.claim = Claim::Confirmed;
            }
            // The host has not waited for the response, so its command proves nothing.
            Opening::AwaitsClaim { .. } => {}
        }
        self.queue(id).open_as(Opening::Open);
    }

    pub(super) fn tick_openings(&mut self) {
        for queue in self.queues.iter_mut().flatten() {
            match &mut queue.opening {
                Opening::AwaitsClaim { ticks: TICKS_MAX, .. } => queue.open_as(Opening::Open),
                Opening::AwaitsClaim { ticks, .. } => *ticks += 1,
                Opening::Confirms | Opening::Open => {}
            }
        }
    }
}
