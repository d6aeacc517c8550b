//! Keeps this node's addresses, name and disks up to date in the catalogue.

use holdfast_cluster::{Cluster, PROPOSE_MAX, SummedStatus, runner::Retry};
use holdfast_engine::runtime::{DiskStatus, ShardGone, ShardStatus};
use holdfast_local::{NodeError, PlacementConfig, disk_format, disks::DiskInventory};
use holdfast_meta::{
    Catalogue, Command, ComputeChange, DiskClaim, DiskSpec, FeatureLevel, MetaStatus, NodeSpec,
    ProposeError, ProvisioningChange, REINSTALLED_TAG, Rejected, ReplicaLabel, SchedulingState,
    TagOwner,
};
use holdfast_replica::VolumeReport;
use holdfast_types::{DiskId, DriveId, NodeId, advice};
use std::{path::Path, sync::Arc, time::Duration};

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
    if let Some(command) = plan_node(&catalogue, &cluster.me, cluster.meta.is_compute())?
        && !register_node(cluster, command).await?
    {
        return Ok(false);
    }
    let (catalogue, status) = observe_disks(cluster).await?;
    let mut all = true;
    for drive in whole_drives(&catalogue, disks, status) {
        all &= register_drive(cluster, &catalogue, disks, &drive).await;
    }
    Ok(all)
}

/// Proposes this node's entry. Returns `false` if that must be retried.
async fn register_node(cluster: &Cluster, command: Command) -> Result<bool, NodeError> {
    cluster.release_name(&cluster.me).await;
    match cluster.propose(command).await {
        Ok(_) => return Ok(true),
        // The cluster has just forgotten this node, which now enrols again.
        Err(ProposeError::Rejected(Rejected::NoKey)) if cluster.meta.is_compute() => {}
        Err(ProposeError::Rejected(Rejected::NodeNameTaken { holder, .. }))
            if may_yield_name(cluster, holder).await =>
        {
            cluster.start.record_obstacle(format!("node {holder} still has this node's name"));
        }
        Err(ProposeError::Rejected(rejected)) => return Err(NodeError::NotTaken(rejected)),
        Err(error) => {
            tracing::debug!(%error, "this node is not registered yet");
            cluster.start.record_obstacle(error.to_string());
        }
    }
    Ok(false)
}

