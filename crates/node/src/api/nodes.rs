//! Adds, removes and updates nodes and disks.

use super::{disk_takeover, errors, grants};
use crate::{
    DiskConfig, NodeError, StoreConfig,
    cluster::hung::hung_drives,
    cluster::{Cluster, PROPOSE_MAX},
    context::NodeContext,
    peer::{PeerQuery, PeerResponse, QueryError},
    security::{self, key_rotation},
    storage::disks,
};
use holdfast_api::types::{AddDisk, ErrorBody, ErrorCode, JoinCluster, NodeDuty};
use holdfast_engine::runtime::{DiskChangeError, DiskStatus};
use holdfast_meta::{Catalogue, Command, Drive, LifecyclePhase, SchedulingState};
use holdfast_replica::DiskStoreError;
use holdfast_types::{DriveId, NodeId, advice};
use std::{path::PathBuf, time::Duration};
use tokio::{sync::watch, time::timeout};

/// Longest wait for a node to have joined.
const JOIN_MAX: Duration = Duration::from_secs(30);
/// Longest wait for an added disk to be in the catalogue.
const REGISTER_MAX: Duration = Duration::from_secs(10);
/// Longest wait for another node to format and register a disk.
const ADD_MAX: Duration = Duration::from_secs(60);
/// Longest wait for another node to remove its disk: one proposal and a checkpoint.
const REMOVE_MAX: Duration = Duration::from_secs(20);

/// Joins the cluster that `join.seed` is part of.
pub(super) async fn join(
    context: &NodeContext,
    seeds: &watch::Sender<Vec<String>>,
    mut registered: watch::Receiver<bool>,
    join: JoinCluster,
) -> Result<(), ErrorBody> {
    if let Some(cluster) = context.cluster.meta.cluster() {
        return Err(ErrorBody::new(
            ErrorCode::Conflict,
            format!("this node is part of cluster {cluster} already"),
            "to move it, first drain and remove it there, because its disks may hold a volume's \
             only copy; then start it with a new data directory, unused disks and --seed of the other cluster",
        ));
    }
    let seed = holdfast_values::address::endpoint(&join.seed)
        .map_err(|message| ErrorBody::new(ErrorCode::Invalid, message, ""))?;
    seeds.send_replace(vec![seed.clone()]);
    match timeout(JOIN_MAX, registered.wait_for(|registered| *registered)).await {
        Ok(_) => Ok(()),
        Err(_) => Err(ErrorBody::new(
            ErrorCode::Timeout,
            context.cluster.with_start_obstacle(format!(
                "the node has not joined the cluster of {seed} yet; it keeps retrying"
            )),
            "check that this is the peer address of a cluster member (holdfast node list)",
        )),
    }
}

/// Removes a node, by name or id.
pub(super) async fn remove(
    context: &NodeContext,
    node: &str,
    force: bool,
) -> Result<(), ErrorBody> {
    let barrier = context.cluster.meta.read_barrier(PROPOSE_MAX).await;
    barrier.map_err(|error| errors::refused(&context.cluster, error))?;
    // A restricted node that was forgotten would return with its token, and may do so meanwhile.
    let is_absent = || context.cluster.catalogue().node_by_name(node).is_none();
    if is_absent() && grants::revoke_restricted(context, node).await? && is_absent() {
        return Ok(());
    }
    // Accept ids from the trust store too, because a recovered catalogue may trust the key of a
    // node that it does not list.
    let listed = context.cluster.catalogue().trust_store().nodes();
    let id = match node.parse() {
        Ok(id) if listed.contains(&id) => id,
        _ => errors::node(&context.cluster, Some(node))?,
    };
    let compute = context.cluster.catalogue().node(id).filter(|it| it.is_compute).cloned();
    let is_restricted = context.cluster.catalogue().is_restricted(id);
    let removed = context.cluster.meta.remove_node(id, force, PROPOSE_MAX).await;
    removed.map_err(|error| errors::refused(&context.cluster, error))?;
    if is_restricted {
        security::propagate(&context.security).await;
    }
    // Revoke the key now, although the other nodes would do so automatically a moment later.
    if listed.contains(&id) && id != context.cluster.me.id {
        let revoked = key_rotation::revoke_node_key(&context.security, id).await;
        revoked.map_err(|cause| {
            ErrorBody::new(
                ErrorCode::Timeout,
                cause.to_string(),
                "the node's key will be revoked when the metadata group is available",
            )
        })?;
        // A compute node may already have the token for its conversion.
        if let Some(compute) = compute {
            grants::revoke_restricted(context, &compute.name).await?;
        }
        security::propagate(&context.security).await;
    }
    Ok(())
}

