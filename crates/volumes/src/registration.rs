//! Keeps this node's addresses, name and disks up to date in the catalogue.

use holdfast_cluster::{Cluster, PROPOSE_MAX, runner::Retry};
use holdfast_engine::runtime::{DiskStatus, ShardStatus};
use holdfast_local::{NodeError, PlacementConfig, disk_format, disk_parts, disks::DiskInventory};
use holdfast_meta::{
    Catalogue, Command, ComputeChange, DiskClaim, DiskSpec, FeatureLevel, MetaStatus, NodeSpec,
    ProposeError, ProvisioningChange, REINSTALLED_TAG, Rejected, ReplicaLabel, SchedulingState,
    TagOwner,
};
use holdfast_replica::VolumeReport;
use holdfast_types::{DriveId, NodeId, advice};
use std::{path::Path, time::Duration};

/// How long a removed voter waits to leave the Raft group. That normally takes under a second, but
/// the voter is not always notified.
const LEAVE_MAX: Duration = Duration::from_secs(5);

/// The limit on storage nodes, each of which renews a lease with every other.
const NODES_MAX: usize = 256;

/// The longest time for which a new address is held back; see [`await_engines_if_moved`].
const ENGINES_MAX: Duration = Duration::from_millis(300);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Lets the engines of a node that has restarted at a new address start before it is registered.
///
/// The other nodes renew their leases as soon as they learn the address. A restarted replica does
/// not know whose engine it last served, so its next engine must wait out every lease granted
/// before the fence (ADR 0013). This order only avoids that wait; either order is safe.
pub(crate) async fn await_engines_if_moved(cluster: &Cluster) {
    let (me, catalogue) = (cluster.me.id, cluster.catalogue());
    if catalogue.node(me).is_none_or(|held| held.peer == cluster.me.peer) {
        return;
    }
    let here =
        catalogue.stripes_on(me).filter(|it| it.volume.attached.is_some_and(|at| at.node == me));
    let mut waiting: Vec<_> = here.map(|stripe| stripe.id).collect();
    let started = async {
        let mut poll = Retry::every(POLL_INTERVAL).pausing_first();
        while !waiting.is_empty() && poll.next().await {
            let Ok(status) = cluster.shard.status_of(waiting.clone()).await else { return };
            waiting.retain(|id| status.volumes.iter().all(|engine| engine.volume != *id));
        }
    };
    let _ = tokio::time::timeout(ENGINES_MAX, started).await;
}

/// Updates the catalogue entries of this node and its disks. Returns `false` if some must be
/// retried.
///
/// # Errors
/// The node was removed or rejected, the cluster is full, or a shard has stopped.
pub(crate) async fn register(cluster: &Cluster, disks: &DiskInventory) -> Result<bool, NodeError> {
    let catalogue = cluster.catalogue();
    if catalogue.was_removed(cluster.me.id) {
        // Wait before exiting, because a group of one or two voters needs this node's vote to
        // commit its removal.
        let (me, mut group) = (cluster.me.id, cluster.meta.watch_status());
        let has_left = |now: &MetaStatus| !now.voters.contains(&me) && now.leader != Some(me);
        let _ = tokio::time::timeout(LEAVE_MAX, group.wait_for(has_left)).await;
        return Err(NodeError::Removed { node: cluster.me.id });
    }
    let is_compute = cluster.meta.is_compute();
    if let Some(command) = plan_node(&catalogue, &cluster.me, is_compute)? {
        cluster.release_name(&cluster.me).await;
        match cluster.propose(command).await {
            Ok(_) => {}
            // The cluster has just forgotten this node, which now enrols again.
            Err(ProposeError::Rejected(Rejected::NoKey)) if is_compute => return Ok(false),
            Err(ProposeError::Rejected(Rejected::NodeNameTaken { holder, .. }))
                if may_yield_name(cluster, holder).await =>
            {
                cluster.start.record_obstacle(format!("node {holder} still has this node's name"));
                return Ok(false);
            }
            Err(ProposeError::Rejected(rejected)) => return Err(NodeError::NotTaken(rejected)),
            Err(error) => {
                tracing::debug!(%error, "this node is not registered yet");
                cluster.start.record_obstacle(error.to_string());
                return Ok(false);
            }
        }
    }
    let mut status =
        cluster.shard.status_of(Vec::new()).await.map_err(|_| NodeError::shard_gone())?;
    // The full status is needed only to check the replicas of a disk that is new to the cluster.
    let catalogue = cluster.catalogue();
    if status.disks.iter().any(|disk| catalogue.drive(disk.disk.drive()).is_none()) {
        status = cluster.shard.status().await.map_err(|_| NodeError::shard_gone())?;
    }
    let mut all = true;
    let partial = partial_drives(&catalogue, disks, &status);
    for disk in holdfast_cluster::SummedStatus::of(status)
        .disks
        .iter()
        .filter(|it| !partial.contains(&it.disk))
    {
        all &= register_disk(cluster, &catalogue, disks, disk).await;
    }
    Ok(all)
}

