//! The bodies of snapshot versions 2 to 11. This module is frozen: new state is stored only in
//! [version 12](super::tagged).
//!
//! Version 2 is a [`Base`]. Each later version appends one of the [`Sections`], which keep by id
//! what the catalogue keeps inside its nodes, disks and volumes.

use super::DecodeError;
use crate::raft::repr::{LogIdRepr, StoredMembershipRepr};
use crate::raft::state::{CachedResponse, ReplicatedState};
use crate::{
    AttachmentGeneration, Catalogue, DiskSpec, Drive, DroppedReplica, FeatureLevel, FillLimits,
    Fullness, Node, NodeSpec, PlacementRules, RebalanceRequest, ReplicaMove, SchedulingState,
    TagOwner, Tags, UnconfirmedVolume, Volume, VolumeReservations, VolumeSummary, record,
};
use holdfast_trust::{Grants, TrustStore};
use holdfast_types::{AttachmentNo, ClusterId, DiskId, NodeId, ReplicaId, StripeId, codec};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// The version without any section. Version 1 was the catalogue file of a single node.
pub(super) const FIRST_VERSION: u32 = 2;

#[derive(Serialize, Deserialize)]
struct Base {
    last: Option<LogIdRepr>,
    membership: StoredMembershipRepr,
    cluster: Option<ClusterId>,
    nodes: BTreeMap<NodeId, NodeSpec>,
    disks: BTreeMap<DiskId, DiskSpec>,
    volumes: BTreeMap<StripeId, VolumeSummary>,
    removed: VecDeque<NodeId>,
    answers: VecDeque<CachedResponse>,
}

/// The fields of all sections in their stored order. No map has an entry for a default value.
#[derive(Default, Deserialize)]
struct Sections {
    // Version 3.
    dropped: BTreeMap<ReplicaId, DroppedReplica>,
    maintenance_nodes: BTreeMap<StripeId, NodeId>,
    scheduling_states: BTreeMap<NodeId, SchedulingState>,
    // Version 4.
    relays: BTreeMap<StripeId, BTreeSet<NodeId>>,
    engine_moves: BTreeMap<StripeId, NodeId>,
    // Version 5.
    reservations: BTreeMap<StripeId, VolumeReservations>,
    // Version 6.
    unconfirmed: BTreeMap<StripeId, UnconfirmedVolume>,
    // Version 7.
    configured_tags: BTreeMap<TagOwner, Tags>,
    added_tags: BTreeMap<TagOwner, Tags>,
    rules: BTreeMap<StripeId, PlacementRules>,
    replica_moves: BTreeMap<ReplicaId, ReplicaMove>,
    fill_limits: BTreeMap<DiskId, FillLimits>,
    fullness: BTreeMap<DiskId, Fullness>,
    rebalance: RebalanceRequest,
    // Version 8.
    last_attachment_no: AttachmentNo,
    attachments: BTreeMap<StripeId, AttachmentGeneration>,
    // Version 9.
    shared_attachments: BTreeMap<StripeId, BTreeMap<NodeId, AttachmentNo>>,
    keep_local: BTreeSet<StripeId>,
    // Version 10.
    trust_store: TrustStore,
    grants: Grants,
    wrapped_keys: BTreeMap<StripeId, String>,
    // Version 11, which is only read: its features imply level 3.
    uses_disk_moves: bool,
    draining: BTreeSet<DiskId>,
}

impl Sections {
    /// The bytes that each of the versions 3 to 11 appends.
    fn encode(&self) -> [Vec<u8>; 9] {
        let tags = (&self.configured_tags, &self.added_tags);
        let space = (&self.fill_limits, &self.fullness, &self.rebalance);
        [
            codec::encode(&(&self.dropped, &self.maintenance_nodes, &self.scheduling_states)),
            codec::encode(&(&self.relays, &self.engine_moves)),
            codec::encode(&self.reservations),
            codec::encode(&self.unconfirmed),
            codec::encode(&(tags, &self.rules, &self.replica_moves, space)),
            codec::encode(&(self.last_attachment_no, &self.attachments)),
            codec::encode(&(&self.shared_attachments, &self.keep_local)),
            codec::encode(&(&self.trust_store, &self.grants, &self.wrapped_keys)),
            codec::encode(&(self.uses_disk_moves, &self.draining)),
        ]
    }