/// Forgets a node, by name or id. The leader then drops it from the group, and its key is revoked.
pub(super) async fn forget_node(cluster: &Cluster, name: &str) -> Result<(), ErrorBody> {
    errors::catch_up(cluster).await?;
    if name.parse().is_ok_and(|id| cluster.catalogue().was_removed(id)) {
        return Ok(());
    }
    let node = errors::node(cluster, Some(name))?;
    if node == cluster.me.id || cluster.summary(node).await.is_ok() {
        let message = format!("node {name} is running");
        return Err(ErrorBody::new(ErrorCode::Conflict, message, "drain and remove it instead"));
    }
    let forgotten = cluster.propose(Command::ForgetNode { node }).await;
    forgotten.map(drop).map_err(|error| errors::refused(cluster, error))
}

/// Cordons, drains or uncordons a node, which is given by name or id.
pub(super) async fn set_scheduling_state(
    cluster: &Cluster,
    node: &str,
    state: NodeDuty,
) -> Result<NodeId, ErrorBody> {
    errors::catch_up(cluster).await?;
    let node = errors::node(cluster, Some(node))?;
    let state = match state {
        NodeDuty::Full => SchedulingState::Full,
        NodeDuty::Cordoned => SchedulingState::Cordoned,
        NodeDuty::Draining => SchedulingState::Draining,
    };
    let set = cluster.propose(Command::SetSchedulingState { node, state }).await;
    set.map_err(|error| errors::refused(cluster, error))?;
    Ok(node)
}

/// Adds a disk to this node or to the node that the request names.
pub(super) async fn add_disk(context: &NodeContext, add: AddDisk) -> Result<DriveId, ErrorBody> {
    let named =
        add.node.as_deref().map(|node| errors::node(&context.cluster, Some(node))).transpose()?;
    let Some(node) = named.filter(|node| *node != context.cluster.me.id) else {
        return add_own_disk(context, add).await;
    };
    errors::require_level(&context.cluster, holdfast_meta::FeatureLevel::V6).await?;
    errors::catch_up(&context.cluster).await?;
    let AddDisk { node: name, path, capacity_bytes, overwrite, take_over } = add;
    let query = PeerQuery::AddDisk { path, capacity_bytes, overwrite, take_over };
    let cause = match context.cluster.query(node, query, ADD_MAX).await {
        Ok(PeerResponse::DiskAdded(disk)) => match errors::catch_up(&context.cluster).await {
            Ok(()) => return Ok(disk),
            Err(error) => format!("it has opened the disk, but {}", error.message),
        },
        Err(QueryError::Failed(refusal)) => {
            return Err(ErrorBody::new(ErrorCode::Conflict, refusal, ""));
        }
        Ok(_) => "it sent an unexpected response".to_owned(),
        Err(error) => error.to_string(),
    };
    let message =
        format!("node {} did not confirm the new disk: {cause}", name.unwrap_or_default());
    Err(ErrorBody::new(ErrorCode::Timeout, message, "check `holdfast disk list` later"))
}

