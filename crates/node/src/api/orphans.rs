//! Volumes of which disks have replicas, and which a catalogue that was brought back does not know: says
//! which there are, and takes one in when it is asked for.

use super::errors;
use crate::{
    cluster::{PROPOSE_MAX, name_of},
    context::NodeContext,
    peer::{OrphanReplica, PeerQuery, PeerResponse},
};
use holdfast_api::types::{ErrorBody, ErrorCode, StrayVolume};
use holdfast_meta::{Command, CommandOutcome, Incarnation, ReplicaMember as Copy};
use holdfast_types::{BLOCK_BYTES, Epoch, NodeId, VolumeId};
use std::{collections::BTreeMap, time::Duration};
use tokio::task::JoinSet;

/// Longest wait for a node's answer.
const QUERY_TIMEOUT: Duration = Duration::from_millis(1500);

/// By volume, with the nodes that they are on.
type OrphansByVolume = BTreeMap<VolumeId, Vec<(NodeId, OrphanReplica)>>;

/// All that nodes which answer have.
async fn collect(member: &NodeContext) -> OrphansByVolume {
    let mut asked = JoinSet::new();
    let nodes: Vec<NodeId> = member.catalogue().nodes().map(|node| node.id).collect();
    for node in nodes {
        let member = member.clone();
        asked.spawn(
            async move { (node, member.query(node, PeerQuery::Orphans, QUERY_TIMEOUT).await) },
        );
    }
    let mut found = OrphansByVolume::new();
    while let Some(answered) = asked.join_next().await {
        // Earlier releases do not understand the question.
        if let Ok((node, Ok(PeerResponse::Orphans(strays)))) = answered {
            for stray in strays {
                found.entry(stray.label.volume).or_default().push((node, stray));
            }
        }
    }
    for strays in found.values_mut() {
        // The one that remembers most first.
        strays.sort_by_key(|(node, OrphanReplica { label: said, .. })| {
            let rank = said.replica_label.as_ref().map(|replica_label| replica_label.rank());
            (std::cmp::Reverse((rank, said.promised)), *node)
        });
    }
    found
}

/// Lists them.
pub(super) async fn list(member: &NodeContext) -> Vec<StrayVolume> {
    let shown = |(id, strays): (VolumeId, Vec<(NodeId, OrphanReplica)>)| {
        let best = strays.first().map(|(_, stray)| &stray.label);
        let replica_label = best.and_then(|said| said.replica_label.as_ref());
        let logged = best.map_or(0, |said| said.blocks * BLOCK_BYTES as u64);
        StrayVolume {
            id: id.to_string(),
            name: replica_label.map(|replica_label| replica_label.name.to_string()),
            size_bytes: replica_label
                .map_or(logged, |replica_label| replica_label.size_bytes.max(logged)),
            replicas: replica_label.map(|replica_label| replica_label.replicas),
            nodes: strays.iter().map(|(node, _)| name_of(member, *node)).collect(),
        }
    };
    collect(member).await.into_iter().map(shown).collect()
}

/// Takes a volume in, by its id, or by its name if no other has that. Gives back what it is called.
pub(super) async fn adopt(member: &NodeContext, which: &str) -> Result<String, ErrorBody> {
    let no =
        |code, message: String| Err(ErrorBody::new(code, message, "see `holdfast volume adopt`"));
    let incarnation = member.meta.status().incarnation;
    if incarnation == Incarnation::FIRST {
        let message = "there is nothing to adopt: the catalogue was never recovered, so any volume that \
             it does not list was deleted";
        return no(ErrorCode::Conflict, message.to_owned());
    }
    // What was taken in a moment ago is none any more.
    let barrier = member.meta.read_barrier(PROPOSE_MAX).await;
    barrier.map_err(|error| errors::refused(member, error))?;
    let is_it = |(id, strays): &(VolumeId, Vec<(NodeId, OrphanReplica)>)| {
        let replica_labels =
            || strays.iter().filter_map(|(_, stray)| stray.label.replica_label.as_ref());
        id.to_string() == which
            || replica_labels().any(|replica_label| replica_label.name.as_str() == which)
    };
    let mut found = collect(member).await.into_iter().filter(is_it);
    let strays = match (found.next(), found.next()) {
        (Some((_, strays)), None) => strays,
        (None, _) => return no(ErrorCode::NotFound, format!("no disk has such a volume: {which}")),
        (Some(_), Some(_)) => {
            return no(
                ErrorCode::Conflict,
                format!("several volumes were named {which}: specify one by its id"),
            );
        }
    };
    let Some((node, OrphanReplica { disk, label: said })) = strays.into_iter().next() else {
        return no(ErrorCode::NotFound, format!("no disk has such a volume: {which}"));
    };
    let member_there = Copy { replica: said.replica, node, disk, ready: true };
    let floor = Epoch::new(incarnation.0);
    let command = Command::Adopt { report: Box::new(said), member: member_there, floor };
    match member.propose(command).await {
        Ok(CommandOutcome::Volume(volume)) => {
            let name = volume.name.to_string();
            member
                .events
                .record(format!("volume {name}: adopted from the replicas found on disks"));
            Ok(name)
        }
        Ok(_) => {
            no(ErrorCode::Internal, "the metadata group sent an unexpected response".to_owned())
        }
        Err(error) => Err(errors::refused(member, error)),
    }
}
