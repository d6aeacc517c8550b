//! Whether and how this node serves a volume.

use holdfast_engine::{
    Encryption,
    core::QosConfig,
    shard::{AttachVolume, MemberSpec, ReadZones, ReplicaList},
};
use holdfast_meta::{Attachment, Catalogue, FeatureLevel, Volume, placement};
use holdfast_types::{AttachmentNo, BLOCK_BYTES, HistoryId, NodeId, ReplicaId};
use std::collections::BTreeSet;

/// The desired state of a volume on this node, according to the catalogue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DesiredAttachment {
    /// How the node serves the volume.
    pub access: AttachMode,
    /// The node that the engine should be handed over to.
    pub moves_to: Option<NodeId>,
    /// The nodes that forward their clients' requests to the engine.
    pub relays: BTreeSet<NodeId>,
    /// The volume's history. A new one needs a new engine.
    pub history: HistoryId,
    /// The size that the engine should grow the volume to.
    pub size_bytes: u64,
    /// The replicas that the engine should write to.
    pub replicas: ReplicaList,
    /// The replicas whose logs a starting engine must not count.
    pub doubted: BTreeSet<ReplicaId>,
    /// The limits that the engine should enforce.
    pub qos: QosConfig,
    /// The nodes to which reads may overflow.
    pub read_zones: ReadZones,
    /// The same for each further stripe, which differs in its history and its replicas.
    pub further: Vec<Self>,
}

/// How a node serves a volume. Any change restarts the engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AttachMode {
    /// The engine runs on this node and serves clients.
    Clients {
        /// Writes are refused.
        read_only: bool,
        /// The attachment that the clients belong to.
        attachment: AttachmentNo,
    },
    /// The engine runs on this node without clients, until the replica set is healthy.
    Maintenance,
    /// The node forwards its clients' requests to the engine on another node.
    Relay {
        /// The engine's node.
        engine: NodeId,
        /// Writes are refused.
        read_only: bool,
        /// The attachment that the clients belong to.
        attachment: AttachmentNo,
    },
}

impl AttachMode {
    /// The attachment whose clients are served, if any are.
    #[must_use]
    pub fn attachment(self) -> Option<AttachmentNo> {
        match self {
            Self::Clients { attachment, .. } | Self::Relay { attachment, .. } => Some(attachment),
            Self::Maintenance => None,
        }
    }

    /// Whether the engine runs on this node.
    #[must_use]
    pub fn needs_engine(self) -> bool {
        !matches!(self, Self::Relay { .. })
    }
}

impl DesiredAttachment {
    /// The desired state on node `me`, or `None` if that node does not serve the volume.
    #[must_use]
    pub fn of(volume: &Volume, catalogue: &Catalogue, me: NodeId) -> Option<Self> {
        let access = access(volume, catalogue, me).filter(|_| volume.id.is_whole())?;
        let further =
            catalogue.stripes(volume.id).skip(1).map(|it| Self::of_stripe(it, catalogue, access));
        let holders = catalogue.stripes(volume.id).flat_map(|it| it.set.all()).map(|it| it.node);
        let read_zones = read_zones(volume, holders, catalogue, me);
        Some(Self {
            further: further.collect(),
            read_zones,
            ..Self::of_stripe(volume, catalogue, access)
        })
    }

    /// The desired state of each stripe, in order.
    pub fn stripes(&self) -> impl Iterator<Item = &Self> {
        std::iter::once(self).chain(&self.further)
    }

    /// Whether engines that are starting for `earlier` may continue. A resize needs no restart,
    /// because it is applied once they serve.
    #[must_use]
    pub fn continues(&self, earlier: &Self) -> bool {
        self.access == earlier.access
            && self.stripes().map(|it| it.history).eq(earlier.stripes().map(|it| it.history))
            && self
                .stripes()
                .zip(earlier.stripes())
                .all(|(now, then)| now.doubted.is_subset(&then.doubted))
    }

