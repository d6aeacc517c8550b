//! The logical unit that a volume is, with what all its nexuses share.

use super::{
    Nexus,
    nexus_state::{NexusState, PendingFunction},
    reserve::ReservationRegistry,
    sense::Sense,
};
use holdfast_block::BlockDevice;
use holdfast_io::BufPool;
use holdfast_types::{VolumeId, reservations::Reservations};
use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    sync::Arc,
};

/// MODE PARAMETERS CHANGED.
const MODE_CHANGED: Sense = Sense::attention(0x2a01);
/// ASYMMETRIC ACCESS STATE CHANGED.
const PATHS_CHANGED: Sense = Sense::attention(0x2a06);
/// NOT READY TO READY CHANGE, MEDIUM MAY HAVE CHANGED.
const MEDIUM_CHANGED: Sense = Sense::attention(0x2800);
/// BUS DEVICE RESET FUNCTION OCCURRED.
const RESET: Sense = Sense::attention(0x2903);

/// What tells one logical unit from all others, on every node and after every restart.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnitIdentity {
    /// The volume. Its id becomes the designators.
    pub volume: VolumeId,
    /// The name of the target that it is in (iSCSI: the IQN).
    pub target: String,
    /// The relative port identifier of the port through which this node serves it, which
    /// is the identifier of its group, too; from 1. No two nodes have the same.
    pub port: u16,
    /// Initiators may eject the medium, and prevent that. Disks are not like that.
    pub removable: bool,
}

/// The initiator's end of a nexus (SAM-5, 4.5.4). Registrations belong to it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Initiator {
    /// Its name (iSCSI: the `InitiatorName` of the login, normalized).
    pub name: String,
    /// Tells its ports apart (iSCSI: the ISID).
    pub isid: [u8; 6],
}

/// A way to the logical unit: the port of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Path {
    /// Its relative port identifier, as in [`UnitIdentity::port`].
    pub port: u16,
    /// The volume's engine is on that node; others pass on what they are asked.
    pub optimized: bool,
}

/// A logical unit: one for each volume that a shard serves.
pub struct Unit {
    pub(super) identity: UnitIdentity,
    pub(super) pool: BufPool,
    nexuses: RefCell<Vec<Rc<NexusState>>>,
    paths: RefCell<Vec<Path>>,
    ejected: Cell<bool>,
    /// An initiator has asked for that (`SWP` of the control mode page).
    protected: Cell<bool>,
    /// Who has reserved it as a whole, in the old way.
    reserved_by: RefCell<Option<Rc<NexusState>>>,
    reservations: RefCell<Arc<Reservations>>,
    registry: RefCell<Option<Rc<dyn ReservationRegistry>>>,
}

impl Unit {
    /// The volume's logical unit, without a nexus. Data for initiators comes from the pool.
    #[must_use]
    pub fn new(identity: UnitIdentity, pool: BufPool) -> Rc<Self> {
        let paths = vec![Path { port: identity.port, optimized: true }];
        Rc::new(Self {
            identity,
            pool,
            nexuses: RefCell::default(),
            paths: RefCell::new(paths),
            ejected: Cell::new(false),
            protected: Cell::new(false),
            reserved_by: RefCell::default(),
            reservations: RefCell::default(),
            registry: RefCell::default(),
        })
    }

    /// The session of an initiator begins. Opens a session of `device`.
    #[must_use]
    pub fn connect(self: &Rc<Self>, initiator: Initiator, device: Rc<dyn BlockDevice>) -> Nexus {
        let (port, table) = (self.identity.port, self.reservations());
        let state = Rc::new(NexusState::new(initiator, port, device.open(), &table));
        self.nexuses.borrow_mut().push(state.clone());
        Nexus::new(self.clone(), state, device)
    }

    /// The ports of all nodes that serve the volume, this one's included. Initiators hear of it
    /// when that changes.
    pub fn set_paths(&self, paths: Vec<Path>) {
        if *self.paths.borrow() != paths {
            *self.paths.borrow_mut() = paths;
            self.raise_attention(PATHS_CHANGED, None);
        }
    }

