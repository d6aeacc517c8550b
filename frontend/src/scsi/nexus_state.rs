//! The state of a nexus that is shared with its unit.

use super::{
    Initiator, Tag, needs::RequiredAccess, reserve::DecisionError, sense::Sense,
    shared_unit::NexusInbox,
};
use holdfast_block::Session;
use holdfast_types::reservations::{AccessRights, InitiatorNexus, Reservations};
use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    sync::Arc,
};

/// POWER ON, RESET, OR BUS DEVICE RESET OCCURRED, the first attention of a nexus (SAM-5, 6.3.1).
const POWER_ON: Sense = Sense::attention(0x2900);
/// RESERVATIONS PREEMPTED, RESERVATIONS RELEASED and REGISTRATIONS PREEMPTED (SPC-4, 5.13.11).
const CLEARED: Sense = Sense::attention(0x2a03);
const RELEASED: Sense = Sense::attention(0x2a04);
const PREEMPTED: Sense = Sense::attention(0x2a05);

/// The outcome of a reservation request that a task was waiting for.
#[derive(Clone, Copy, Debug)]
pub(super) struct Decision {
    pub(super) tag: Tag,
    /// Distinguishes the task from a later one that reuses its tag.
    pub(super) order: u64,
    pub(super) result: Result<(), DecisionError>,
}

/// The state of an I_T nexus that a change of the reservations affects.
#[derive(Debug)]
pub(super) struct NexusState {
    pub(super) initiator: Initiator,
    pub(super) claimant: InitiatorNexus,
    pub(super) inbox: Arc<NexusInbox>,
    /// The access that persistent reservations grant to this nexus.
    rights: Cell<AccessRights>,
    /// The number of reservation changes that this nexus has in flight. A nexus gets no unit
    /// attention for its own changes.
    pub(super) changes: Cell<u32>,
    pub(super) decisions: RefCell<Vec<Decision>>,

    /// The device session. `asked` counts its requests in flight.
    pub(super) session: RefCell<Rc<Session>>,
    pub(super) asked: Cell<usize>,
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
        let inbox = Arc::<NexusInbox>::default();
        inbox.raise_attention(POWER_ON);
        Self {
            initiator,
            inbox,
            rights: Cell::new(table.rights(&claimant)),
            changes: Cell::new(0),
            decisions: RefCell::default(),

            session: RefCell::new(session),
            asked: Cell::new(0),

            claimant,
        }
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
            self.inbox.raise_attention(if all { CLEARED } else { PREEMPTED });
        } else if is_registered(new) && was != is && was.is_some_and(for_registrants) {
            self.inbox.raise_attention(RELEASED);
        }
    }

    pub(super) fn decided(&self, decision: Decision) {
        self.decisions.borrow_mut().push(decision);
        self.inbox.wake();
    }
}