    fn of(catalogue: &Catalogue) -> Self {
        let (nodes, disks) = (|| catalogue.nodes(), || catalogue.parts());
        let stripes = || catalogue.stripes();
        let owners = || {
            let disks = disks().map(|it| TagOwner::Disk(it.drive.id));
            nodes().map(|it| TagOwner::Node(it.id)).chain(disks)
        };
        Self {
            dropped: catalogue.dropped().map(|it| (it.copy.replica, *it)).collect(),
            maintenance_nodes: present(stripes().map(|it| (it.id, it.volume.maintenance_node))),
            scheduling_states: non_default(nodes().map(|it| (it.id, it.scheduling_state))),
            relays: non_default(stripes().map(|it| (it.id, it.volume.relays.clone()))),
            engine_moves: present(stripes().map(|it| (it.id, it.volume.engine_move))),
            reservations: present(stripes().map(|it| (it.id, it.volume.reservations.clone()))),
            unconfirmed: present(stripes().map(|it| (it.id, it.unconfirmed.clone()))),
            configured_tags: non_default(owners().map(|it| (it, catalogue.tags(it).0))),
            added_tags: non_default(owners().map(|it| (it, catalogue.tags(it).1))),
            rules: non_default(stripes().map(|it| (it.id, it.volume.settings.rules.clone()))),
            replica_moves: catalogue.replica_moves().collect(),
            fill_limits: present(disks().map(|it| (it.id, it.drive.fill_limits))),
            fullness: non_default(disks().map(|it| (it.id, it.fullness))),
            rebalance: catalogue.rebalance().clone(),
            last_attachment_no: catalogue.last_attachment_no(),
            attachments: present(stripes().map(|it| (it.id, it.volume.attachment_generation))),
            shared_attachments: non_default(
                stripes().map(|it| (it.id, it.volume.shared_attachments.clone())),
            ),
            keep_local: stripes()
                .filter(|it| it.volume.settings.keep_local)
                .map(|it| it.id)
                .collect(),
            trust_store: catalogue.trust_store().clone(),
            grants: catalogue.grants().clone(),
            wrapped_keys: present(stripes().map(|it| (it.id, it.volume.wrapped_key.clone()))),
            uses_disk_moves: catalogue.uses_disk_moves(),
            draining: disks().filter(|it| it.drive.draining).map(|it| it.id).collect(),
        }
    }
}

fn present<K: Ord, V>(all: impl Iterator<Item = (K, Option<V>)>) -> BTreeMap<K, V> {
    all.filter_map(|(key, value)| Some((key, value?))).collect()
}

fn non_default<K: Ord, V: Default + Eq>(all: impl Iterator<Item = (K, V)>) -> BTreeMap<K, V> {
    all.filter(|(_, value)| *value != V::default()).collect()
}

/// Appends the body of the lowest version that has all non-empty sections, so that as many
/// releases as possible can read it. Returns that version.
pub(super) fn encode(state: &ReplicatedState, out: &mut Vec<u8>) -> u32 {
    let catalogue = &state.catalogue;
    let base = Base {
        last: state.last.map(Into::into),
        membership: (&state.membership).into(),
        cluster: catalogue.cluster(),
        nodes: catalogue.nodes().map(|node| (node.id, node.spec())).collect(),
        disks: catalogue.parts().map(|disk| (disk.id, disk.spec())).collect(),
        volumes: catalogue.stripes().map(|volume| (volume.id, volume.summary())).collect(),
        removed: catalogue.cluster.removed.clone(),
        answers: state.answers.clone(),
    };
    codec::encode_into(&base, out);
    let (sections, empty) = (Sections::of(catalogue).encode(), Sections::default().encode());
    let needed = sections.iter().zip(&empty).rposition(|(a, b)| a != b).map_or(0, |at| at + 1);
    sections[..needed].iter().for_each(|section| out.extend_from_slice(section));
    FIRST_VERSION + needed as u32
}

