//! A nexus as others see it: what they tell it, and what they do to it.

use super::{Initiator, Tag, needs::RequiredAccess, reserve::DecisionError, sense::Sense};
use holdfast_block::Session;
use holdfast_types::reservations::{AccessRights, InitiatorNexus, Reservations};
use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    rc::Rc,
    task::{Context, Waker},
};

/// Unit attentions that a nexus may have waiting; of more, the first are the ones that count.
const ATTENTIONS_MAX: usize = 8;
/// POWER ON, RESET, OR BUS DEVICE RESET OCCURRED: what every nexus begins with (SAM-5, 6.3.1).
const POWER_ON: Sense = Sense::attention(0x2900);
/// RESERVATIONS PREEMPTED, RESERVATIONS RELEASED and REGISTRATIONS PREEMPTED (SPC-4, 5.13.11).
const CLEARED: Sense = Sense::attention(0x2a03);
const RELEASED: Sense = Sense::attention(0x2a04);
const PREEMPTED: Sense = Sense::attention(0x2a05);

/// A task management function that is not over. Whoever has something left to end for it keeps it.
#[derive(Debug)]
pub(super) struct PendingFunction(pub(super) Rc<NexusState>);

impl Drop for PendingFunction {
    fn drop(&mut self) {
        self.0.wake();
    }
}

/// A decision about reservations that a task waited for.
#[derive(Clone, Copy, Debug)]
pub(super) struct Decision {
    pub(super) tag: Tag,
    /// Tells the task from a later one with its tag.
    pub(super) order: u64,
    pub(super) result: Result<(), DecisionError>,
}

/// The state of an I_T nexus that other nexuses can affect, such as its unit attentions.
#[derive(Debug)]
pub(super) struct NexusState {
    pub(super) initiator: Initiator,
    pub(super) claimant: InitiatorNexus,
    attentions: RefCell<VecDeque<Sense>>,
    pub(super) prevents_removal: Cell<bool>,
    /// What reservations allow it.
    rights: Cell<AccessRights>,
    /// Changes of reservations that it has asked for: what comes of them is no news to it.
    pub(super) changes: Cell<u32>,
    pub(super) decisions: RefCell<Vec<Decision>>,
    /// Functions of other nexuses that abort its tasks.
    pub(super) clearings: RefCell<Vec<Rc<PendingFunction>>>,
    /// The device's session, and requests in it that have not ended.
    pub(super) session: RefCell<Rc<Session>>,
    pub(super) asked: Cell<usize>,
    /// Wakes the task that drives the nexus.
    waker: RefCell<Option<Waker>>,
}

impl NexusState {
    pub(super) fn new(
        initiator: Initiator,
        port: u16,
        session: Rc<Session>,
        table: &Reservations,
    ) -> Self {
        let Initiator { name, isid } = initiator.clone();
        let claimant = InitiatorNexus { initiator: name, isid, port };
        Self {
            initiator,
            attentions: RefCell::new(VecDeque::from([POWER_ON])),
            prevents_removal: Cell::new(false),
            rights: Cell::new(table.rights(&claimant)),
            changes: Cell::new(0),
            decisions: RefCell::default(),
            clearings: RefCell::default(),
            session: RefCell::new(session),
            asked: Cell::new(0),
            waker: RefCell::default(),
            claimant,
        }
    }

    pub(super) fn raise_attention(&self, attention: Sense) {
        let mut attentions = self.attentions.borrow_mut();
        if attentions.len() < ATTENTIONS_MAX && !attentions.contains(&attention) {
            attentions.push_back(attention);
        }
    }

    /// What the initiator has not heard of yet.
    pub(super) fn attention(&self) -> Option<Sense> {
        self.attentions.borrow_mut().pop_front()
    }

    /// Has the nexus abort its tasks.
    pub(super) fn clear(&self, clearing: Rc<PendingFunction>) {
        self.clearings.borrow_mut().push(clearing);
        self.wake();
    }

    /// Whether reservations allow this.
    pub(super) fn may(&self, right: RequiredAccess) -> bool {
        let AccessRights { read, write } = self.rights.get();
        match right {
            RequiredAccess::None => true,
            RequiredAccess::Read => read,
            RequiredAccess::Write => write,
        }
    }

    /// The volume's reservations have changed. One that lost a right, or its registration, while
    /// the device has requests of it loses its session: they must not take effect any more.
    pub(super) fn judge(&self, old: &Reservations, new: &Reservations) {
        let rights = new.rights(&self.claimant);
        let less = self.rights.replace(rights).exceed(rights);
        let is_registered = |table: &Reservations| table.registrant(&self.claimant).is_some();
        let preempted = is_registered(old) && !is_registered(new);
        if (less || preempted) && self.asked.get() > 0 {
            self.session.borrow().close();
        }
        if self.changes.get() > 0 {
            return;
        }
        let for_registrants = |kind: u8| kind >= 5;
        let was = old.held.as_ref().map(|held| held.kind.code());
        let is = new.held.as_ref().map(|held| held.kind.code());
        if preempted {
            let all = new.registrants.is_empty();
            self.raise_attention(if all { CLEARED } else { PREEMPTED });
        } else if is_registered(new) && was != is && was.is_some_and(for_registrants) {
            self.raise_attention(RELEASED);
        }
    }

    pub(super) fn decided(&self, decision: Decision) {
        self.decisions.borrow_mut().push(decision);
        self.wake();
    }

    pub(super) fn wake(&self) {
        if let Some(waker) = &*self.waker.borrow() {
            waker.wake_by_ref();
        }
    }

    /// Whom to wake from now on.
    pub(super) fn wakes(&self, cx: &Context<'_>) {
        match &mut *self.waker.borrow_mut() {
            Some(held) => held.clone_from(cx.waker()),
            none => *none = Some(cx.waker().clone()),
        }
    }
}