    fn of_stripe(volume: &Volume, catalogue: &Catalogue, access: AttachMode) -> Self {
        Self {
            access,
            further: Vec::new(),
            read_zones: ReadZones::default(),
            moves_to: catalogue.moves_to(volume.id),
            relays: catalogue.relays(volume.id).collect(),
            history: volume.history,
            size_bytes: volume.size_bytes,
            replicas: replica_list(volume, catalogue),
            doubted: volume.doubts.keys().copied().collect(),
            qos: QosConfig {
                qos: volume.qos,
                reports_to_peers: catalogue.feature_level() >= FeatureLevel::V5,
            },
        }
    }

    /// Whether an engine may keep running that was started in mode `access` for `granted`. It must
    /// restart if a voter's disk has moved to another node, because its streams name nodes.
    #[must_use]
    pub fn keeps_engine(&self, access: AttachMode, granted: &Volume) -> bool {
        let has_moved = |now: &MemberSpec| {
            granted.set.all().any(|copy| copy.replica == now.replica && copy.node != now.node)
        };
        (self.access, self.history) == (access, granted.history)
            && !self.replicas.members.iter().any(|now| now.voter && has_moved(now))
    }
}

/// Finds those `holders` of replicas that share the zone of `me`. Nodes without a zone form one zone.
fn read_zones(
    volume: &Volume,
    holders: impl Iterator<Item = NodeId>,
    catalogue: &Catalogue,
    me: NodeId,
) -> ReadZones {
    let zone = |node| catalogue.node(node).map(|it| it.zone.as_str());
    let near = holders.filter(|node| zone(*node) == zone(me)).collect();
    ReadZones { near, may_cross: volume.cross_zone_reads }
}

fn access(volume: &Volume, catalogue: &Catalogue, me: NodeId) -> Option<AttachMode> {
    let attachment = catalogue.attachment_no(volume.id);
    match volume.attached {
        Some(Attachment { node, read_only }) if node == me => {
            Some(AttachMode::Clients { read_only, attachment })
        }
        Some(Attachment { node: engine, read_only }) => {
            let relays = catalogue.relays(volume.id).any(|node| node == me);
            relays.then_some(AttachMode::Relay { engine, read_only, attachment })
        }
        None => (catalogue.engine_node(volume) == Some(me)).then_some(AttachMode::Maintenance),
    }
}

/// The parameters of an engine for the epoch that `volume` was granted.
#[must_use]
pub fn attach_spec(
    volume: &Volume,
    catalogue: &Catalogue,
    access: AttachMode,
    encryption: Encryption,
) -> AttachVolume {
    AttachVolume {
        volume: volume.id,
        history: volume.history,
        epoch: volume.epoch,
        size_blocks: volume.size_bytes / BLOCK_BYTES as u64,
        logical_block_bytes: volume.logical_block_bytes,
        encryption,
        read_only: !matches!(access, AttachMode::Clients { read_only: false, .. }),
        bounds: catalogue.bounds(volume),
        replicas: replica_list(volume, catalogue),
    }
}

/// The volume's replicas as its engine needs them.
#[must_use]
pub fn replica_list(volume: &Volume, catalogue: &Catalogue) -> ReplicaList {
    let leaving = placement::leaving(catalogue, volume);
    let member = |member: &holdfast_meta::ReplicaMember, voter| MemberSpec {
        replica: member.replica,
        node: member.node,
        disk: member.disk,
        voter,
        leaving: leaving.contains(&member.replica),
    };
    let voters = volume.set.members.iter().map(|copy| member(copy, true));
    let learners = volume.set.learners.iter().map(|copy| member(copy, false));
    ReplicaList {
        generation: volume.set.generation,
        members: voters.chain(learners).collect(),
        wanted: volume.replicas,
        least: catalogue.minimum_in_force(volume),
    }
}
