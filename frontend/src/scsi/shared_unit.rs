//! The state of a logical unit that its nexuses share across shards (ADR 0100). A read or a write takes no
//! lock that another nexus's reads and writes need.

use super::Sense;
use parking_lot::Mutex;
use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
    task::{Context, Waker},
};

/// The limit on pending unit attentions per nexus. Later ones are dropped.
const ATTENTIONS_MAX: usize = 8;
/// MODE PARAMETERS CHANGED.
const MODE_CHANGED: Sense = Sense::attention(0x2a01);
/// NOT READY TO READY CHANGE, MEDIUM MAY HAVE CHANGED.
const MEDIUM_CHANGED: Sense = Sense::attention(0x2800);
/// BUS DEVICE RESET FUNCTION OCCURRED.
const RESET: Sense = Sense::attention(0x2903);

/// A task management function in progress. Each task or nexus that it waits for holds a reference,
/// and it completes when the last one is dropped.
#[derive(Debug)]
pub(super) struct PendingFunction(pub(super) Arc<NexusInbox>);

impl Drop for PendingFunction {
    fn drop(&mut self) {
        self.0.wake();
    }
}

/// The part of a nexus that the other nexuses reach from any thread.
#[derive(Debug, Default)]
pub(super) struct NexusInbox {
    attentions: Mutex<VecDeque<Sense>>,
    pub(super) prevents_removal: AtomicBool,
    /// The task management functions of other nexuses that abort this nexus's tasks.
    pub(super) aborts: Mutex<Vec<Arc<PendingFunction>>>,
    /// Wakes the task that drives the nexus.
    waker: Mutex<Option<Waker>>,
}

impl NexusInbox {
    pub(super) fn raise_attention(&self, attention: Sense) {
        let mut attentions = self.attentions.lock();
        if attentions.len() < ATTENTIONS_MAX && !attentions.contains(&attention) {
            attentions.push_back(attention);
        }
    }

    /// Removes and returns the oldest pending unit attention.
    pub(super) fn attention(&self) -> Option<Sense> {
        self.attentions.lock().pop_front()
    }

    pub(super) fn wake(&self) {
        self.waker.lock().iter().for_each(Waker::wake_by_ref);
    }

    pub(super) fn register_waker(&self, cx: &Context<'_>) {
        self.waker.lock().get_or_insert_with(|| cx.waker().clone()).clone_from(cx.waker());
    }

    /// A number that no other present nexus has, and that is never zero.
    fn id(&self) -> usize {
        std::ptr::from_ref(self).addr()
    }
}

/// The state that the [`Unit`](super::Unit)s of one volume on one node share.
#[derive(Default)]
pub struct SharedUnit {
    nexuses: Mutex<Vec<Arc<NexusInbox>>>,
    ejected: AtomicBool,
    /// An initiator has enabled software write protection (`SWP` in the control mode page).
    protected: AtomicBool,
    /// The id of the nexus that holds a legacy RESERVE (6) reservation, or zero.
    reserved_by: AtomicUsize,
}

impl SharedUnit {
    pub(super) fn join(&self, nexus: Arc<NexusInbox>) {
        self.nexuses.lock().push(nexus);
    }

    pub(super) fn leave(&self, nexus: &NexusInbox) {
        self.release(nexus);
        self.nexuses.lock().retain(|other| other.id() != nexus.id());
        nexus.aborts.lock().clear();
    }

    fn tell_others(&self, by: &NexusInbox, attention: Sense) {
        self.nexuses
            .lock()
            .iter()
            .filter(|it| it.id() != by.id())
            .for_each(|it| it.raise_attention(attention));
    }

    pub(super) fn is_ejected(&self) -> bool {
        self.ejected.load(SeqCst)
    }

    /// Loads or ejects the medium. Any nexus can prevent that (SBC-3, 5.25).
    pub(super) fn load(&self, by: &NexusInbox, loads: bool) -> Result<(), Sense> {
        if self.nexuses.lock().iter().any(|it| it.prevents_removal.load(SeqCst)) {
            return Err(Sense::REMOVAL_PREVENTED);
        }
        if self.ejected.swap(!loads, SeqCst) && loads {
            self.tell_others(by, MEDIUM_CHANGED);
        }
        Ok(())
    }

    pub(super) fn is_protected(&self) -> bool {
        self.protected.load(SeqCst)
    }

    pub(super) fn protect(&self, by: &NexusInbox, is_protected: bool) {
        if self.protected.swap(is_protected, SeqCst) != is_protected {
            self.tell_others(by, MODE_CHANGED);
        }
    }

    /// Whether another nexus has reserved the unit (SPC-2, 5.5.1).
    pub(super) fn is_reserved_against(&self, nexus: &NexusInbox) -> bool {
        ![0, nexus.id()].contains(&self.reserved_by.load(SeqCst))
    }

    /// Reserves the unit, and returns `false` if another nexus has it.
    pub(super) fn reserve(&self, nexus: &NexusInbox) -> bool {
        self.reserved_by
            .compare_exchange(0, nexus.id(), SeqCst, SeqCst)
            .err()
            .is_none_or(|holder| holder == nexus.id())
    }

    /// The reservation of another nexus is unaffected.
    pub(super) fn release(&self, nexus: &NexusInbox) {
        let _ = self.reserved_by.compare_exchange(nexus.id(), 0, SeqCst, SeqCst);
    }

    /// Resets the unit and aborts the other nexuses' tasks. `clearing` completes when none is left.
    pub(super) fn reset(&self, by: &NexusInbox, clearing: &Arc<PendingFunction>) {
        self.protected.store(false, SeqCst);
        self.reserved_by.store(0, SeqCst);
        for nexus in &*self.nexuses.lock() {
            nexus.prevents_removal.store(false, SeqCst);
            nexus.raise_attention(RESET);
            if nexus.id() != by.id() {
                nexus.aborts.lock().push(clearing.clone());
                nexus.wake();
            }
        }
    }
}