    /// Who decides about persistent reservations. Until this is said, nobody does, and initiators that ask
    /// for some are told to try again later.
    pub fn set_registry(&self, registry: Rc<dyn ReservationRegistry>) {
        *self.registry.borrow_mut() = Some(registry);
    }

    pub(super) fn registry(&self) -> Option<Rc<dyn ReservationRegistry>> {
        self.registry.borrow().clone()
    }

    /// The persistent reservations that are in force. On return nobody can begin with what they do not
    /// allow, and who had begun with it has lost its session.
    pub fn set_reservations(&self, table: Arc<Reservations>) {
        let old = self.reservations.replace(table.clone());
        if *old != *table {
            self.nexuses.borrow().iter().for_each(|state| state.judge(&old, &table));
        }
    }

    /// What was last said of them.
    #[must_use]
    pub fn reservations(&self) -> Arc<Reservations> {
        self.reservations.borrow().clone()
    }

    /// Whether other nodes serve the volume, too. They know nothing of what is only kept here.
    pub(super) fn has_other_paths(&self) -> bool {
        self.paths.borrow().len() > 1
    }

    pub(super) fn has_registrants(&self) -> bool {
        !self.reservations.borrow().registrants.is_empty()
    }

    pub(super) fn paths(&self) -> Vec<Path> {
        self.paths.borrow().clone()
    }

    /// Tells every nexus, with its next command; all but one if it is given.
    pub(super) fn raise_attention(&self, attention: Sense, but: Option<&Rc<NexusState>>) {
        for state in self.nexuses.borrow().iter() {
            if but.is_none_or(|but| !Rc::ptr_eq(state, but)) {
                state.raise_attention(attention);
            }
        }
    }

    pub(super) fn is_ejected(&self) -> bool {
        self.ejected.get()
    }

    /// Loads or ejects the medium. Any nexus can prevent that (SBC-3, 5.25).
    pub(super) fn load(&self, by: &Rc<NexusState>, loads: bool) -> Result<(), Sense> {
        if !self.identity.removable {
            return Err(Sense::cdb(4));
        }
        let is_prevented = self.nexuses.borrow().iter().any(|state| state.prevents_removal.get());
        // What other nodes serve cannot be taken out here.
        if is_prevented || !loads && self.has_other_paths() {
            return Err(Sense::REMOVAL_PREVENTED);
        }
        if self.ejected.replace(!loads) && loads {
            self.raise_attention(MEDIUM_CHANGED, Some(by));
        }
        Ok(())
    }

    pub(super) fn is_protected(&self) -> bool {
        self.protected.get()
    }

    pub(super) fn protect(&self, by: &Rc<NexusState>, is_protected: bool) {
        if self.protected.replace(is_protected) != is_protected {
            self.raise_attention(MODE_CHANGED, Some(by));
        }
    }

    /// Whether another nexus has reserved the unit (SPC-2, 5.5.1).
    pub(super) fn is_reserved_against(&self, state: &Rc<NexusState>) -> bool {
        self.reserved_by.borrow().as_ref().is_some_and(|holder| !Rc::ptr_eq(holder, state))
    }

    /// Reserves the unit, or releases it; what another nexus has reserved stays.
    pub(super) fn reserve(&self, state: &Rc<NexusState>, reserves: bool) {
        if !self.is_reserved_against(state) {
            *self.reserved_by.borrow_mut() = reserves.then(|| state.clone());
        }
    }

    /// Everything is as after a start; `clearing` ends when no task is left.
    pub(super) fn reset(&self, by: &Rc<NexusState>, clearing: &Rc<PendingFunction>) {
        self.protected.set(false);
        *self.reserved_by.borrow_mut() = None;
        for state in self.nexuses.borrow().iter() {
            state.prevents_removal.set(false);
            if !Rc::ptr_eq(state, by) {
                state.clear(clearing.clone());
            }
        }
        self.raise_attention(RESET, None);
    }

    pub(super) fn leave(&self, state: &Rc<NexusState>) {
        self.reserve(state, false);
        self.nexuses.borrow_mut().retain(|other| !Rc::ptr_eq(other, state));
    }
}