/// Adds a disk to this node at the request of another node.
pub(crate) async fn add_disk_for_peer(
    context: &NodeContext,
    add: AddDisk,
) -> Result<DriveId, ErrorBody> {
    // Peers of a plain cluster are not authenticated, so they must not destroy a device's foreign
    // data.
    if add.overwrite.is_some() && !context.security.gate.is_secure() {
        let message = "in a plain cluster, a node does not overwrite a device for another node";
        let remedy = "send the request to the disk's own node (--api), or use that node's console";
        return Err(ErrorBody::new(ErrorCode::Conflict, message, remedy));
    }
    add_own_disk(context, add).await
}

async fn add_own_disk(context: &NodeContext, add: AddDisk) -> Result<DriveId, ErrorBody> {
    if context.cluster.meta.is_compute() {
        let remedy = "restart it with --role storage first";
        return Err(ErrorBody::new(
            ErrorCode::Conflict,
            "a compute node cannot have disks",
            remedy,
        ));
    }
    let store = context.store.clone();
    let config = DiskConfig { path: add.path.into(), capacity_bytes: add.capacity_bytes };
    let failed = |error: NodeError| {
        let remedy = match &error {
            // These errors already include their remedy.
            NodeError::Disk { source: DiskStoreError::Occupied { .. }, .. }
            | NodeError::DamagedPart { .. }
            | NodeError::DuplicateDisk { .. }
            | NodeError::NotMounted { .. } => "",
            NodeError::ControlCharacter { .. } => {
                return ErrorBody::new(ErrorCode::Invalid, error.to_string(), "");
            }
            NodeError::Disk { path, .. } | NodeError::DiskOpen { path, .. }
                if context.disks.is_partly_open(path) =>
            {
                "keep the disk; to use the replicas on its other parts, add --take-over"
            }
            _ => "fix the cause, or give another path",
        };
        ErrorBody::new(ErrorCode::Conflict, error.to_string(), remedy)
    };
    let path = config.path.clone();
    if !path.is_absolute() {
        let message = format!("{} is not an absolute path", path.display());
        return Err(ErrorBody::new(ErrorCode::Invalid, message, "give one that begins with /"));
    }
    // The list of disks cannot hold a line feed, even for a disk that is already formatted.
    if path.to_string_lossy().contains('\n') {
        return Err(failed(NodeError::ControlCharacter { path }));
    }
    require_disk_list(context).await?;
    let new_disk = config.clone();
    if add.take_over {
        errors::require_level(&context.cluster, holdfast_meta::FeatureLevel::V2).await?;
        // The disk is already open if it was configured at startup, or was refused earlier.
        if let Some(disk) = disk_takeover::open_at(&context.cluster, &path).await {
            disk_takeover::take_over(context, disk, &new_disk, true).await?;
            let added = context.added_disks.clone();
            let remembered = blocking(move || {
                let cannot = |source| NodeError::DiskOpen { path: new_disk.path.clone(), source };
                added.add(&new_disk).map_err(cannot)
            });
            remembered.await.map_err(failed)?;
            // The answer must not repeat the rejection that the takeover has just resolved.
            let _ = context.cluster.meta.read_barrier(PROPOSE_MAX).await;
            if context
                .cluster
                .catalogue()
                .drive(disk)
                .is_some_and(|it| it.node == context.cluster.me.id)
            {
                context.disks.set_unregistered(disk, None);
            }
            return Ok(disk);
        }
    }
    let overwrite = add
        .overwrite
        .iter()
        .map(|text| text.parse())
        .collect::<Result<_, holdfast_io::signature::BadFingerprint>>();
    let overwrite =
        overwrite.map_err(|error| ErrorBody::new(ErrorCode::Invalid, error.to_string(), ""))?;
    let format_config = StoreConfig { overwrite, ..store.clone() };
    let added = context.added_disks.clone();
    let level = context.cluster.meta.feature_level();
    let accepts_damage = add.take_over;
    let prepared = blocking(move || {
        let prepared = disks::prepare(config.clone())?;
        let parts = disks::parts_of_new(&config, &format_config, level);
        match disks::format_if_needed(&prepared, &format_config, parts) {
            Err(NodeError::DamagedPart { .. }) if accepts_damage => {}
            other => other?,
        }
        let prepared = prepared.find_parts()?;
        // Once the disk is recorded, the next start opens it even if this request fails.
        let remembered = added.add(&config);
        let cannot = |source| NodeError::DiskOpen { path: config.path, source };
        Ok((prepared, remembered.map_err(cannot)?))
    });
    let (prepared, is_new) = prepared.await.map_err(failed)?;
    let shards = &context.cluster.shard;
    let opened = disks::add_to_shards(shards, prepared, &store, &context.disks, accepts_damage);
    let disk = match opened.await {
        Ok(disk) => disk,
        Err(error) => {
            if is_new {
                forget(context, path).await;
            }
            return Err(match error {
                DiskChangeError::Build(error) => failed(error),
                error => ErrorBody::new(ErrorCode::Conflict, error.to_string(), ""),
            });
        }
    };
    tracing::info!(%disk, "disk added");
    let (opened, at) = (context.known_disks.clone(), path.clone());
    if let Ok(Err(error)) = tokio::task::spawn_blocking(move || opened.record([(at, disk)])).await {
        tracing::warn!(%disk, %error, "cannot record the disk's path");
    }
    if let Err(refused) = disk_takeover::take_over(context, disk, &new_disk, add.take_over).await {
        forget(context, path).await;
        return Err(refused);
    }
    // The reconciler registers the disk within a second.
    let mut catalogues = context.cluster.meta.catalogue();
    let known = catalogues.wait_for(|catalogue| {
        catalogue.drive(disk).is_some_and(|it| it.node == context.cluster.me.id)
    });
    let is_registered = timeout(REGISTER_MAX, known).await.is_ok();
    if is_registered {
        // The reconciler may have been refused the disk just before its takeover.
        context.disks.set_unregistered(disk, None);
    } else if let Some(reason) = context.disks.unregistered(disk) {
        // The disk stays open until the node restarts, because its data may still be needed.
        forget(context, path).await;
        let remedy = "this node keeps the disk open until it restarts, and ignores it after that";
        return Err(ErrorBody::new(ErrorCode::Conflict, reason, remedy));
    }
    Ok(disk)
}

