//! A volume's logical unit, with the state that its nexuses on one shard share.

use super::{
    Nexus, SharedUnit, nexus_state::NexusState, reserve::ReservationRegistry, sense::Sense,
};
use holdfast_block::BlockDevice;
use holdfast_io::BufPool;
use holdfast_types::{VolumeId, reservations::Reservations};
use std::{cell::RefCell, rc::Rc, sync::Arc};

/// ASYMMETRIC ACCESS STATE CHANGED.
const PATHS_CHANGED: Sense = Sense::attention(0x2a06);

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
    pub(super) shared: Arc<SharedUnit>,
    reservations: RefCell<Arc<Reservations>>,
    registry: RefCell<Option<Rc<dyn ReservationRegistry>>>,
}

impl Unit {
    /// The volume's logical unit, without a nexus. Data for initiators comes from the pool.
    #[must_use]
    pub fn new(identity: UnitIdentity, pool: BufPool) -> Rc<Self> {
        Self::sharing(identity, pool, Arc::default())
    }

    /// Like [`Self::new`], for a volume that also has units on other shards.
    #[must_use]
    pub fn sharing(identity: UnitIdentity, pool: BufPool, shared: Arc<SharedUnit>) -> Rc<Self> {
        let paths = vec![Path { port: identity.port, optimized: true }];
        Rc::new(Self {
            identity,
            pool,
            nexuses: RefCell::default(),
            paths: RefCell::new(paths),
            shared,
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
        self.shared.join(state.inbox.clone());
        Nexus::new(self.clone(), state, device)
    }

    /// Sets the ports of all nodes that serve the volume, including this one. A change raises a
    /// unit attention.
    pub fn set_paths(&self, paths: Vec<Path>) {
        if *self.paths.borrow() != paths {
            *self.paths.borrow_mut() = paths;
            self.nexuses.borrow().iter().for_each(|it| it.inbox.raise_attention(PATHS_CHANGED));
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

    /// Loads or ejects the medium.
    pub(super) fn load(&self, by: &Rc<NexusState>, loads: bool) -> Result<(), Sense> {
        if !self.identity.removable {
            return Err(Sense::cdb(4));
        }
        // Refuse to eject if other nodes serve the volume, because it would not affect them.
        if !loads && self.has_other_paths() {
            return Err(Sense::REMOVAL_PREVENTED);
        }
        self.shared.load(&by.inbox, loads)
    }

    pub(super) fn leave(&self, state: &Rc<NexusState>) {
        self.shared.leave(&state.inbox);
        self.nexuses.borrow_mut().retain(|other| !Rc::ptr_eq(other, state));
    }
}
