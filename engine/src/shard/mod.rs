//! The shard as a state machine without I/O. It owns the replicas on the shard's disks, the server
//! for other nodes' engines, the engines of locally attached volumes, and their leases.
//!
//! The caller feeds [`ShardCore`] disk completions, messages, requests and the time. A
//! [turn](ShardCore::turn) then processes them until no work remains. The core uses no clock,
//! thread, socket or file, and performs all I/O through the [`Outlet`] trait. The
//! [runtime](crate::runtime) and the simulator each implement that trait, so both run the same
//! logic in the same order (`docs/adr/0018-one-shard-core.md`).
//!
//! In this module, a `Shelf` is the disk store that holds the replicas on one disk, and a `PlaceNo`
//! is that disk's index. A `Seat` is an attached volume, its `Desk` is its request queue, and the
//! `Agenda` is the run queue of volumes.

mod agenda;
mod attach;
mod commands;
mod desk;
mod inbound;
mod leases;
mod outlet;
mod places;
mod replicas;
mod roster;
mod seat;
mod seats;
mod sets;
mod shelves;
mod stream;
#[cfg(test)]
mod tests;
mod tick;
mod turn;

pub use agenda::{Agenda, SeatNo};
pub use attach::{AttachVolume, MemberSpec, Replicas};
pub use desk::Desk;
pub use inbound::Arrival;
pub use leases::PEER_SILENT_MS;
pub use outlet::{Nobody, Outlet, Witness};
pub use places::PlaceNo;
pub use seats::SEATS_MAX;
pub use sets::SetAnswer;
pub use turn::TurnEnd;

use crate::{core::Command, lease::LeaseHolder};
use holdfast_io::{BufPool, IoQueue};
use holdfast_replica::{self as replica, Output, PullReport, Server, Shelf};
use holdfast_types::{NodeId, VolumeId};
use inbound::Inbound;
use places::Places;
use seat::Means;
use seats::Seats;
use std::{rc::Rc, time::Instant};

/// The time of a turn. It must be read after the turn's input was received.
#[derive(Clone, Copy, Debug)]
pub struct Now {
    /// The monotonic time, used for deadlines.
    pub instant: Instant,
    /// The boot clock in milliseconds, used for leases.
    pub boot_ms: u64,
}

/// The configuration of a shard.
#[derive(Clone)]
pub struct ShardConfig {
    /// The node that it belongs to.
    pub node: NodeId,
    /// Length of the leases that this node grants, in milliseconds.
    pub lease_ms: u64,
    /// The time in milliseconds after which an engine proposes to remove a member that is not
    /// streaming from the replica set.
    pub shrink_after_ms: u64,
    /// The pool for I/O buffers.
    pub pool: BufPool,
}

/// The state of one shard: its disk stores, replica server, engines and leases.
pub struct ShardCore {
    node: NodeId,
    lease_ms: u64,
    shrink_after_ms: u64,
    pool: BufPool,
    agenda: Rc<Agenda>,
    places: Places,
    seats: Seats,
    /// Serves other nodes' requests to the local replicas.
    server: Server,
    /// The leases that this node's engines hold from other nodes.
    leases: LeaseHolder,
    inbound: Inbound,
    last_call: u64,
    ticks: u32,
    /// The work that calls and completions have left for the disk stores since the last turn.
    touched: turn::Moved,
    buffers: Buffers,
}

/// Vectors that are reused across turns to avoid allocation.
#[derive(Default)]
struct Buffers {
    events: Vec<replica::Event>,
    outputs: Vec<Output>,
    commands: Vec<Command>,
    queue: IoQueue,
}

impl ShardCore {
    /// Creates a shard without disks. The node's previous process must have exited by the boot
    /// clock time `started_ms`.
    #[must_use]
    pub fn new(config: ShardConfig, started_ms: u64) -> Self {
        let ShardConfig { node, lease_ms, shrink_after_ms, pool } = config;
        Self {
            node,
            lease_ms,
            shrink_after_ms,
            pool,
            agenda: Rc::default(),
            places: Places::default(),
            seats: Seats::default(),
            server: Server::new(node, lease_ms, started_ms),
            leases: LeaseHolder::new(),
            inbound: Inbound::default(),
            last_call: 0,
            ticks: 0,
            touched: turn::Moved::Nothing,
            buffers: Buffers::default(),
        }
    }

    /// Returns the run queue, which signals when a turn is due.
    #[must_use]
    pub fn agenda(&self) -> &Rc<Agenda> {
        &self.agenda
    }

    /// Returns the disk stores with their disk indexes.
    pub fn shelves(&self) -> impl Iterator<Item = (PlaceNo, &Shelf)> {
        self.places.iter()
    }

    /// Returns whether clients are using any of the disk stores.
    #[must_use]
    pub fn has_clients(&self) -> bool {
        self.shelves().any(|(_, shelf)| shelf.has_clients())
    }

    /// Returns the disk store at a disk index.
    #[must_use]
    pub fn shelf(&self, place: PlaceNo) -> Option<&Shelf> {
        self.places.get(place)
    }

    /// Consumes the shard and returns its disk stores.
    #[must_use]
    pub fn into_shelves(mut self) -> Vec<(PlaceNo, Shelf)> {
        let places: Vec<PlaceNo> = self.shelves().map(|(place, _)| place).collect();
        places.into_iter().filter_map(|place| Some((place, self.places.take(place)?))).collect()
    }

    /// Replicas here that are catching up.
    #[must_use]
    pub fn pulls(&self) -> Vec<PullReport> {
        self.server.pulls()
    }

    /// Returns the volumes whose local replica may have lost a promise. No lease is extended until
    /// [`Self::floor_leases`] has been called for them.
    #[must_use]
    pub fn unfloored(&self) -> Vec<VolumeId> {
        self.server.unfloored()
    }

    fn means(&self) -> Means {
        let (node, shrink_after_ms) = (self.node, self.shrink_after_ms);
        Means { node, shrink_after_ms, pool: self.pool.clone(), agenda: self.agenda.clone() }
    }

    /// Schedules a turn to process the effects of a call made to a disk store between turns.
    fn touch(&mut self) {
        self.touched = turn::Moved::More;
        self.agenda.wake();
    }
}