/// The command that updates this node's entry, unless that is current.
fn plan_node(
    catalogue: &Catalogue,
    me: &NodeSpec,
    is_compute: bool,
) -> Result<Option<Command>, NodeError> {
    let held = catalogue.node(me.id).filter(|held| held.is_compute == is_compute);
    if held.is_none() && !is_compute && catalogue.storage_nodes().count() >= NODES_MAX {
        return Err(NodeError::ClusterFull { nodes: NODES_MAX });
    }
    Ok(held.is_none_or(|held| held.spec() != *me).then(|| match is_compute {
        true => Command::Compute(ComputeChange::Register(me.clone(), None)),
        false => Command::PutNode(me.clone()),
    }))
}

/// The drives that cannot be registered yet.
///
/// A drive is new to the cluster only if none of its parts holds replicas, so all must be open.
/// A damaged drive is judged by its intact parts, if they hold replicas or are in the catalogue.
fn partial_drives(
    catalogue: &Catalogue,
    disks: &DiskInventory,
    status: &ShardStatus,
) -> Vec<DriveId> {
    let is_identified = |drive: DriveId| {
        let mut parts = status.disks.iter().filter(|it| it.disk.drive() == drive);
        disks.failure(drive).is_some()
            && parts.any(|it| !it.replicas.is_empty() || catalogue.part(it.disk).is_some())
    };
    let is_open = |part| status.disks.iter().any(|it| it.disk == part);
    status
        .disks
        .iter()
        .map(|it| it.disk.drive())
        .filter(|it| {
            catalogue.drive(*it).is_none() && !it.parts().all(is_open) && !is_identified(*it)
        })
        .collect()
}

/// Whether the node that has this node's name is expected to lose it at the next attempt. The
/// catalogue of a node that has just started may have been too old to show that.
async fn may_yield_name(cluster: &Cluster, holder: NodeId) -> bool {
    if cluster.meta.read_barrier(PROPOSE_MAX).await.is_err() {
        return true;
    }
    let catalogue = cluster.catalogue();
    catalogue.node(holder).is_some_and(|old| !catalogue.name_release(old, cluster.me.id).is_empty())
        && cluster.summary(holder).await.is_err()
}

async fn register_disk(
    cluster: &Cluster,
    catalogue: &Catalogue,
    disks: &DiskInventory,
    disk: &DiskStatus<DriveId>,
) -> bool {
    let entry = DiskSpec {
        id: disk.disk.first_part(),
        node: cluster.me.id,
        path: disk.label.clone(),
        capacity_bytes: disks.capacity_and_open_time(disk.disk).map_or(0, |(capacity, _)| capacity),
    };
    let has_all_parts = catalogue.parts_of(entry.id).all(|part| catalogue.part(part).is_some());
    if has_all_parts && catalogue.drive(disk.disk).is_some_and(|held| held.spec() == entry) {
        // This node may have taken the disk over since its registration was rejected.
        disks.set_unregistered(disk.disk, None);
        return true;
    }
    if disks.is_leaving(disk.disk) {
        return true;
    }
    let mut claim = disk_claim(cluster, catalogue, disk);
    if claim == DiskClaim::Removed {
        // The disk may instead be newer than the catalogue.
        if cluster.meta.status().leader.is_none() || cluster.check_rollback().await.is_err() {
            return false;
        }
        claim = disk_claim(cluster, &cluster.catalogue(), disk);
    }
    let is_owner_silent =
        matches!(claim, DiskClaim::Inherit(from) if cluster.summary(from).await.is_err());
    let command = match plan_disk(entry, claim, is_owner_silent) {
        Ok(command) => command,
        Err(reason) => return unregistered(cluster, disks, disk, reason),
    };
    let is_inherited = matches!(command, Command::MoveDisk { .. });
    match cluster.propose(command).await {
        Ok(_) => {
            if is_inherited {
                let path = &disk.label;
                cluster.events.record(format!(
                    "disk {path}: taken over with its replicas after a reinstallation"
                ));
            }
            disks.set_unregistered(disk.disk, None);
            true
        }
        Err(ProposeError::Rejected(rejected)) => {
            unregistered(cluster, disks, disk, rejection(&rejected, &disk.label))
        }
        Err(error) => {
            tracing::debug!(disk = %disk.disk, %error, "a disk is not registered yet");
            cluster.start.record_obstacle(format!("disk {}: {error}", disk.label));
            false
        }
    }
}

/// The command that registers a drive, or why the cluster must not use it.
fn plan_disk(entry: DiskSpec, claim: DiskClaim, is_owner_silent: bool) -> Result<Command, String> {
    Ok(match claim {
        DiskClaim::Inherit(from) if is_owner_silent => Command::MoveDisk { disk: entry, from },
        DiskClaim::Inherit(_) | DiskClaim::Register => Command::PutDisk(entry),
        DiskClaim::Removed => {
            let reason = format!(
                "it holds replicas from before it was removed; to use it again, and to delete those \
                 of a removed node that no volume needs, run `{}`",
                advice::take_over_disk(&entry.path)
            );
            return Err(reason);
        }
        DiskClaim::Foreign => {
            let or = disk_format::overwrite_hint(Path::new(&entry.path), entry.id.drive());
            let reason = format!(
                "it holds replicas that this cluster does not know; choose another disk{or}"
            );
            return Err(reason);
        }
    })
}

