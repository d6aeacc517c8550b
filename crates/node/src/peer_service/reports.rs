//! Answers queries about this node's state and the contents of its replicas.

use super::{snapshots, state};
use crate::{api::disks, context::NodeContext};
use holdfast_api::types::{AddDisk, ErrorBody, ReplicaState, VolumeState};
use holdfast_cluster::{
    Cluster,
    peer::{
        ClientReport, DiskReport, EngineReport, IoCounters, MemberReport, NodeReport, Obstacle,
        OrphanReplica, PeerQuery, PeerResponse, RebuildReport, RecoveryReport, ReplicaReport,
        SlotChecksums, StaleVolume, SurvivingState, UsageReport, released,
    },
    security::{self, volume_keys},
};
use holdfast_engine::{
    runtime::{
        DiskStatus, MemberState, ReplicaError, ShardGone, ShardStatus, StateName, VolumeStatus,
    },
    scrub::DIGEST_SLOTS,
};
use holdfast_reconcile::label_report;
use holdfast_replica::{ReadError, SlotDigest, VolumeReport};
use holdfast_serving::{clients::HostConnections, reservations, shard_exports, unavailability};
use holdfast_types::{ReplicaId, SLOT_BLOCKS, SLOT_BYTES, StripeId, VolumeId};
use std::collections::{BTreeMap, BTreeSet};

