//! Volumes of which disks have replicas, and which a catalogue that was brought back does not know: says
//! which there are, and takes one in when it is asked for.

use super::failure;
use crate::{
    member::{Member, PROPOSE_MAX},
    node::name_of,
    peer::{Answer, Ask, Stray},
};
use holdfast_api::types::{ErrorBody, ErrorCode, StrayVolume};
use holdfast_meta::{Command, Lineage, Member as Copy, Outcome};
use holdfast_types::{BLOCK_BYTES, Epoch, NodeId, VolumeId};
use std::{collections::BTreeMap, time::Duration};
use tokio::task::JoinSet;

/// Longest wait for a node's answer.
const ASK_MAX: Duration = Duration::from_millis(1500);

/// By volume, with the nodes that they are on.
type Found = BTreeMap<VolumeId, Vec<(NodeId, Stray)>>;

/// All that nodes which answer have.
async fn look(member: &Member) -> Found {
    let mut asked = JoinSet::new();
    let nodes: Vec<NodeId> = member.catalogue().nodes().map(|node| node.id).collect();
    for node in nodes {
        let member = member.clone();
        asked.spawn(async move { (node, member.ask(node, Ask::Strays, ASK_MAX).await) });
    }
    let mut found = Found::new();
    while let Some(answered) = asked.join_next().await {
        // Earlier releases do not understand the question.
        if let Ok((node, Ok(Answer::Strays(strays)))) = answered {
            for stray in strays {
                found.entry(stray.said.volume).or_default().push((node, stray));
            }
        }
    }
    for strays in found.values_mut() {
        // The one that remembers most first.
        strays.sort_by_key(|(node, Stray { said, .. })| {
            let rank = said.memo.as_ref().map(|memo| memo.rank());
            (std::cmp::Reverse((rank, said.promised)), *node)
        });
    }
    found
}

/// Lists them.
pub(super) async fn list(member: &Member) -> Vec<StrayVolume> {
    let shown = |(id, strays): (VolumeId, Vec<(NodeId, Stray)>)| {
        let best = strays.first().map(|(_, stray)| &stray.said);
        let memo = best.and_then(|said| said.memo.as_ref());
        let logged = best.map_or(0, |said| said.blocks * BLOCK_BYTES as u64);
        StrayVolume {
            id: id.to_string(),
            name: memo.map(|memo| memo.name.to_string()),
            size_bytes: memo.map_or(logged, |memo| memo.size_bytes.max(logged)),
            replicas: memo.map(|memo| memo.replicas),
            nodes: strays.iter().map(|(node, _)| name_of(member, *node)).collect(),
        }
    };
    look(member).await.into_iter().map(shown).collect()
}

/// Takes a volume in, by its id, or by its name if no other has that. Gives back what it is called.
pub(super) async fn adopt(member: &Member, which: &str) -> Result<String, ErrorBody> {
    let no =
        |code, message: String| Err(ErrorBody::new(code, message, "see `holdfast volume adopt`"));
    let lineage = member.meta.status().lineage;
    if lineage == Lineage::FIRST {
        let message = "there is nothing to adopt: the catalogue was never recovered, so any volume that \
             it does not list was deleted";
        return no(ErrorCode::Conflict, message.to_owned());
    }
    // What was taken in a moment ago is none any more.
    let barrier = member.meta.read_barrier(PROPOSE_MAX).await;
    barrier.map_err(|error| failure::refused(member, error))?;
    let is_it = |(id, strays): &(VolumeId, Vec<(NodeId, Stray)>)| {
        let memos = || strays.iter().filter_map(|(_, stray)| stray.said.memo.as_ref());
        id.to_string() == which || memos().any(|memo| memo.name.as_str() == which)
    };
    let mut found = look(member).await.into_iter().filter(is_it);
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
    let Some((node, Stray { disk, said })) = strays.into_iter().next() else {
        return no(ErrorCode::NotFound, format!("no disk has such a volume: {which}"));
    };
    let member_there = Copy { replica: said.replica, node, disk, ready: true };
    let floor = Epoch::new(lineage.0);
    let command = Command::Adopt { reminder: Box::new(said), member: member_there, floor };
    match member.propose(command).await {
        Ok(Outcome::Volume(volume)) => {
            let name = volume.name.to_string();
            member.events.note(format!("volume {name}: adopted from the replicas found on disks"));
            Ok(name)
        }
        Ok(_) => {
            no(ErrorCode::Internal, "the metadata group sent an unexpected response".to_owned())
        }
        Err(error) => Err(failure::refused(member, error)),
    }
}