/// Withdraws the permission to replace this node, which evidently has its data directory.
async fn end_reinstallation(cluster: &Cluster) {
    let due = || cluster.catalogue().reinstallation_end(&cluster.me);
    if due().is_none() || cluster.meta.status().leader.is_none() {
        return;
    }
    // A stale catalogue may not show that another node has taken the name.
    if cluster.meta.read_barrier(PROPOSE_MAX).await.is_ok()
        && let Some(command) = due()
        && cluster.propose(command).await.is_ok()
    {
        let name = &cluster.me.name;
        cluster.events.record(format!(
            "node {name}: runs with its data directory, so its tag {REINSTALLED_TAG} is removed"
        ));
    }
}

/// The command that records whether a node is a tie-breaker. Below feature level 9, a cordon keeps
/// replicas off its disks instead.
fn role_change(catalogue: &Catalogue, node: NodeId, is_tie_breaker: bool) -> Option<Command> {
    let held = catalogue.node(node).filter(|it| it.is_tie_breaker != is_tie_breaker)?;
    if catalogue.feature_level() >= FeatureLevel::V9 {
        return Some(Command::Provisioning(ProvisioningChange::TieBreaker(node, is_tie_breaker)));
    }
    let is_open = held.scheduling_state == SchedulingState::Full
        && catalogue.drives().any(|it| it.node == node);
    is_open.then_some(Command::SetSchedulingState { node, state: SchedulingState::Cordoned })
}

/// Publishes the configured role and tags of this node and its disks. The next call retries after a failure.
pub(crate) async fn declare_tags(cluster: &Cluster, placement: &PlacementConfig) {
    end_reinstallation(cluster).await;
    let catalogue = cluster.catalogue();
    if let Some(role) = role_change(&catalogue, cluster.me.id, placement.is_tie_breaker)
        && let Err(error) = cluster.propose(role).await
    {
        return tracing::debug!(%error, "cannot register the node's role yet");
    }
    let mine = catalogue.drives().filter(|drive| drive.node == cluster.me.id);
    let disks = mine.map(|drive| {
        let (path, tags) = (Path::new(&drive.path), &placement.disk_tags);
        let tags = tags.get(path).or_else(|| tags.get(disk_parts::whole_of(path))).cloned();
        (TagOwner::Disk(drive.id), tags.unwrap_or_default())
    });
    let node = (TagOwner::Node(cluster.me.id), placement.tags.clone());
    let all = disks.chain([node]).filter(|(tag_owner, tags)| catalogue.tags(*tag_owner).0 != *tags);
    let changed: Vec<_> = all.collect();
    if changed.is_empty() || catalogue.node(cluster.me.id).is_none() {
        return;
    }
    for (tag_owner, tags) in changed {
        if let Err(error) = cluster.propose(Command::DeclareTags { owner: tag_owner, tags }).await {
            return tracing::debug!(%error, "cannot register tags yet");
        }
    }
}

/// Decides about a whole drive from the replicas that it holds.
pub fn disk_claim(
    cluster: &Cluster,
    catalogue: &Catalogue,
    disk: &DiskStatus<DriveId>,
) -> DiskClaim {
    let label = |held: &VolumeReport| ReplicaLabel::from_bytes(&held.replica_label);
    let labels: Vec<_> = disk.replicas.iter().map(label).collect();
    let is_awaited = |held: &VolumeReport| catalogue.unconfirmed_stripe(held.stripe).is_some();
    match catalogue.disk_claim(cluster.meta.status().incarnation, disk.disk, &labels) {
        // A recovered catalogue also waits for replicas that have no label.
        DiskClaim::Foreign if disk.replicas.iter().any(is_awaited) => DiskClaim::Register,
        claim => claim,
    }
}

fn rejection(rejected: &Rejected, path: &str) -> String {
    match rejected {
        Rejected::DiskElsewhere { node, .. } => format!(
            "it belongs to node {node}, whose identity is not in this data directory; restore \
             that data directory, or return the disk to that node; if that node no longer \
             has the disk, take over the disk with its data \
             ({take_over_disk})",
            take_over_disk = advice::take_over_disk(&path)
        ),
        other => other.to_string(),
    }
}

/// Records why a disk was rejected. The node keeps running, and the disk gets no replicas.
fn unregistered(
    cluster: &Cluster,
    disks: &DiskInventory,
    disk: &DiskStatus<DriveId>,
    reason: String,
) -> bool {
    if disks.set_unregistered(disk.disk, Some(reason.clone())) {
        tracing::error!(disk = %disk.disk, path = %disk.label, reason, "the cluster rejected a disk");
        cluster.events.record(format!("disk {}: is not used: {reason}", disk.label));
    }
    true
}
