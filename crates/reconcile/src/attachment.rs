//! Whether and how this node serves a volume.

use holdfast_engine::{
    Encryption,
    core::QosConfig,
    shard::{AttachVolume, MemberSpec, ReadZones, ReplicaList},
};
use holdfast_meta::{Attachment, Catalogue, FeatureLevel, StripeRef, Volume, placement};
use holdfast_types::{AttachmentNo, BLOCK_BYTES, HistoryId, NodeId, ReplicaId, StripeId};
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
    /// The size that the engine should grow the volume to.
    pub size_bytes: u64,
    /// The limits that the engine should enforce.
    pub qos: QosConfig,
    /// The nodes to which reads may overflow.
    pub read_zones: ReadZones,
    /// The volume's stripes, in order.
    pub stripes: Vec<DesiredStripe>,
}

/// The desired state of one stripe's engine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DesiredStripe {
    /// The stripe that the engine serves.
    pub id: StripeId,
    /// The stripe's history. A new one needs a new engine.
    pub history: HistoryId,
    /// The replicas that the engine should write to.
    pub replicas: ReplicaList,
    /// The replicas whose logs a starting engine must not count.
    pub doubted: BTreeSet<ReplicaId>,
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
        let desired = |stripe: StripeRef<'_>| DesiredStripe {
            id: stripe.id,
            history: stripe.history,
            replicas: replica_list(stripe, catalogue),
            doubted: stripe.doubts.keys().copied().collect(),
        };
        Some(Self {
            access: access(volume, catalogue, me)?,
            moves_to: catalogue.moves_to(volume.id),
            relays: catalogue.relays(volume.id).collect(),
            size_bytes: volume.size_bytes,
            qos: QosConfig {
                qos: volume.settings.qos,
                reports_to_peers: catalogue.feature_level() >= FeatureLevel::V5,
                peers_report_drives: catalogue.feature_level() >= FeatureLevel::V9,
            },
            read_zones: read_zones(volume, volume.copies().map(|it| it.node), catalogue, me),
            stripes: volume.stripes().map(desired).collect(),
        })
    }

    /// Whether engines that are starting for `earlier` may continue. A resize needs no restart,
    /// because it is applied once they serve.
    #[must_use]
    pub fn continues(&self, earlier: &Self) -> bool {
        self.access == earlier.access
            && self
                .stripes
                .iter()
                .map(|it| it.history)
                .eq(earlier.stripes.iter().map(|it| it.history))
            && self
                .stripes
                .iter()
                .zip(earlier.stripes.iter())
                .all(|(now, then)| now.doubted.is_subset(&then.doubted))
    }

    /// Whether an engine may keep running that was started in mode `access` for `granted`. It must
    /// restart if a voter's disk has moved to another node, because its streams name nodes.
    #[must_use]
    pub fn keeps_engine(&self, access: AttachMode, granted: &Volume) -> bool {
        let has_moved = |now: &MemberSpec| {
            granted.copies().any(|copy| copy.replica == now.replica && copy.node != now.node)
        };
        self.access == access
            && self.stripes.iter().map(|it| it.history).eq(granted.stripes().map(|it| it.history))
            && !self
                .stripes
                .iter()
                .flat_map(|it| &it.replicas.members)
                .any(|now| now.voter && has_moved(now))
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
    ReadZones { near, may_cross: volume.settings.cross_zone_reads }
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

/// The parameters of an engine for the epoch that `stripe` was granted.
#[must_use]
pub fn attach_spec(
    stripe: StripeRef<'_>,
    catalogue: &Catalogue,
    access: AttachMode,
    encryption: Encryption,
) -> AttachVolume {
    AttachVolume {
        stripe: stripe.id,
        history: stripe.history,
        epoch: stripe.volume.epoch,
        size_blocks: stripe.volume.size_bytes / BLOCK_BYTES as u64,
        logical_block_bytes: stripe.volume.logical_block_bytes,
        encryption,
        read_only: !matches!(access, AttachMode::Clients { read_only: false, .. }),
        bounds: catalogue.bounds(stripe),
        replicas: replica_list(stripe, catalogue),
    }
}

/// The volume's replicas as its engine needs them.
#[must_use]
pub fn replica_list(stripe: StripeRef<'_>, catalogue: &Catalogue) -> ReplicaList {
    let leaving = placement::leaving(catalogue, stripe);
    let member = |member: &holdfast_meta::ReplicaMember, voter| MemberSpec {
        replica: member.replica,
        node: member.node,
        disk: member.disk,
        voter,
        leaving: leaving.contains(&member.replica),
    };
    let voters = stripe.set.members.iter().map(|copy| member(copy, true));
    let learners = stripe.set.learners.iter().map(|copy| member(copy, false));
    ReplicaList {
        generation: stripe.set.generation,
        members: voters.chain(learners).collect(),
        wanted: stripe.wanted_replicas(),
        least: catalogue.minimum_in_force(stripe).min(stripe.wanted_replicas()),
    }
}
