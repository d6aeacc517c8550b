//! A shard without I/O: the replicas on its disks, the server that other nodes' engines talk
//! to, the engines of the volumes attached here, and the leases that they live by.
//!
//! [`ShardCore`] is told what has come (a disk's completions, messages, requests, the time), and in
//! its [turn](ShardCore::turn) decides until nothing moves. It has no clock, thread, socket or file:
//! an [`Outlet`] carries out what it wants. The [runtime](crate::runtime) is one, the simulator is
//! the other, so that whatever holds in the one holds in the other, the order of things included
//! (`docs/adr/0018-one-shard-core.md`).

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

/// The time of a turn, read after what it handles was received.
#[derive(Clone, Copy, Debug)]
pub struct Now {
    /// What deadlines are counted on.
    pub instant: Instant,
    /// Milliseconds of the boot clock: what leases are counted on.
    pub boot_ms: u64,
}

/// What a shard is made for.
#[derive(Clone)]
pub struct ShardConfig {
    /// The node that it belongs to.
    pub node: NodeId,
    /// Length of the leases that this node grants, in milliseconds.
    pub lease_ms: u64,
    /// A member that has not streamed for so many milliseconds is proposed out of its set.
    pub shrink_after_ms: u64,
    /// Its buffers.
    pub pool: BufPool,
}

/// See the module.
pub struct ShardCore {
    node: NodeId,
    lease_ms: u64,
    shrink_after_ms: u64,
    pool: BufPool,
    agenda: Rc<Agenda>,
    places: Places,
    seats: Seats,
    /// What others ask of the replicas here.
    server: Server,
    /// What this node's engines hold of other nodes.
    leases: LeaseHolder,
    inbound: Inbound,
    last_call: u64,
    ticks: u32,
    /// Shelves were called, or have completed something, since the last turn.
    touched: turn::Moved,
    buffers: Buffers,
}

/// Lists that every turn uses again.
#[derive(Default)]
struct Buffers {
    events: Vec<replica::Event>,
    outputs: Vec<Output>,
    commands: Vec<Command>,
    queue: IoQueue,
}

impl ShardCore {
    /// A shard without disks, of a node whose last process had ended by `started_ms`.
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

    /// Says when a turn is due.
    #[must_use]
    pub fn agenda(&self) -> &Rc<Agenda> {
        &self.agenda
    }

    /// The disks here, each with its replicas.
    pub fn shelves(&self) -> impl Iterator<Item = (PlaceNo, &Shelf)> {
        self.places.iter()
    }

    /// Whether clients use any of them.
    #[must_use]
    pub fn has_clients(&self) -> bool {
        self.shelves().any(|(_, shelf)| shelf.has_clients())
    }

    /// The disk in a place.
    #[must_use]
    pub fn shelf(&self, place: PlaceNo) -> Option<&Shelf> {
        self.places.get(place)
    }

    /// Lets go of everything but the disks.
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

    /// Volumes of which a replica here may have promised what nobody knows: until
    /// [`Self::floor_leases`] no lease is extended.
    #[must_use]
    pub fn unfloored(&self) -> Vec<VolumeId> {
        self.server.unfloored()
    }

    fn means(&self) -> Means {
        let (node, shrink_after_ms) = (self.node, self.shrink_after_ms);
        Means { node, shrink_after_ms, pool: self.pool.clone(), agenda: self.agenda.clone() }
    }

    /// A shelf was called outside of a turn: a turn is to look at what came of it.
    fn touch(&mut self) {
        self.touched = turn::Moved::More;
        self.agenda.wake();
    }
}