/// Refuses a change of this node's disks that its next start would not know of.
async fn require_disk_list(context: &NodeContext) -> Result<(), ErrorBody> {
    let added = context.added_disks.clone();
    let written = tokio::task::spawn_blocking(move || added.rewrite()).await;
    written.map_err(std::io::Error::from).flatten().map_err(|error| {
        let node = &context.cluster.me.name;
        let message = format!("node {node} cannot write its list of disks: {error}");
        ErrorBody::new(
            ErrorCode::Unavailable,
            message,
            "repair its data directory, or free space for it",
        )
    })
}

/// Runs `work` on the blocking thread pool.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, NodeError> + Send + 'static,
) -> Result<T, NodeError> {
    let done = tokio::task::spawn_blocking(work).await;
    done.unwrap_or_else(|error| {
        let source = std::io::Error::other(error);
        Err(NodeError::System { what: "an internal task of the node failed", source })
    })
}

/// Removes a disk from the persistent disk lists, so that the next start does not open it.
async fn forget(context: &NodeContext, path: PathBuf) {
    // The parts that stay open must keep reporting the damaged one.
    if !context.disks.is_partly_open(&path) {
        context.disks.forget_unopened(&path);
    }
    let (added, opened, disk) =
        (context.added_disks.clone(), context.known_disks.clone(), path.clone());
    let forgotten = tokio::task::spawn_blocking(move || {
        added.remove(&disk)?;
        opened.forget(&disk)
    });
    let forgotten = forgotten.await;
    let forgotten = forgotten.unwrap_or_else(|error| Err(std::io::Error::other(error)));
    if let Err(error) = forgotten {
        tracing::warn!(path = %path.display(), %error, "cannot update the disk list; the next start will open a removed disk");
    }
}

