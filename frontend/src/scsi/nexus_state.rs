//! The state of a nexus that is shared with its unit and with other nexuses.

use super::{Initiator, Tag, needs::RequiredAccess, reserve::DecisionError, sense::Sense};
use holdfast_block::Session;
use holdfast_types::reservations::{AccessRights, InitiatorNexus, Reservations};
use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    rc::Rc,
    task::{Context, Waker},
};

/// The limit on pending unit attentions per nexus. Later ones are dropped.
const ATTENTIONS_MAX: usize = 8;
/// POWER ON, RESET, OR BUS DEVICE RESET OCCURRED, the first attention of a nexus (SAM-5, 6.3.1).
const POWER_ON: Sense = Sense::attention(0x2900);
/// RESERVATIONS PREEMPTED, RESERVATIONS RELEASED and REGISTRATIONS PREEMPTED (SPC-4, 5.13.11).
const CLEARED: Sense = Sense::attention(0x2a03);
const RELEASED: Sense = Sense::attention(0x2a04);
const PREEMPTED: Sense = Sense::attention(0x2a05);

/// A task management function in progress. Each task or nexus that it waits for holds a reference,
/// and it completes when the last one is dropped.
#[derive(Debug)]
pub(super) struct PendingFunction(pub(super) Rc<NexusState>);

impl Drop for PendingFunction {
    fn drop(&mut self) {
        self.0.wake();
    }
}

/// The outcome of a reservation request that a task was waiting for.
#[derive(Clone, Copy, Debug)]
pub(super) struct Decision {
    pub(super) tag: Tag,
    /// Distinguishes the task from a later one that reuses its tag.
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
    /// The access that persistent reservations grant to this nexus.
    rights: Cell<AccessRights>,
    /// The number of reservation changes that this nexus has in flight. A nexus gets no unit
    /// attention for its own changes.
    pub(super) changes: Cell<u32>,
    pub(super) decisions: RefCell<Vec<Decision>>,
    /// The task management functions of other nexuses that abort this nexus's tasks.
    pub(super) remote_aborts: RefCell<Vec<Rc<PendingFunction>>>,
    /// The device session. `asked` counts its requests in flight.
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
            remote_aborts: RefCell::default(),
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

    /// Removes and returns the oldest pending unit attention.
    pub(super) fn attention(&self) -> Option<Sense> {
        self.attentions.borrow_mut().pop_front()
    }

    /// Asks the nexus to abort all its tasks.
    pub(super) fn clear(&self, clearing: Rc<PendingFunction>) {
        self.remote_aborts.borrow_mut().push(clearing);
        self.wake();
    }

    /// Returns whether the reservations allow this access.
    pub(super) fn may(&self, right: RequiredAccess) -> bool {
        let AccessRights { read, write } = self.rights.get();
        match right {
            RequiredAccess::None => true,
            RequiredAccess::Read => read,
            RequiredAccess::Write => write,
        }
    }

    /// Applies a change of the volume's reservations. If the nexus loses access or its registration
    /// while it has requests in flight, its session is closed so that they cannot take effect.
    pub(super) fn apply_reservations(&self, old: &Reservations, new: &Reservations) {
        self.rights.set(new.rights(&self.claimant));
        let is_registered = |table: &Reservations| table.registrant(&self.claimant).is_some();
        let preempted = is_registered(old) && !is_registered(new);
        if new.revokes(old, &self.claimant) && self.asked.get() > 0 {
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

    /// Registers the waker of the task that drives the nexus.
    pub(super) fn register_waker(&self, cx: &Context<'_>) {
        match &mut *self.waker.borrow_mut() {
            Some(held) => held.clone_from(cx.waker()),
            none => *none = Some(cx.waker().clone()),
        }
    }
}
