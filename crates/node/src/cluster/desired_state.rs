//! What the catalogue wants of a volume on this node.

use holdfast_engine::{
    Encryption,
    runtime::{AttachVolume, MemberSpec, ReplicaList},
};
use holdfast_meta::{Attachment, Catalogue, Volume, placement};
use holdfast_types::{AttachmentNo, BLOCK_BYTES, HistoryId, NodeId};
use std::collections::BTreeSet;

/// The desired state of a volume on this node, according to the catalogue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DesiredAttachment {
    pub(crate) access: AttachMode,
    /// Where its engine shall go.
    pub(crate) moves_to: Option<NodeId>,
    /// Nodes that pass on what their clients ask.
    pub(crate) relays: BTreeSet<NodeId>,
    /// For another one there is another engine, too.
    pub(crate) history: HistoryId,
    pub(crate) size_bytes: u64,
    pub(crate) replicas: ReplicaList,
}

/// Whom an engine serves: for others there is another engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AttachMode {
    /// The engine runs on this node and serves clients.
    Clients { read_only: bool, attachment: AttachmentNo },
    /// Nobody: the volume is tended until its set is whole.
    Maintenance,
    /// Clients, by passing I/O on to the engine on another node.
    Relay { engine: NodeId, read_only: bool, attachment: AttachmentNo },
}

impl AttachMode {
    /// By which attachment clients are served, if any are.
    pub(crate) fn attachment(self) -> Option<AttachmentNo> {
        match self {
            Self::Clients { attachment, .. } | Self::Relay { attachment, .. } => Some(attachment),
            Self::Maintenance => None,
        }
    }
}

impl DesiredAttachment {
    /// What is wanted of node `me`, if anything.
    pub(crate) fn of(volume: &Volume, catalogue: &Catalogue, me: NodeId) -> Option<Self> {
        Some(Self {
            access: access(volume, catalogue, me)?,
            moves_to: catalogue.moves_to(volume.id),
            relays: catalogue.relays(volume.id).collect(),
            history: volume.history,
            size_bytes: volume.size_bytes,
            replicas: replicas(volume, catalogue),
        })
    }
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

/// Whether a replica that counts is on another node than this engine was told: its disk was brought there.
pub(crate) fn has_moved(volume: &Volume, replicas: &ReplicaList) -> bool {
    let counts = |now: &&MemberSpec| now.voter;
    let moved = |now: &MemberSpec| {
        volume.set.all().any(|copy| copy.replica == now.replica && copy.node != now.node)
    };
    replicas.members.iter().filter(counts).any(moved)
}

/// The engine's task.
pub(crate) fn spec(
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
        replicas: replicas(volume, catalogue),
    }
}

fn replicas(volume: &Volume, catalogue: &Catalogue) -> ReplicaList {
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
        least: volume.min_replicas,
    }
}