/// Refuses to remove a disk that holds a replica, even a learner, whose space would never be
/// reclaimed. A failed disk cannot delete anything, so only replicas that a volume still lists count.
fn refuse_in_use(disk: &DiskStatus, catalogue: &Catalogue) -> Result<(), ErrorBody> {
    let is_listed = |stripe| {
        let active =
            catalogue.stripe(stripe).filter(|it| it.volume.phase == LifecyclePhase::Active);
        active.is_some_and(|it| it.set.all().any(|copy| copy.disk == disk.disk))
    };
    let held = disk.replicas.iter().find(|held| disk.failure.is_none() || is_listed(held.volume));
    let Some(held) = held else { return Ok(()) };
    let name = catalogue.stripe(held.volume).map(|stripe| stripe.volume.described_name());
    let name = name.unwrap_or_else(|| held.volume.volume().to_string());
    Err(ErrorBody::new(
        ErrorCode::Conflict,
        format!("the disk still holds a replica of volume {name}"),
        "wait until that replica has been moved to another disk or rebuilt there",
    ))
}

/// Takes an empty disk out of use.
pub(super) async fn remove_disk(context: &NodeContext, text: &str) -> Result<(), ErrorBody> {
    errors::catch_up(&context.cluster).await?;
    let catalogue = context.cluster.catalogue();
    let disk = errors::disk(&context.cluster, text)?;
    // A lost disk never confirms that it has deleted a replica, so deleted volumes do not count.
    let mut volumes = catalogue.volumes().filter(|it| it.phase == LifecyclePhase::Active);
    if let Some(volume) = volumes.find(|v| v.voters().any(|m| m.disk.drive() == disk.id)) {
        return Err(ErrorBody::new(
            ErrorCode::Conflict,
            format!("the disk holds a replica of volume {}", volume.described_name()),
            format!("move its replicas away first ({})", advice::drain_disk(&disk.id)),
        ));
    }
    let here = disk.node == context.cluster.me.id;
    // A node that has the disk open must remove it itself, or it would register it again at once.
    if !here
        && context
            .cluster
            .summary(disk.node)
            .await
            .is_ok_and(|r| r.disks.iter().any(|d| d.disk.drive() == disk.id))
    {
        let asked = context
            .cluster
            .query(disk.node, PeerQuery::RemoveDisk { disk: disk.id }, REMOVE_MAX)
            .await;
        asked.map_err(|cause| {
            let node = crate::cluster::name_of(&context.cluster, disk.node);
            let message =
                format!("disk {text} is in use on {node}, which did not remove it: {cause}");
            ErrorBody::new(
                ErrorCode::Conflict,
                message,
                "send the request to that node (--api), or stop it first",
            )
        })?;
        // The caller's next request to this node should no longer list the disk.
        let _ = context.cluster.meta.read_barrier(PROPOSE_MAX).await;
        return Ok(());
    }
    unregister_disk(context, &disk).await
}

/// Removes a disk of this node at the request of another node.
pub(crate) async fn remove_own_disk(context: &NodeContext, disk: DriveId) -> Result<(), ErrorBody> {
    let known = context
        .cluster
        .catalogue()
        .drive(disk)
        .filter(|disk| disk.node == context.cluster.me.id)
        .cloned();
    unregister_disk(context, &known.ok_or_else(|| errors::no_disk(&disk.to_string()))?).await
}