/// Reads a body of one of the versions 2 to 11. Entries for ids that the base lacks are dropped.
pub(super) fn decode(version: u32, body: &[u8]) -> Result<ReplicatedState, DecodeError> {
    // Appending the missing sections as empty ones turns any body into one of version 11.
    let missing = Sections::default().encode()[(version - FIRST_VERSION) as usize..].concat();
    let (base, mut rest): (Base, Sections) = record::value(&[body, &missing].concat())?;
    let mut catalogue =
        Catalogue { last_attachment_no: rest.last_attachment_no, ..Catalogue::default() };
    let cluster = catalogue.cluster_mut();
    (cluster.id, cluster.removed, cluster.rebalance) = (base.cluster, base.removed, rest.rebalance);
    (cluster.trust_store, cluster.grants) = (rest.trust_store, rest.grants);
    if rest.uses_disk_moves {
        cluster.stored_level = FeatureLevel::V3;
    }
    for (id, spec) in base.nodes {
        let mut node = Node::from(spec);
        node.scheduling_state = rest.scheduling_states.remove(&id).unwrap_or_default();
        node.configured_tags = rest.configured_tags.remove(&TagOwner::Node(id)).unwrap_or_default();
        node.added_tags = rest.added_tags.remove(&TagOwner::Node(id)).unwrap_or_default();
        catalogue.nodes.put(node.id, node);
    }
    for (id, spec) in base.disks {
        let mut drive = Drive::from(spec);
        drive.configured_tags =
            rest.configured_tags.remove(&TagOwner::Disk(drive.id)).unwrap_or_default();
        drive.added_tags = rest.added_tags.remove(&TagOwner::Disk(drive.id)).unwrap_or_default();
        drive.fill_limits = rest.fill_limits.remove(&id);
        drive.parts[0].fullness = rest.fullness.remove(&id).unwrap_or_default();
        drive.draining = rest.draining.contains(&id);
        catalogue.merge_drive(drive);
    }
    let mut replica_moves: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
    for (replica, ReplicaMove { stripe, to }) in rest.replica_moves {
        replica_moves.entry(stripe).or_default().insert(replica, to);
    }
    for (id, summary) in base.volumes {
        let mut volume = Volume::from(summary);
        volume.maintenance_node = rest.maintenance_nodes.remove(&id);
        volume.relays = rest.relays.remove(&id).unwrap_or_default();
        volume.engine_move = rest.engine_moves.remove(&id);
        volume.reservations = rest.reservations.remove(&id);
        volume.stripes[0].unconfirmed = rest.unconfirmed.remove(&id);
        volume.settings.rules = rest.rules.remove(&id).unwrap_or_default();
        volume.stripes[0].replica_moves = replica_moves.remove(&id).unwrap_or_default();
        volume.attachment_generation = rest.attachments.remove(&id);
        volume.shared_attachments = rest.shared_attachments.remove(&id).unwrap_or_default();
        volume.settings.keep_local = rest.keep_local.contains(&id);
        volume.wrapped_key = rest.wrapped_keys.remove(&id);
        catalogue.volumes.merge(volume);
    }
    for dropped in rest.dropped.into_values() {
        catalogue.dropped.put(dropped.copy.replica, dropped);
    }
    Ok(ReplicatedState {
        last: base.last.map(Into::into),
        membership: base.membership.into(),
        catalogue: Arc::new(catalogue),
        answers: base.answers,
    })
}