/// Why a query fails. The node that asked receives the text.
#[derive(Debug, thiserror::Error)]
pub(super) enum AnswerError {
    #[error("its node does not have the disk that holds it")]
    NoDisk,
    #[error("its disk has failed: {0}")]
    DiskFailed(String),
    #[error("the replica is not on its disk")]
    NoReplica,
    #[error(transparent)]
    Api(#[from] ErrorBody),
    #[error(transparent)]
    Replica(#[from] ReplicaError),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Security(#[from] security::SecurityError),
    #[error(transparent)]
    Key(#[from] holdfast_keys::KeyError),
    #[error("the node's state lacks what the query asks for")]
    Incomplete,
    #[error(transparent)]
    Backup(#[from] holdfast_backup::Error),
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error(transparent)]
    Shard(#[from] ShardGone),
}

/// Answers a question about this node.
pub(crate) async fn handle_query(context: &NodeContext, question: PeerQuery) -> PeerResponse {
    answer(context, question).await.unwrap_or_else(|error| PeerResponse::Failed(error.to_string()))
}

async fn answer(context: &NodeContext, question: PeerQuery) -> Result<PeerResponse, AnswerError> {
    if let Some((request, reply)) = released::translate(&question) {
        let state = Box::pin(state::gather(context, &request)).await?;
        return reply(state).ok_or(AnswerError::Incomplete);
    }
    let (cluster, shard) = (&context.cluster, &context.cluster.shard);
    Ok(match question {
        PeerQuery::State(request) => {
            PeerResponse::State(Box::new(Box::pin(state::gather(context, &request)).await?))
        }
        PeerQuery::Report
        | PeerQuery::ReportOf { .. }
        | PeerQuery::Space
        | PeerQuery::SpaceOf { .. }
        | PeerQuery::SnapshotSpace
        | PeerQuery::MetadataFault
        | PeerQuery::Portal
        | PeerQuery::Portals
        | PeerQuery::Exposure => unreachable!("the node's state answers {question:?}"),
        PeerQuery::Hold { stripe, replica, elapsed_ms: for_ms } => {
            shard.hold(disk_of(cluster, stripe, replica).await?.disk, stripe, for_ms).await?;
            PeerResponse::Held(disk_of(cluster, stripe, replica).await?)
        }
        PeerQuery::Release { stripe, replica } => {
            shard.release(disk_of(cluster, stripe, replica).await?.disk, stripe).await?;
            PeerResponse::Done
        }
        PeerQuery::Digest { stripe, replica, at, from, count } => {
            let disk = disk_of(cluster, stripe, replica).await?.disk;
            match shard.digest(disk, stripe, at, from, count.min(DIGEST_SLOTS)).await? {
                Err(ReadError::Corrupt { block }) => PeerResponse::Corrupt(block),
                slots => PeerResponse::Digest(slots?.iter().map(slot_checksums).collect()),
            }
        }
        PeerQuery::Snapshot { stripe, query } => {
            PeerResponse::Snapshot(snapshots::answer(cluster, stripe, query).await?)
        }
        PeerQuery::ReadView { view, read } => context.serving.backups.read_view(view, read).await?,
        PeerQuery::RefreshReservations { volume } => {
            match reservations::catch_up(cluster, volume, 0).await {
                Ok(()) => PeerResponse::Done,
                Err(_) => PeerResponse::Failed("its catalogue cannot catch up".to_owned()),
            }
        }
        PeerQuery::Stopping { node } if node == cluster.me.id => PeerResponse::Done,
        PeerQuery::Stopping { node } => {
            let needs = shard.each(move |it| async move { it.node_is_stopping(node) }).await?;
            if needs.contains(&true) { PeerResponse::StillNeeded } else { PeerResponse::Done }
        }
        PeerQuery::Backup(query) => {
            PeerResponse::Transfers(context.serving.backups.answer(query).await?)
        }
        PeerQuery::Diagnostics(query) => {
            PeerResponse::Diagnostics(context.health.diagnostics.answer(cluster, query).await?)
        }
        PeerQuery::Usage { volume } => PeerResponse::Usage(usage(context, volume)),
        PeerQuery::Events { since_ms } => PeerResponse::Events(cluster.events.since(since_ms)),
        PeerQuery::RebuildProgress { stripe } => {
            let status = shard.status_of(vec![stripe]).await?;
            let found = status.catch_ups.iter().find(|catch_up| catch_up.volume == stripe);
            PeerResponse::RebuildProgress(found.map(RebuildReport::from))
        }
        PeerQuery::SurvivingState { stripe, replica } => {
            PeerResponse::SurvivingState(surviving_state(cluster, stripe, replica).await?)
        }
        PeerQuery::Orphans => PeerResponse::Orphans(orphans(cluster).await?),
        PeerQuery::Clock => PeerResponse::Clock(holdfast_trust::now_s()),
        PeerQuery::SharedSpace(query) => {
            PeerResponse::SharedSpace(snapshots::space(cluster, query).await?)
        }
        PeerQuery::CatchUp => {
            security::catch_up(&context.security).await.map(|()| PeerResponse::Done)?
        }
        PeerQuery::Audit { since_ms } => {
            let entries = context.security.audit.since(since_ms).await?;
            PeerResponse::Audit(entries.into_iter().map(Into::into).collect())
        }
        PeerQuery::CanUnwrapKey { volume, wrapped } => {
            volume_keys::check(&context.security, volume, &wrapped).await?;
            PeerResponse::Done
        }
        PeerQuery::AddDisk { path, capacity_bytes, overwrite, take_over } => {
            let add = AddDisk { node: None, path, capacity_bytes, overwrite, take_over };
            PeerResponse::DiskAdded(disks::add_for_peer(context, add).await?)
        }
        PeerQuery::RemoveDisk { drive } => {
            disks::remove_for_peer(context, drive).await.map(|()| PeerResponse::Done)?
        }
        PeerQuery::Scrub { stripe, begin } => {
            if begin {
                context.scrubs.request(stripe);
            }
            PeerResponse::Scrub(context.scrubs.of(stripe))
        }
    })
}

/// Lists the replicas of volumes that the catalogue lacks.
async fn orphans(cluster: &Cluster) -> Result<Vec<OrphanReplica>, AnswerError> {
    let status = cluster.shard.status().await?;
    let catalogue = cluster.catalogue();
    let mut orphaned = Vec::new();
    for disk in status.disks.iter().filter(|disk| disk.failure.is_none()) {
        let unknown = |held: &&VolumeReport| cluster.is_orphan(&catalogue, held);
        let labels = disk.replicas.iter().filter(unknown).map(label_report);
        orphaned.extend(labels.map(|label| OrphanReplica { disk: disk.disk, label }));
    }
    Ok(orphaned)
}

fn usage(context: &NodeContext, volume: VolumeId) -> UsageReport {
    let shown = |client: HostConnections| ClientReport {
        machine: client.machine.to_string(),
        connected_s: client.since.elapsed().as_secs(),
        connections: client.connections as u64,
    };
    UsageReport {
        clients: context.serving.clients.of(volume).into_iter().map(shown).collect(),
        notes: context.serving.sector_mismatches.of(volume).into_iter().collect(),
    }
}

async fn surviving_state(
    cluster: &Cluster,
    stripe: StripeId,
    replica: ReplicaId,
) -> Result<SurvivingState, AnswerError> {
    let shard = cluster.shard.status_of(vec![stripe]).await?;
    let held = shard.disks.iter().find_map(|disk| {
        let mut held = disk.replicas.iter();
        Some((disk, held.find(|held| (held.stripe, held.replica) == (stripe, replica))?))
    });
    let (disk, held) = held.ok_or(AnswerError::NoDisk)?;
    match &disk.failure {
        Some(failure) => Err(AnswerError::DiskFailed(failure.clone())),
        None => Ok(SurvivingState::of(held)),
    }
}

pub(super) async fn report(
    context: &NodeContext,
    only: Option<Vec<StripeId>>,
) -> Result<NodeReport, ShardGone> {
    let (shard, failed) = match only {
        None => (context.cluster.shard.status().await?, context.serving.failures.waiting()),
        Some(stripes) => {
            let shard = context.cluster.shard.status_of(stripes.clone()).await?;
            let mut volumes: Vec<_> = stripes.into_iter().map(StripeId::volume).collect();
            volumes.dedup();
            volumes.retain(|volume| context.serving.failures.failure_reason(*volume).is_some());
            (shard, volumes)
        }
    };
    let shard = shard_exports::with_connections(&context.cluster.shard, shard).await?;
    let disks = shard.disks.iter().map(|disk| local_disk(context, disk)).collect();
    let replicas = shard.disks.iter().flat_map(local_replicas).collect();
    let engines = shard.volumes.iter().map(|volume| local_engine(context, volume)).collect();
    let waiting = unavailable_volumes(context, &shard, failed);
    let version = env!("CARGO_PKG_VERSION").to_owned();
    let stale_volumes = stale_volumes(context, &shard);
    Ok(NodeReport { version, disks, engines, replicas, waiting, stale_volumes })
}

fn stale_volumes(context: &NodeContext, shard: &ShardStatus) -> Vec<StaleVolume> {
    if shard.volumes.is_empty() || !state::faults(context).iter().any(|it| it.stops_catalogue()) {
        return Vec::new();
    }
    let catalogue = context.cluster.catalogue();
    let ids: BTreeSet<_> = shard.volumes.iter().map(|it| it.volume.volume()).collect();
    let volumes = ids.into_iter().filter_map(|id| catalogue.volume(id));
    let described = volumes.map(|it| StaleVolume {
        volume: it.id,
        remote_users: it.remote_users().collect(),
        has_clients: !context.serving.clients.of(it.id).is_empty(),
    });
    described.collect()
}

/// Lists the volumes that are attached here but not serving, with the reason that clients also get.
fn unavailable_volumes(
    context: &NodeContext,
    shard: &ShardStatus,
    failed: Vec<VolumeId>,
) -> Vec<(StripeId, Obstacle)> {
    let mut waiting = BTreeMap::new();
    for volume in failed {
        let obstacle = unavailability::no_engine_reason(&context.serving, shard, volume);
        waiting.insert(volume.first_stripe(), obstacle);
    }
    for engine in shard.volumes.iter().filter(|engine| engine.stopped.is_none()) {
        if let Some(obstacle) = unavailability::engine_reason(&context.serving, engine) {
            waiting.insert(engine.volume, obstacle);
        }
    }
    waiting.into_iter().collect()
}

fn local_disk(context: &NodeContext, disk: &DiskStatus) -> DiskReport {
    let (capacity_bytes, took) =
        context.disks.capacity_and_open_time(disk.disk.drive()).unwrap_or_default();
    DiskReport {
        disk: disk.disk,
        path: disk.label.clone(),
        capacity_bytes,
        backend: disk.backend.clone(),
        free_bytes: disk.credits.slots.saturating_mul(SLOT_BYTES as u64),
        wal_free_bytes: disk.credits.wal_bytes,
        failure: disk.failure.clone().or_else(|| context.disks.failure(disk.disk.drive())),
        recovery: RecoveryReport {
            records: disk.recovery.records,
            wal_bytes: disk.recovery.wal_bytes,
            took_ms: took.as_millis() as u64,
            end: disk.recovery.end.clone(),
            suspect: disk.recovery.suspect,
        },
    }
}

fn local_replicas(disk: &DiskStatus) -> impl Iterator<Item = ReplicaReport> {
    disk.replicas.iter().map(|replica| ReplicaReport {
        stripe: replica.stripe,
        replica: replica.replica,
        disk: disk.disk,
        blocks: replica.blocks,
        last: replica.last_lsn,
        commit: replica.commit_lsn,
        applied: replica.applied_lsn,
        fetched: replica.fetched_lsn,
        suspect: replica.suspect,
    })
}

fn local_engine(context: &NodeContext, volume: &VolumeStatus) -> EngineReport {
    let counters = volume.counters;
    let geometry = context.serving.exports.geometry(volume.volume.volume());
    let members = volume.members.iter().map(|copy| MemberReport {
        replica: copy.replica,
        node: copy.node,
        state: match copy.state {
            MemberState::Down => ReplicaState::Down,
            MemberState::Joining => ReplicaState::Joining,
            MemberState::CatchingUp => ReplicaState::CatchingUp,
            MemberState::Streaming => ReplicaState::Streaming,
            MemberState::Slow => ReplicaState::Slow,
            MemberState::Lost => ReplicaState::Lost,
        },
        matched: copy.matched,
    });
    EngineReport {
        stripe: volume.volume,
        state: match (volume.state, &volume.stopped) {
            (StateName::Serving, None) => VolumeState::Serving,
            (state, None) => VolumeState::Other(state.to_string()),
            (state, Some(reason)) => VolumeState::Other(format!("{state}: {reason}")),
        },
        serving: geometry.is_some() && volume.state == StateName::Serving,
        epoch: volume.epoch,
        generation: volume.generation,
        commit: volume.commit_lsn,
        last: volume.last_lsn,
        size_bytes: geometry.as_ref().map_or(0, |geometry| geometry.size_bytes),
        read_only: geometry.is_some_and(|geometry| geometry.read_only),
        sessions: volume.sessions as u64,
        in_flight: volume.in_flight as u64,
        counters: IoCounters {
            reads: counters.reads,
            read_bytes: counters.read_bytes,
            writes: counters.writes,
            write_bytes: counters.write_bytes,
            discards: counters.discards,
            flushes: counters.flushes,
            errors: counters.errors,
        },
        members: members.collect(),
    }
}

/// Finds the local replica with exactly this id. Its report names its disk.
pub(super) async fn disk_of(
    cluster: &Cluster,
    stripe: StripeId,
    replica: ReplicaId,
) -> Result<ReplicaReport, AnswerError> {
    let shard = cluster.shard.status_of(vec![stripe]).await?;
    let mut held = shard.disks.iter().flat_map(local_replicas);
    held.find(|held| (held.stripe, held.replica) == (stripe, replica)).ok_or(AnswerError::NoReplica)
}

pub(super) fn slot_checksums(digest: &SlotDigest) -> SlotChecksums {
    let present = |block: &usize| digest.mask & (1 << block) != 0;
    let crcs = (0..SLOT_BLOCKS).filter(present).map(|block| digest.crcs[block]).collect();
    SlotChecksums { slot: digest.slot, mask: digest.mask, crcs }
}
