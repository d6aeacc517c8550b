//! The planner's description of a cluster. Its items refer to each other by position, and the
//! earlier of two equal drives is chosen.

use super::{DiskUtilization, Refusal};
use std::collections::{BTreeMap, BTreeSet};

/// A position in [`Cluster::nodes`].
pub type NodeIndex = usize;
/// A position in [`Cluster::drives`].
pub type DriveIndex = usize;
/// A position in [`Cluster::volumes`].
pub type VolumeIndex = usize;
/// A number that the nodes of one zone share.
pub type ZoneIndex = usize;
/// A number that the members of one spread group share.
pub type GroupIndex = usize;
/// A number for data that a part stores once for all clones of a snapshot.
pub type LayerIndex = usize;

/// The place of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PartAt {
    /// The drive that owns the part.
    pub drive: DriveIndex,
    /// A position in [`Drive::parts`].
    pub part: usize,
}

/// One stripe of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StripeAt {
    /// The volume that owns the stripe.
    pub volume: VolumeIndex,
    /// A position in [`Volume::stripes`].
    pub stripe: usize,
}

/// Everything that placement depends on.
#[derive(Clone, Debug, Default)]
pub struct Cluster {
    /// All nodes, including those without drives.
    pub nodes: Vec<Node>,
    /// All drives. Their totals cover every existing replica, whether or not its volume is listed.
    pub drives: Vec<Drive>,
    /// The volumes to plan for, and the other members of their spread groups.
    pub volumes: Vec<Volume>,
    /// The limit on a drive's provisioned bytes, in percent of its capacity.
    pub overcommit_percent: Option<u32>,
    /// The limit on each node's concurrent rebuilds.
    pub rebuilds_max: usize,
    /// Whether a replica can be replaced on its own node.
    pub moves_within_nodes: bool,
}

/// A machine.
#[derive(Clone, Debug, Default)]
pub struct Node {
    /// Its failure domain.
    pub zone: ZoneIndex,
    /// The replicas that it accepts.
    pub admission: Admission,
    /// The rebuilds that it is running.
    pub rebuilds: usize,
    /// The nodes to which its engines cannot copy a replica, because the path is broken.
    pub unreached: BTreeSet<NodeIndex>,
}

/// The replicas that a node accepts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Admission {
    /// Any replica.
    #[default]
    Open,
    /// Only replacements for its own replicas.
    Cordoned,
    /// None, because it is being drained.
    Closed,
    /// None, because of its role.
    TieBreaker,
}

impl Admission {
    /// Whether the node takes a new replica, or one that moves `within_node`.
    #[must_use]
    pub fn accepts(self, within_node: bool) -> bool {
        self == Self::Open || within_node && self == Self::Cordoned
    }
}

/// A device or directory, whose parts share its space.
#[derive(Clone, Debug, Default)]
pub struct Drive {
    /// The node that owns it.
    pub node: NodeIndex,
    /// Its own tags and those of its node.
    pub tags: BTreeSet<String>,
    /// Its nominal size.
    pub capacity_bytes: u64,
    /// The sum of [`Volume::stripe_bytes`] over its replicas.
    pub provisioned_bytes: i128,
    /// The free space that is spoken for: the sum of [`Volume::unwritten_reserve`] over its replicas.
    pub reserved_bytes: i128,
    /// The used space that belongs to no replica, such as logged writes.
    pub unattributed_bytes: u64,
    /// The utilisation that the data of a new replica must not reach. 100 disables the limit.
    pub fill_percent: u8,
    /// The utilisation below which a full part is relieved.
    pub full_percent: u8,
    /// Its operations hang or are far too slow.
    pub is_stalled: bool,
    /// A replica is being built or deleted here, so the measurement is about to change.
    pub is_busy: bool,
    /// At least one part.
    pub parts: Vec<Part>,
}

impl Drive {
    pub(crate) fn space(&self) -> Option<DiskUtilization> {
        self.parts.iter().filter_map(|part| part.space).max_by_key(|space| space.free_bytes)
    }

    pub(super) fn assumed_space(&self) -> DiskUtilization {
        self.space().unwrap_or(DiskUtilization { used_bytes: 0, free_bytes: self.capacity_bytes })
    }

    /// The data that the drive holds at a utilisation of `percent`.
    pub(super) fn bytes_at(&self, percent: u8) -> u64 {
        let space = self.assumed_space();
        space.used_bytes.saturating_add(space.free_bytes) / 100 * u64::from(percent)
    }

    pub(super) fn is_open(&self) -> bool {
        !self.is_stalled && self.parts.iter().any(|part| part.closure.is_none())
    }
}