async fn observe_disks(cluster: &Cluster) -> Result<(Arc<Catalogue>, ShardStatus), ShardGone> {
    let (status, catalogue) = (cluster.shard.status_of(Vec::new()).await?, cluster.catalogue());
    // The full status is needed only to check the replicas of a disk that is new to the cluster.
    let has_new = status.disks.iter().any(|disk| catalogue.drive(disk.disk.drive()).is_none());
    Ok((catalogue, if has_new { cluster.shard.status().await? } else { status }))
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

/// The drives that can be registered now.
///
/// A drive is new to the cluster only if none of its parts holds replicas, so all must be open.
/// A damaged drive is judged by its intact parts, if they hold replicas or are in the catalogue.
fn whole_drives(
    catalogue: &Catalogue,
    disks: &DiskInventory,
    status: ShardStatus,
) -> Vec<DiskStatus<DriveId>> {
    let is_identified = |drive: DriveId| {
        let mut parts = status.disks.iter().filter(|it| it.disk.drive() == drive);
        disks.failure(drive).is_some()
            && parts.any(|it| !it.replicas.is_empty() || catalogue.part(it.disk).is_some())
    };
    let is_open = |part| status.disks.iter().any(|it| it.disk == part);
    let is_partial = |it: &DriveId| {
        catalogue.drive(*it).is_none() && !it.parts().all(is_open) && !is_identified(*it)
    };
    let partial: Vec<_> =
        status.disks.iter().map(|it| it.disk.drive()).filter(is_partial).collect();
    SummedStatus::of(status).disks.into_iter().filter(|it| !partial.contains(&it.disk)).collect()
}

/// Whether the node that has this node's name is expected to lose it at the next attempt. The
/// catalogue of a node that has just started may have been too old to show that.
async fn may_yield_name(cluster: &Cluster, holder: NodeId) -> bool {
    if cluster.meta.read_barrier(PROPOSE_MAX).await.is_err() {
        return true;
    }
    let catalogue = cluster.catalogue();
    catalogue.node(holder).is_some_and(|old| !catalogue.name_release(old, cluster.me.id).is_empty())
        && cluster.summary_by_any_path(holder).await.is_err()
}

/// The catalogue's entry for a local disk.
pub(crate) fn disk_spec(
    cluster: &Cluster,
    disks: &DiskInventory,
    id: DiskId,
    path: &str,
) -> DiskSpec {
    let capacity_bytes = disks.capacity_and_open_time(id.drive()).map_or(0, |(bytes, _)| bytes);
    DiskSpec { id, node: cluster.me.id, path: path.to_owned(), capacity_bytes }
}

fn is_registered(catalogue: &Catalogue, entry: &DiskSpec) -> bool {
    catalogue.parts_of(entry.id).all(|part| catalogue.part(part).is_some())
        && catalogue.drive(entry.id.drive()).is_some_and(|held| held.spec() == *entry)
}

async fn register_drive(
    cluster: &Cluster,
    catalogue: &Catalogue,
    disks: &DiskInventory,
    drive: &DiskStatus<DriveId>,
) -> bool {
    let (id, path) = (drive.disk, &drive.label);
    let entry = disk_spec(cluster, disks, id.first_part(), path);
    if is_registered(catalogue, &entry) {
        // This node may have taken the disk over since its registration was rejected.
        disks.set_unregistered(id, None);
        return true;
    }
    if disks.is_leaving(id) {
        return true;
    }
    let Some((claim, is_owner_silent)) = observe_claim(cluster, catalogue, drive).await else {
        return false;
    };
    // The node keeps running, and the disk gets no replicas.
    let reject = |reason: String| {
        if disks.set_unregistered(id, Some(reason.clone())) {
            tracing::error!(disk = %id, %path, reason, "the cluster rejected a disk");
            cluster.events.record(format!("disk {path}: is not used: {reason}"));
        }
    };
    let Ok(command) = plan_disk(entry, claim, is_owner_silent).map_err(reject) else { return true };
    let is_inherited = matches!(command, Command::MoveDisk { .. });
    match cluster.propose(command).await {
        Ok(_) => {
            if is_inherited {
                let event =
                    format!("disk {path}: taken over with its replicas after a reinstallation");
                cluster.events.record(event);
            }
            disks.set_unregistered(id, None);
        }
        Err(ProposeError::Rejected(rejected)) => reject(rejection(&rejected, path)),
        Err(error) => {
            tracing::debug!(disk = %id, %error, "a disk is not registered yet");
            cluster.start.record_obstacle(format!("disk {path}: {error}"));
            return false;
        }
    }
    true
}

/// The claim of a drive, and whether its earlier node is silent. It is `None` while that is unknown.
async fn observe_claim(
    cluster: &Cluster,
    catalogue: &Catalogue,
    drive: &DiskStatus<DriveId>,
) -> Option<(DiskClaim, bool)> {
    let mut claim = disk_claim(cluster, catalogue, drive);
    if claim == DiskClaim::Removed {
        // The disk may instead be newer than the catalogue.
        cluster.meta.status().leader?;
        cluster.check_rollback().await.ok()?;
        claim = disk_claim(cluster, &cluster.catalogue(), drive);
    }
    let DiskClaim::Inherit(from) = claim else { return Some((claim, false)) };
    Some((claim, cluster.summary_by_any_path(from).await.is_err()))
}

/// The command that registers a drive, or why the cluster must not use it.
fn plan_disk(entry: DiskSpec, claim: DiskClaim, is_owner_silent: bool) -> Result<Command, String> {
    match claim {
        DiskClaim::Inherit(from) if is_owner_silent => Ok(Command::MoveDisk { disk: entry, from }),
        DiskClaim::Inherit(_) | DiskClaim::Register => Ok(Command::PutDisk(entry)),
        DiskClaim::Removed => Err(format!(
            "it holds replicas from before it was removed; to use it again, and to delete those \
             of a removed node that no volume needs, run `{}`",
            advice::take_over_disk(&entry.path)
        )),
        DiskClaim::Foreign => Err(format!(
            "it holds replicas that this cluster does not know; choose another disk{}",
            disk_format::overwrite_hint(Path::new(&entry.path), entry.id.drive())
        )),
    }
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
    let changes = tag_changes(&catalogue, cluster.me.id, placement);
    if let Err(error) = cluster.propose_all(changes).await {
        tracing::debug!(%error, "cannot register tags yet");
    }
}

/// The commands that give a registered node and its drives their configured tags.
fn tag_changes(catalogue: &Catalogue, me: NodeId, placement: &PlacementConfig) -> Vec<Command> {
    let drives = catalogue.drives().filter(|drive| drive.node == me).map(|drive| {
        let tags = placement.tags_of_disk(Path::new(&drive.path)).cloned();
        (TagOwner::Disk(drive.id), tags.unwrap_or_default())
    });
    let all = drives.chain([(TagOwner::Node(me), placement.tags.clone())]);
    let is_registered = catalogue.node(me).is_some();
    let changed = all.filter(|(owner, tags)| is_registered && catalogue.tags(*owner).0 != *tags);
    changed.map(|(owner, tags)| Command::DeclareTags { owner, tags }).collect()
}

/// Decides about a whole drive from the replicas that it holds.
pub fn disk_claim(
    cluster: &Cluster,
    catalogue: &Catalogue,
    drive: &DiskStatus<DriveId>,
) -> DiskClaim {
    let label = |held: &VolumeReport| ReplicaLabel::from_bytes(&held.replica_label);
    let labels: Vec<_> = drive.replicas.iter().map(label).collect();
    let is_awaited = |held: &VolumeReport| catalogue.unconfirmed_stripe(held.stripe).is_some();
    match catalogue.disk_claim(cluster.meta.status().incarnation, drive.disk, &labels) {
        // A recovered catalogue also waits for replicas that have no label.
        DiskClaim::Foreign if drive.replicas.iter().any(is_awaited) => DiskClaim::Register,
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
