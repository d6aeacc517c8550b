//! Keeps the catalogue's entries of this node and its disks true: where it is found,
//! what it is called, which disks it has.

use crate::{
    NodeError, cluster::context::NodeContext, cluster::feature_gates::all_support_repair,
    storage::disk_format,
};
use holdfast_engine::runtime::DiskStatus;
use holdfast_meta::{
    Command, Disk, Incarnation, MetaStatus, ProposeError, Rejected, ReplicaLabel, TagOwner,
};
use holdfast_replica::VolumeReport;
use std::{path::Path, time::Duration};

/// A voter that was removed is let go within a second, and is not always told.
const LEAVE_MAX: Duration = Duration::from_secs(5);

/// Brings the entries up to date. Whether all are; what cannot be asked now is tried again.
///
/// # Errors
/// This node cannot be part of the cluster as it is.
pub(crate) async fn register(member: &NodeContext) -> Result<bool, NodeError> {
    let catalogue = member.catalogue();
    if catalogue.was_removed(member.me.id) {
        // The group may need this node's vote to go on without it: with one or two voters it does.
        let (me, mut group) = (member.me.id, member.meta.watch_status());
        let has_left = |now: &MetaStatus| !now.voters.contains(&me) && now.leader != Some(me);
        let _ = tokio::time::timeout(LEAVE_MAX, group.wait_for(has_left)).await;
        return Err(NodeError::Removed { node: member.me.id });
    }
    if catalogue.node(member.me.id) != Some(&member.me) {
        match member.propose(Command::PutNode(member.me.clone())).await {
            Ok(_) => {}
            Err(ProposeError::Rejected(rejected)) => return Err(NodeError::NotTaken(rejected)),
            Err(error) => {
                tracing::debug!(%error, "this node is not registered yet");
                return Ok(false);
            }
        }
    }
    let Ok(status) = member.shard.status().await else { return Err(NodeError::shard_gone()) };
    let mut all = true;
    for disk in &status.disks {
        all &= register_disk(member, disk).await;
    }
    Ok(all)
}

async fn register_disk(member: &NodeContext, disk: &DiskStatus) -> bool {
    let catalogue = member.catalogue();
    let entry = Disk {
        id: disk.disk,
        node: member.me.id,
        path: disk.label.clone(),
        capacity_bytes: member
            .disks
            .capacity_and_open_time(disk.disk)
            .map_or(0, |(capacity, _)| capacity),
    };
    if catalogue.disk(disk.disk) == Some(&entry) {
        // It may have been taken over since it was refused.
        member.disks.set_unregistered(disk.disk, None);
        return true;
    }
    if member.disks.is_leaving(disk.disk) {
        return true;
    }
    if let Some(reason) = refuse_foreign(member, disk) {
        return unregistered(member, disk, reason);
    }
    match member.propose(Command::PutDisk(entry)).await {
        Ok(_) => {
            member.disks.set_unregistered(disk.disk, None);
            true
        }
        Err(ProposeError::Rejected(rejected)) => {
            unregistered(member, disk, rejection(&rejected, &disk.label))
        }
        Err(error) => {
            tracing::debug!(disk = %disk.disk, %error, "a disk is not registered yet");
            false
        }
    }
}

/// Has the catalogue know what the settings say that this node and its disks are tagged with. What cannot be
/// asked now is asked the next time.
pub(crate) async fn declare_tags(member: &NodeContext) {
    let (catalogue, places) = (member.catalogue(), &member.placement);
    let mine = catalogue.disks().filter(|disk| disk.node == member.me.id);
    let disks = mine.map(|disk| {
        let tags = places.disk_tags.get(Path::new(&disk.path)).cloned();
        (TagOwner::Disk(disk.id), tags.unwrap_or_default())
    });
    let node = (TagOwner::Node(member.me.id), places.tags.clone());
    let all = disks.chain([node]).filter(|(carrier, tags)| catalogue.tags(*carrier).0 != *tags);
    let changed: Vec<_> = all.collect();
    if changed.is_empty() || catalogue.node(member.me.id).is_none() {
        return;
    }
    if let Err(old) = all_support_repair(member.reports().await.values()) {
        tracing::debug!(old, "tags will not be registered until all nodes run this release");
        return;
    }
    for (carrier, tags) in changed {
        if let Err(error) = member.propose(Command::DeclareTags { owner: carrier, tags }).await {
            tracing::debug!(%error, "cannot register tags yet");
        }
    }
}

/// A disk that is new to the cluster and holds replicas is not what it seems: it was
/// another cluster's, or its node was removed from this one.
fn refuse_foreign(member: &NodeContext, disk: &DiskStatus) -> Option<String> {
    let catalogue = member.catalogue();
    if catalogue.disk(disk.disk).is_some() || disk.replicas.is_empty() {
        return None;
    }
    // One that was brought back may have lost disks, which say themselves that they are of this cluster.
    let is_ours = |held: &VolumeReport| {
        let replica_label = ReplicaLabel::from_bytes(&held.replica_label);
        catalogue.unconfirmed_volume(held.volume).is_some()
            || replica_label
                .is_some_and(|replica_label| Some(replica_label.cluster) == catalogue.cluster())
    };
    if member.meta.status().incarnation != Incarnation::FIRST && disk.replicas.iter().any(is_ours) {
        return None;
    }
    let or = disk_format::overwrite_hint(Path::new(&disk.label), disk.disk);
    Some(format!("it holds replicas that this cluster does not know; give an empty disk{or}"))
}

fn rejection(rejected: &Rejected, path: &str) -> String {
    match rejected {
        Rejected::DiskElsewhere { disk, node } => format!(
            "it belongs to node {node}, whose identity is not in this data directory; restore \
             that data directory, or remove the disk (holdfast disk remove {disk}) and use an \
             empty one; if that node is permanently lost, take over the disk with its data \
             (holdfast disk add {path} --take-over)"
        ),
        other => other.to_string(),
    }
}

/// Registered or not, the node goes on; an unregistered disk gets no replicas.
fn unregistered(member: &NodeContext, disk: &DiskStatus, reason: String) -> bool {
    if member.disks.set_unregistered(disk.disk, Some(reason.clone())) {
        tracing::error!(disk = %disk.disk, path = %disk.label, reason, "the cluster rejected a disk");
    }
    true
}
