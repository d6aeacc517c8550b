//! A volume's logical unit, with the state that all its nexuses share.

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

/// The identity of a logical unit, which is stable across nodes and restarts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnitIdentity {
    /// The volume id, from which the designators are derived.
    pub volume: VolumeId,
    /// The name of the unit's target (iSCSI: the IQN).
    pub target: String,
    /// The relative port identifier of this node's target port, which also identifies its port
    /// group. It starts at 1 and is unique to the node.
    pub port: u16,
    /// Whether initiators may eject the medium or prevent its removal, unlike with an ordinary
    /// disk.
    pub removable: bool,
}

/// The initiator's end of a nexus (SAM-5, 4.5.4). Registrations belong to it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Initiator {
    /// The initiator's name (iSCSI: the `InitiatorName` of the login, normalized).
    pub name: String,
    /// Distinguishes the ports of one initiator (iSCSI: the ISID).
    pub isid: [u8; 6],
}

/// A path to the logical unit through one node's target port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Path {
    /// The target port's relative port identifier, as in [`UnitIdentity::port`].
    pub port: u16,
    /// The volume's engine runs on that node. Other nodes relay their requests.
    pub optimized: bool,
}

/// A logical unit: one for each volume that a shard serves.
pub struct Unit {
    pub(super) identity: UnitIdentity,
    pub(super) pool: BufPool,
    nexuses: RefCell<Vec<Rc<NexusState>>>,
    paths: RefCell<Vec<Path>>,
    ejected: Cell<bool>,
    /// An initiator has enabled software write protection (`SWP` in the control mode page).
    protected: Cell<bool>,
    /// The holder of a legacy RESERVE (6) reservation.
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

    /// Creates the nexus for an initiator's new session, and opens a session on `device`.
    #[must_use]
    pub fn connect(self: &Rc<Self>, initiator: Initiator, device: Rc<dyn BlockDevice>) -> Nexus {
        let (port, table) = (self.identity.port, self.reservations());
        let state = Rc::new(NexusState::new(initiator, port, device.open(), &table));
        self.nexuses.borrow_mut().push(state.clone());
        Nexus::new(self.clone(), state, device)
    }

    /// Sets the ports of all nodes that serve the volume, including this one. A change raises a
    /// unit attention.
    pub fn set_paths(&self, paths: Vec<Path>) {
        if *self.paths.borrow() != paths {
            *self.paths.borrow_mut() = paths;
            self.raise_attention(PATHS_CHANGED, None);
        }
    }

    /// Sets the authority for persistent reservations. Until then, their commands return BUSY.
    pub fn set_registry(&self, registry: Rc<dyn ReservationRegistry>) {
        *self.registry.borrow_mut() = Some(registry);
    }

    pub(super) fn registry(&self) -> Option<Rc<dyn ReservationRegistry>> {
        self.registry.borrow().clone()
    }

    /// Installs the current persistent reservations. On return, no forbidden command can start, and
    /// any nexus that lost access with requests in flight has had its session closed.
    pub fn set_reservations(&self, table: Arc<Reservations>) {
        let old = self.reservations.replace(table.clone());
        if *old != *table {
            self.nexuses.borrow().iter().for_each(|state| state.apply_reservations(&old, &table));
        }
    }

    /// Returns the most recently installed reservations.
    #[must_use]
    pub fn reservations(&self) -> Arc<Reservations> {
        self.reservations.borrow().clone()
    }

    /// Returns whether other nodes also serve the volume. They do not see this unit's local state.
    pub(super) fn has_other_paths(&self) -> bool {
        self.paths.borrow().len() > 1
    }

    pub(super) fn has_registrants(&self) -> bool {
        !self.reservations.borrow().registrants.is_empty()
    }

    pub(super) fn paths(&self) -> Vec<Path> {
        self.paths.borrow().clone()
    }

    /// Queues a unit attention for every nexus except `but`.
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
        // Also refuse to eject if other nodes serve the volume, because it would not affect them.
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

    /// Reserves or releases the unit. The reservation of another nexus is unaffected.
    pub(super) fn reserve(&self, state: &Rc<NexusState>, reserves: bool) {
        if !self.is_reserved_against(state) {
            *self.reserved_by.borrow_mut() = reserves.then(|| state.clone());
        }
    }

    /// Resets the unit and aborts the other nexuses' tasks. `clearing` completes when none is left.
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