/// Takes a disk out of the catalogue, and closes it if it is on this node.
async fn unregister_disk(context: &NodeContext, disk: &Drive) -> Result<(), ErrorBody> {
    let (catalogue, here) = (context.cluster.catalogue(), disk.node == context.cluster.me.id);
    if here && context.added_disks.disks().iter().any(|it| it.path.as_os_str() == &*disk.path) {
        require_disk_list(context).await?;
    }
    // The catalogue changes first, so that the disk stays in use if the proposal is rejected or
    // times out. Marking the disk as leaving keeps this node from registering it again meanwhile.
    context.disks.set_leaving(disk.id, true);
    let removed = async {
        let status = context.cluster.shard.status().await;
        let status = status.map_err(|error| {
            ErrorBody::new(ErrorCode::Internal, error.to_string(), "restart the node")
        })?;
        let open: Vec<_> =
            status.disks.iter().filter(|held| here && held.disk.drive() == disk.id).collect();
        if open.iter().any(|held| held.failure.is_none())
            && hung_drives(&context.cluster, vec![disk.node]).await.contains(&disk.id)
        {
            return Err(ErrorBody::new(
                ErrorCode::Conflict,
                "the disk has stalled, so its node can neither empty nor close it",
                "repair the disk, or restart its node without it; then repeat the command",
            ));
        }
        open.iter().try_for_each(|held| refuse_in_use(held, &catalogue))?;
        let removed = context.cluster.propose(Command::RemoveDisk { disk: disk.id }).await;
        removed.map_err(|error| errors::refused(&context.cluster, error))?;
        for part in open {
            let closed = context.cluster.shard.remove_disk(part.disk).await;
            closed.map_err(|error| ErrorBody::new(ErrorCode::Conflict, error.to_string(), ""))?;
        }
        if here {
            context.disks.remove(disk.id);
        }
        Ok(())
    }
    .await;
    context.disks.set_leaving(disk.id, false);
    // Keep the path in the disk lists if a replacement disk now uses it.
    let is_replaced =
        context.known_disks.at(disk.path.as_ref()).is_some_and(|other| other != disk.id);
    if here && removed.is_ok() && !is_replaced {
        forget(context, disk.path.clone().into()).await;
    }
    removed
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_replica::{DiskSpace, RecoveryReport, VolumeReport};
    use holdfast_types::{Epoch, HistoryId, Lsn, ReplicaId, VolumeId};
    use holdfast_wire::Credits;

    fn report(volume: VolumeId) -> VolumeReport {
        VolumeReport {
            volume: volume.first_stripe(),
            replica: ReplicaId::from_u128(3),
            history: HistoryId::from_u128(9),
            blocks: 1,
            promised: Epoch::ZERO,
            last_lsn: Lsn::ZERO,
            durable_lsn: Lsn::ZERO,
            commit_lsn: Lsn::ZERO,
            applied_lsn: Lsn::ZERO,
            fetched_lsn: Lsn::ZERO,
            epochs: Vec::new(),
            suspect: false,
            map_lost: false,
            floored: true,
            heard: Epoch::ZERO,
            replica_label: std::sync::Arc::default(),
            encrypted: false,
        }
    }

    #[test]
    fn a_disk_that_holds_a_non_voting_replica_is_in_use() {
        let mut disk = DiskStatus {
            shard: 0,
            disk: holdfast_types::DiskId::from_u128(2),
            label: "/d".to_owned(),
            backend: String::new(),
            credits: Credits::NONE,
            in_flight: 0,
            failure: None,
            recovery: RecoveryReport {
                records: 0,
                wal_bytes: 0,
                end: String::new(),
                suspect: false,
            },
            replicas: Vec::new(),
            space: DiskSpace::default(),
            background_rate: None,
            log: Default::default(),
            map_cache: Default::default(),
            work: Default::default(),
        };
        let catalogue = Catalogue::default();
        assert!(refuse_in_use(&disk, &catalogue).is_ok());
        disk.replicas.push(report(VolumeId::from_u128(1)));
        assert_eq!(refuse_in_use(&disk, &catalogue).unwrap_err().code, ErrorCode::Conflict);
    }
}