/// The share of a drive that one thread and one log serve.
#[derive(Clone, Debug, Default)]
pub struct Part {
    /// Why it takes no replica: it is draining, unavailable or nearly full.
    pub closure: Option<Refusal>,
    /// It has reached the limit at which replicas move away.
    pub is_full: bool,
    /// The used bytes of the whole drive and the bytes that this part can still use, if measured.
    pub space: Option<DiskUtilization>,
    /// The number of its replicas.
    pub replicas: i64,
    /// The number of its replicas that use each layer.
    pub layers: BTreeMap<LayerIndex, i64>,
}

/// A volume with its placement settings.
#[derive(Clone, Debug, Default)]
pub struct Volume {
    /// The desired number of replicas of each stripe.
    pub replicas: usize,
    /// The data of one replica when the volume is full.
    pub stripe_bytes: u64,
    /// The space that is guaranteed to each replica, including its data. It is zero for a thin volume.
    pub reserved_bytes: u64,
    /// The tags that its drives must have.
    pub tags: BTreeSet<String>,
    /// No two replicas of a stripe may share a zone.
    pub has_hard_zones: bool,
    /// Its spread group, whose members avoid each other's nodes and zones.
    pub group: Option<GroupIndex>,
    /// It is attached, so it comes before the idle members of its group.
    pub is_in_use: bool,
    /// The node that should have a replica of each stripe.
    pub local: Option<NodeIndex>,
    /// Its replica on that node need not avoid its spread group.
    pub is_local_exempt: bool,
    /// The node of its engine, whose replica moves last because it serves the fastest reads.
    pub engine: Option<NodeIndex>,
    /// Whether it moves for reasons that its own settings do not require.
    pub balancing: Balancing,
    /// It began on the parts of its origin.
    pub is_clone: bool,
    /// Its stage of life.
    pub stage: Stage,
    /// One stripe for an ordinary volume.
    pub stripes: Vec<Stripe>,
}

impl Volume {
    /// The part of a replica's reservation that its own data does not occupy yet.
    #[must_use]
    pub fn unwritten_reserve(&self, stripe: usize) -> u64 {
        self.reserved_bytes.saturating_sub(self.stripes[stripe].own_bytes)
    }

    pub(super) fn is_striped(&self) -> bool {
        self.stripes.len() > 1
    }

    /// Whether a better arrangement of its stripes is worth copying data.
    pub(super) fn is_worth_arranging(&self) -> bool {
        self.balancing != Balancing::Off && self.stage != Stage::Transient
    }
}

/// How readily a volume is rebalanced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Balancing {
    /// Never.
    #[default]
    Off,
    /// For a large gain.
    Automatic,
    /// For a small gain too, because an operator has asked.
    Requested,
}

/// A volume's stage of life.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Stage {
    /// It is being created, and has no data to copy.
    New,
    /// It is in ordinary use.
    #[default]
    Live,
    /// It is expected to disappear, like a snapshot view or a volume in the trash.
    Transient,
}

/// The unit of replication.
#[derive(Clone, Debug, Default)]
pub struct Stripe {
    /// Its existing replicas.
    pub replicas: Vec<Replica>,
    /// The destinations of earlier passes' moves. Those that already have a replica are ignored.
    pub targets: Vec<PartAt>,
    /// The data that a replica shares with no other volume.
    pub own_bytes: u64,
    /// The data that it shares with related clones on the same part, in bytes.
    pub layers: Vec<(LayerIndex, u64)>,
    /// The moves that its health allows.
    pub mobility: Mobility,
}

impl Stripe {
    pub(super) fn places(&self) -> impl DoubleEndedIterator<Item = PartAt> {
        self.replicas.iter().filter(|it| it.stays()).map(|it| it.part)
    }
}

/// The moves that a stripe can make, besides repairs and drains.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mobility {
    /// None, because it is unhealthy or already changing.
    #[default]
    Fixed,
    /// A replica lags for lack of space, so only a move off a full part can finish.
    OffFullParts,
    /// Any move.
    Free,
}

/// A copy of a stripe.
#[derive(Clone, Copy, Debug)]
pub struct Replica {
    /// Its place.
    pub part: PartAt,
    /// Its future.
    pub state: ReplicaState,
}

impl Replica {
    pub(super) fn stays(&self) -> bool {
        matches!(self.state, ReplicaState::Staying | ReplicaState::Building { .. })
    }
}

/// What becomes of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaState {
    /// It is part of the layout.
    Staying,
    /// It is part of the layout, and still receives data.
    Building {
        /// The data that its drive's measurement already includes.
        held_bytes: u64,
    },
    /// It keeps its space until it is replaced, which may happen on its own node.
    Leaving,
    /// Its node gets no replica of the stripe until it is deleted.
    Obstructing,
    /// The planner is comparing its place with others. An input never has this state.
    Lifted,
}
