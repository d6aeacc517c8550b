//! Adds a disk: formats it if necessary, opens it, and takes it over from a node that is gone.

use super::{
    lists,
    plan::{self, Addition, Host, Standing, Takeover},
    remove::{ask_owner, shard_gone},
};
use crate::context::NodeContext;
use holdfast_api::types::{AddDisk, ApiResult, ErrorBody, ErrorCode};
use holdfast_cluster::{
    Cluster, PROPOSE_MAX, SummedStatus,
    api::errors,
    name_of,
    peer::{PeerQuery, PeerResponse, QueryError},
};
use holdfast_engine::runtime::DiskChangeError;
use holdfast_local::{DiskConfig, NodeError, StoreConfig, added_disks::AddedDisks, disks};
use holdfast_meta::{Catalogue, Command, DiskSpec, FeatureLevel, ProposeError, Rejected};
use holdfast_replica::StoreError;
use holdfast_types::{DriveId, NodeId};
use holdfast_volumes::registration::disk_claim;
use std::{path::Path, time::Duration};
use tokio::{task::spawn_blocking, time::timeout};

/// Longest wait for an added disk to be in the catalogue.
const REGISTER_MAX: Duration = Duration::from_secs(10);
/// Longest wait for another node to format and register a disk.
const ADD_MAX: Duration = Duration::from_secs(60);

/// Adds a disk to this node or to the node that the request names.
pub(crate) async fn add(context: &NodeContext, add: AddDisk) -> ApiResult<DriveId> {
    match errors::node(&context.cluster, add.node.as_deref())? {
        node if node == context.cluster.me.id => add_here(context, add, false).await,
        node => forward(&context.cluster, node, add).await,
    }
}

/// Adds a disk to this node at the request of another node.
pub(crate) async fn add_for_peer(context: &NodeContext, add: AddDisk) -> ApiResult<DriveId> {
    add_here(context, add, !context.security.gate.is_secure()).await
}

