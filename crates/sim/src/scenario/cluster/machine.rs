//! The persistent state of a machine, and the in-memory state of its process.

use super::{
    MetadataRequestId, Packet, disaster_recovery::ReplicaLabels, drive::Drive,
    engine_host::EngineHost, frontend::Frontend, proposals::RequestPurpose, relay::RelayState,
    shards::Shards,
};
use crate::{
    clock::SimClock,
    net::{Arrival, EndId},
    rng::SimRng,
    scenario::observe::Observer,
};
use holdfast_engine::{
    core::{MemberId, StopReason},
    shard::AttachedVolumeNo,
};
use holdfast_frontend::nbd::Connections;
use holdfast_io::Completion;
use holdfast_meta::{Catalogue, Incarnation};
use holdfast_replica::{PullId, Tag, VolumeReport};
use holdfast_types::{DiskId, NodeId, ReplicaId, StripeId};
use std::{
    collections::{BTreeMap, VecDeque},
    rc::Rc,
};

pub(super) struct Machine {
    pub(super) id: NodeId,
    pub(super) drives: Vec<Drive>,
    pub(super) clock: SimClock,
    pub(super) state: MachineState,
    /// The number of processes that the machine has started.
    pub(super) process_no: u64,
    pub(super) process: Option<Box<Process>>,
    /// The random source for the scheduling and request delays of the machine's processes.
    pub(super) rng: SimRng,
    /// The trigger of a pending power cut, and the cut's seed.
    pub(super) cut_trigger: Option<(PowerCutTrigger, u64)>,
    /// A power cut during the next recovery: the number of completions before it, and its seed.
    pub(super) cut_opening: Option<(u64, u64)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MachineState {
    Up,
    /// The process exists, but takes no turns.
    Paused,
    Down,
}

/// The activity during which a targeted power cut happens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PowerCutTrigger {
    /// The machine's next checkpoint is being written.
    Checkpoint,
    /// The machine's log is being written.
    LogWrite,
}

/// An event that is queued for a process's next turn.
#[derive(Debug)]
pub(super) enum Input {
    Arrived(EndId, Arrival<Packet>),
    Answered(MetadataRequestId, crate::metadata::CommandResult),
    View(u64, Rc<Catalogue>),
}

/// The purpose of an outbound connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ConnectionPurpose {
    /// The replication stream from this attached volume's engine to one member.
    Stream(AttachedVolumeNo, MemberId),
    /// Lease renewals with this node.
    Pair(usize),
    /// A catch-up from a source replica.
    Pull(PullId),
    /// Client requests that are relayed to this volume's engine.
    Relay(StripeId),
}

/// A connection that this node made.
#[derive(Clone, Copy, Debug)]
pub(super) struct OutboundConn {
    pub(super) what: ConnectionPurpose,
    pub(super) welcomed: bool,
    pub(super) since_ns: u64,
}

/// The purpose of a connection that this node accepted.
#[derive(Clone, Copy, Debug)]
pub(super) enum InboundConn {
    Pair(NodeId),
    Stream(ReplicaId),
    Source,
}

/// The state of the connection over which this node renews its lease from one peer.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PeerLeaseState {
    pub(super) conn: Option<crate::net::ConnId>,
    /// The peer's node id at the time of connecting.
    pub(super) id: NodeId,
    pub(super) open: bool,
    pub(super) renew_at_ns: u64,
    pub(super) dial_at_ns: u64,
    pub(super) last_seen_ns: u64,
}

/// A running process: the production shard cores, and the state that their runtime would hold.
pub(super) struct Process {
    pub(super) core: Shards,
    /// What the node keeps for each engine.
    pub(super) hosts: BTreeMap<AttachedVolumeNo, EngineHost>,
    /// Stopped engines, which are removed once their last replies have been sent.
    pub(super) stopped: Vec<(AttachedVolumeNo, StopReason)>,
    pub(super) outbound: BTreeMap<crate::net::ConnId, OutboundConn>,
    pub(super) inbound: BTreeMap<crate::net::ConnId, InboundConn>,
    /// Client connections. `connections` holds the state that those of one volume share.
    pub(super) frontends: BTreeMap<crate::net::ConnId, Frontend>,
    pub(super) connections: BTreeMap<StripeId, Connections>,
    pub(super) routes: RelayState,
    /// Work remains, so another turn is needed.
    pub(super) needs_turn: bool,
    pub(super) pairs: BTreeMap<usize, PeerLeaseState>,
    pub(super) pending: BTreeMap<MetadataRequestId, RequestPurpose>,
    pub(super) view: Rc<Catalogue>,
    pub(super) view_version: u64,
    /// Replicas that are being created.
    pub(super) creating: BTreeMap<Tag, (StripeId, ReplicaId)>,
    /// The earliest time at which each volume may request an epoch. This is the backoff for engine
    /// restarts.
    pub(super) retry_at_ns: BTreeMap<StripeId, u64>,
    pub(super) inbox: VecDeque<Input>,
    pub(super) done: Vec<Completion>,
    pub(super) tick_at_ns: u64,
    /// The number of the latest scheduled turn.
    pub(super) turn: u64,
    pub(super) turn_at_ns: Option<u64>,
    /// An observer of the operations on each disk.
    pub(super) observers: Vec<Observer>,
    /// The incarnation of the metadata group that the process belongs to.
    pub(super) incarnation: Incarnation,
    pub(super) replica_labels: ReplicaLabels,
}

impl Process {
    pub(super) fn new(
        core: Shards,
        (incarnation, view): (Incarnation, Rc<Catalogue>),
        view_version: u64,
        now_ns: u64,
    ) -> Self {
        let observers = core.disk_stores().map(|_| Observer::default()).collect();
        Self {
            core,
            hosts: BTreeMap::new(),
            stopped: Vec::new(),
            outbound: BTreeMap::new(),
            inbound: BTreeMap::new(),
            frontends: BTreeMap::new(),
            connections: BTreeMap::new(),
            routes: RelayState::default(),
            needs_turn: false,
            pairs: BTreeMap::new(),
            pending: BTreeMap::new(),
            view,
            view_version,
            creating: BTreeMap::new(),
            retry_at_ns: BTreeMap::new(),
            inbox: VecDeque::new(),
            done: Vec::new(),
            tick_at_ns: now_ns,
            turn: 0,
            turn_at_ns: None,
            observers,
            incarnation,
            replica_labels: ReplicaLabels::new(),
        }
    }

    /// The replicas of a volume here, and their disks.
    pub(super) fn replicas(
        &self,
        stripe: StripeId,
    ) -> impl Iterator<Item = (DiskId, VolumeReport)> {
        let disk_stores = self.core.disk_stores().map(|(_, disk_store)| disk_store);
        disk_stores.filter_map(move |disk_store| {
            Some((disk_store.disk_id(), disk_store.volume_report(stripe)?))
        })
    }

    pub(super) fn replica(
        &self,
        stripe: StripeId,
        replica: ReplicaId,
    ) -> Option<(DiskId, VolumeReport)> {
        self.replicas(stripe).find(|(_, held)| held.replica == replica)
    }

    /// Returns whether the process has marked a disk as failed.
    pub(super) fn has_failed(&self) -> bool {
        self.core.disk_stores().any(|(_, disk_store)| disk_store.failure().is_some())
    }
}
