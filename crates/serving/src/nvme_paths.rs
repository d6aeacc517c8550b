//! The paths of NVMe subsystems. An NQN names one attachment of a volume, and a node becomes a
//! relay when a host of that attachment connects to it (ADR 0079).

use crate::portals::{self, Portals};
use holdfast_api::types::{NvmePath, NvmeSubsystem};
use holdfast_cluster::{Cluster, PROPOSE_MAX};
use holdfast_frontend::nvme::{DiscoveryRecord, Subsystem};
use holdfast_meta::{Access, Catalogue, Command, Precondition, SchedulingState, Volume};
use holdfast_types::{AttachmentNo, NodeId, VolumeId};

/// The state of the path through one node, according to a catalogue that may be stale.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum PathState {
    Served,
    /// The node can become a relay of this attachment.
    Possible(AttachmentNo),
    Unavailable,
    /// The subsystem's attachment has ended permanently.
    Ended,
}

fn subsystem(
    catalogue: &Catalogue,
    export: &str,
    volume: VolumeId,
    attachment: AttachmentNo,
    for_readers: bool,
) -> Subsystem {
    let nqn = Subsystem::name(export, &volume.to_string(), attachment.get(), for_readers);
    let first = catalogue.volume(volume).and_then(|it| it.nvme_ids_from);
    let has_own_ids = first.is_some_and(|first| (attachment, for_readers) >= first);
    Subsystem { nqn, export: export.to_owned(), volume, has_own_ids }
}

/// Returns the subsystem with this NQN, and the state of its path through `node`.
pub(crate) fn find(
    catalogue: &Catalogue,
    nqn: &str,
    node: NodeId,
) -> Option<(Subsystem, PathState)> {
    let mut fields = nqn.split(':');
    let (export, id) = (fields.nth(1)?, fields.next()?.parse::<VolumeId>().ok()?);
    let attachment = AttachmentNo::new(fields.next()?.parse().ok()?);
    let for_readers = fields.next().is_some();
    let subsystem = Some(subsystem(catalogue, export, id, attachment, for_readers))
        .filter(|it| it.nqn == nqn)?;
    let has_begun = attachment <= catalogue.last_attachment_no();
    let Some(volume) = catalogue.find_volume(export).filter(|volume| volume.id == id) else {
        // A catalogue that has reached the attachment knew its volume, which was therefore deleted.
        return has_begun.then_some((subsystem, PathState::Ended));
    };
    let is_current = volume.attached.is_some() && catalogue.attachment_no(volume.id) == attachment
        || volume.shared_attachments.values().any(|shared| *shared == attachment);
    let state = if !is_current && has_begun {
        PathState::Ended
    } else if !is_current || for_readers != volume.readers.contains(&node) {
        PathState::Unavailable
    } else if volume.serving_nodes().any(|serving| serving == node) {
        PathState::Served
    } else if can_add(catalogue, volume, node) {
        PathState::Possible(attachment)
    } else {
        PathState::Unavailable
    };
    Some((subsystem, state))
}

/// Whether a connecting host may make `node` a relay. This excludes shared and unnumbered
/// attachments, which fence a node by ending its relay: reconnecting would undo the fence.
fn can_add(catalogue: &Catalogue, volume: &Volume, node: NodeId) -> bool {
    volume.shared_attachments.is_empty()
        && catalogue.attachment_no(volume.id) != AttachmentNo::ZERO
        && catalogue.scheduling_state(node) != SchedulingState::Draining
        && !volume.readers.contains(&node)
}

/// Makes this node a path of a subsystem if it can, and returns the path's state.
pub(crate) async fn open(cluster: &Cluster, subsystem: &Subsystem) -> PathState {
    let (volume, node) = (subsystem.volume, cluster.me.id);
    let state =
        || find(&cluster.catalogue(), &subsystem.nqn, node).map_or(PathState::Ended, |it| it.1);
    // A path that is already served needs no quorum of the metadata group.
    if state() != PathState::Served && cluster.meta.read_barrier(PROPOSE_MAX).await.is_err() {
        return PathState::Unavailable;
    }
    if let PathState::Possible(attachment) = state() {
        let attach = Command::Attach { volume, node, access: Access::NvmePath };
        match cluster.propose(attach.only_if(volume, Precondition::attachment(attachment))).await {
            Ok(_) => _ = cluster.meta.read_barrier(PROPOSE_MAX).await,
            Err(error) => tracing::info!(%volume, %error, "cannot add a relay for an NVMe host"),
        }
    }
    state()
}

/// Lists the paths that `me` announces: the engine's node, the relays, the replicas' nodes and itself.
/// Hosts connect to every listed path, so the other nodes of a large cluster are left out.
pub(crate) fn announced(
    portals: &Portals,
    me: NodeId,
    catalogue: &Catalogue,
    volume: &Volume,
) -> Vec<DiscoveryRecord> {
    let (mut nodes, for_readers) = (portals::serving(volume, me), volume.readers.contains(&me));
    for node in volume.voters().map(|replica| replica.node).chain([me]) {
        if !for_readers && !nodes.contains(&node) && can_add(catalogue, volume, node) {
            nodes.push(node);
        }
    }
    let path = |node| {
        let (host, port) = portals.nvme_address(me, node)?;
        let attachment = catalogue.attachment_no(volume.id);
        let subsystem =
            subsystem(catalogue, volume.name.as_str(), volume.id, attachment, for_readers);
        let port_id = portals::portal_group_tag(catalogue, node);
        Some(DiscoveryRecord { subsystem, host, port, port_id })
    };
    nodes.into_iter().filter(|_| volume.attached.is_some()).filter_map(path).collect()
}

/// Describes those paths for the management API, if there are any.
pub fn describe(
    portals: &Portals,
    me: NodeId,
    catalogue: &Catalogue,
    volume: &Volume,
) -> Option<NvmeSubsystem> {
    let records = announced(portals, me, catalogue, volume);
    let nqn = records.first()?.subsystem.nqn.clone();
    let paths = records.into_iter().map(|it| NvmePath { host: it.host, port: it.port }).collect();
    Some(NvmeSubsystem { nqn, paths })
}