async fn forward(cluster: &Cluster, node: NodeId, add: AddDisk) -> ApiResult<DriveId> {
    errors::require_level(cluster, FeatureLevel::V6).await?;
    errors::catch_up(cluster).await?;
    let AddDisk { node: name, path, capacity_bytes, overwrite, take_over } = add;
    let query = PeerQuery::AddDisk { path, capacity_bytes, overwrite, take_over };
    let cause = match cluster.query(node, query, ADD_MAX).await {
        Ok(PeerResponse::DiskAdded(drive)) => match errors::catch_up(cluster).await {
            Ok(()) => return Ok(drive),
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

async fn add_here(context: &NodeContext, add: AddDisk, is_anonymous: bool) -> ApiResult<DriveId> {
    let cluster = &context.cluster;
    let is_tie_breaker = context.config.placement.is_tie_breaker;
    let host = Host { is_compute: cluster.meta.is_compute(), is_tie_breaker, is_anonymous };
    let addition = plan::addition(add, host)?;
    lists::require_writable(context).await?;
    if addition.take_over {
        errors::require_level(cluster, FeatureLevel::V2).await?;
        // The disk is already open if it was configured at startup, or was refused earlier.
        if let Some(drive) = open_at(cluster, &addition.config.path).await {
            return keep_open_disk(context, drive, addition).await.map(|()| drive);
        }
    }
    let drive = open(context, &addition).await?;
    let registered = async {
        take_over(context, drive, &addition).await?;
        await_registration(context, drive).await
    };
    if let Err(refusal) = registered.await {
        // The disk stays open until the node restarts, because its data may still be needed.
        lists::forget(context, addition.config.path).await;
        return Err(refusal);
    }
    Ok(drive)
}

async fn open_at(cluster: &Cluster, path: &Path) -> Option<DriveId> {
    let status = cluster.shard.status().await.ok()?;
    status.disks.iter().find(|disk| Path::new(&disk.label) == path).map(|it| it.disk.drive())
}

/// Takes over a disk that is already open, and records it for the next start.
async fn keep_open_disk(
    context: &NodeContext,
    drive: DriveId,
    addition: Addition,
) -> ApiResult<()> {
    take_over(context, drive, &addition).await?;
    let (added, config) = (context.added_disks.clone(), addition.config);
    let recorded = spawn_blocking(move || record(&added, config));
    recorded.await.map_err(NodeError::from).flatten().map_err(|error| failed(context, &error))?;
    // The answer must not repeat the rejection that the takeover has just resolved.
    let _ = context.cluster.meta.read_barrier(PROPOSE_MAX).await;
    if is_registered(context, &context.cluster.catalogue(), drive) {
        context.disks.set_unregistered(drive, None);
    }
    Ok(())
}

/// Formats a disk if necessary, records it for the next start, and gives it to the shards.
async fn open(context: &NodeContext, addition: &Addition) -> ApiResult<DriveId> {
    let (config, path) = (addition.config.clone(), addition.config.path.clone());
    let format =
        StoreConfig { overwrite: addition.overwrite.clone(), ..context.config.store.clone() };
    let (added, level) = (context.added_disks.clone(), context.cluster.meta.feature_level());
    let accepts_damage = addition.take_over;
    let prepared = spawn_blocking(move || {
        let prepared = disks::prepare(config.clone())?;
        let parts = disks::parts_of_new(&config, &format, level);
        match disks::format_if_needed(&prepared, &format, parts) {
            Err(NodeError::DamagedPart { .. }) if accepts_damage => {}
            other => other?,
        }
        let prepared = prepared.find_parts()?;
        // Once the disk is recorded, the next start opens it even if this request fails.
        Ok((prepared, record(&added, config)?))
    });
    let prepared = prepared.await.map_err(NodeError::from).flatten();
    let (prepared, is_new) = prepared.map_err(|error| failed(context, &error))?;
    let (shards, store) = (&context.cluster.shard, &context.config.store);
    let opened =
        disks::add_to_shards(shards, prepared, store, &context.disks, accepts_damage).await;
    if opened.is_err() && is_new {
        lists::forget(context, path.clone()).await;
    }
    let drive = opened.map_err(|error| match error {
        DiskChangeError::Build(error) => failed(context, &error),
        error => ErrorBody::new(ErrorCode::Conflict, error.to_string(), ""),
    })?;
    tracing::info!(disk = %drive, "disk added");
    let known = context.known_disks.clone();
    if let Ok(Err(error)) = spawn_blocking(move || known.record([(path, drive)])).await {
        tracing::warn!(disk = %drive, %error, "cannot record the disk's path");
    }
    Ok(drive)
}

async fn take_over(context: &NodeContext, drive: DriveId, addition: &Addition) -> ApiResult<()> {
    let cluster = &context.cluster;
    if addition.take_over {
        errors::catch_up(cluster).await?;
    }
    let capacity_bytes = context.disks.capacity_and_open_time(drive).map_or(0, |(bytes, _)| bytes);
    let (catalogue, path) = (cluster.catalogue(), addition.config.path.display().to_string());
    let (id, node) = (drive.first_part(), cluster.me.id);
    let here = DiskSpec { id, node, path: path.clone(), capacity_bytes };
    let standing = standing(cluster, &catalogue, drive).await?;
    let refused = |error| match error {
        // The cause already includes the remedy.
        ProposeError::Rejected(Rejected::Members(cause)) => {
            ErrorBody::new(ErrorCode::Conflict, cause, "")
        }
        error => errors::refused(cluster, error),
    };
    match plan::takeover(&catalogue, &here, standing, addition.take_over)? {
        Takeover::Unneeded => {}
        Takeover::Readmit => drop(cluster.propose(Command::PutDisk(here)).await.map_err(refused)?),
        Takeover::From(from) => {
            cluster.propose(Command::MoveDisk { disk: here, from }).await.map_err(refused)?;
            let owner = name_of(cluster, from);
            let event = format!("disk {path}: taken over from node {owner} with its replicas");
            cluster.events.record(event);
            tracing::info!(disk = %drive, %path, from = %owner, "disk taken over with its replicas");
        }
    }
    Ok(())
}

async fn standing(cluster: &Cluster, catalogue: &Catalogue, drive: DriveId) -> ApiResult<Standing> {
    if let Some(known) = catalogue.drive(drive) {
        return Ok(Standing::Listed(known.node, ask_owner(cluster, known).await));
    }
    let status = cluster.shard.status().await.map_err(shard_gone)?;
    let open = SummedStatus::of(status).disks.into_iter().find(|it| it.disk == drive);
    Ok(Standing::Unlisted(open.map(|it| disk_claim(cluster, catalogue, &it))))
}

/// Waits for the reconciler, which registers a new disk or rejects it within a second.
async fn await_registration(context: &NodeContext, drive: DriveId) -> ApiResult<()> {
    let mut catalogues = context.cluster.meta.catalogue();
    let registered = catalogues.wait_for(|catalogue| is_registered(context, catalogue, drive));
    if timeout(REGISTER_MAX, registered).await.is_ok() {
        // The reconciler may have been refused the disk just before its takeover.
        context.disks.set_unregistered(drive, None);
        return Ok(());
    }
    let remedy = "this node keeps the disk open until it restarts, and ignores it after that";
    let rejection = context.disks.unregistered(drive);
    rejection.map_or(Ok(()), |reason| Err(ErrorBody::new(ErrorCode::Conflict, reason, remedy)))
}

fn is_registered(context: &NodeContext, catalogue: &Catalogue, drive: DriveId) -> bool {
    catalogue.drive(drive).is_some_and(|it| it.node == context.cluster.me.id)
}

/// Adds a disk to the list for the next start, and returns whether it was new. This call blocks.
fn record(added: &AddedDisks, config: DiskConfig) -> Result<bool, NodeError> {
    added.add(&config).map_err(|source| NodeError::DiskOpen { path: config.path, source })
}

fn failed(context: &NodeContext, error: &NodeError) -> ErrorBody {
    let remedy = match error {
        // These errors already include their remedy.
        NodeError::Disk { source, .. } if matches!(**source, StoreError::Occupied { .. }) => "",
        NodeError::DamagedPart { .. }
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
}
