//! How things stand on this node, for whoever asks; and what its replicas hold.

use crate::{
    clients::Client,
    member::Member,
    obstacle,
    peer::{
        Answer, Ask, LocalClient, LocalDisk, LocalEngine, LocalFill, LocalMember, LocalReplica,
        LocalUsage, LogEnd, Remains, Report, SlotSum, Stray,
    },
    reconcile::reminder,
    security::{self, volume_keys},
    service, space,
};
use holdfast_api::types::{Counters, RecoveryStatus};
use holdfast_engine::runtime::{DiskStatus, ShardStatus, VolumeStatus};
use holdfast_engine::scrub::DIGEST_SLOTS;
use holdfast_meta::Lineage;
use holdfast_replica::{Progress, ReadError, SlotDigest, VolumeReport};
use holdfast_types::{DiskId, Epoch, Lsn, ReplicaId, SLOT_BLOCKS, SLOT_BYTES, SlotNo, VolumeId};
use std::{collections::BTreeMap, sync::PoisonError};

/// Answers a question about this node.
pub(crate) async fn answer(member: &Member, question: Ask) -> Answer {
    let answered = match question {
        Ask::Report => report(member).await.map(|report| Answer::Report(Box::new(report))),
        Ask::Hold { volume, replica, for_ms } => hold(member, volume, replica, for_ms).await,
        Ask::Release { volume, replica } => release(member, volume, replica).await,
        Ask::Digest { volume, replica, at, from, count } => {
            digest(member, volume, replica, at, from, count).await
        }
        Ask::Usage { volume } => Ok(Answer::Usage(usage(member, volume))),
        Ask::Events { since_ms } => Ok(Answer::Events(member.events.since(since_ms))),
        Ask::Fill { volume } => fill(member, volume).await.map(Answer::Fill),
        Ask::Remains { volume, replica } => {
            remains(member, volume, replica).await.map(Answer::Remains)
        }
        Ask::Readers => Ok(Answer::Done),
        Ask::Strays => strays(member).await.map(Answer::Strays),
        Ask::Clock => Ok(Answer::Clock(holdfast_trust::now_s())),
        Ask::Ailing => {
            let fault = member.data_dir_fault.lock().unwrap_or_else(PoisonError::into_inner);
            Ok(Answer::Ailing(fault.clone().or(member.meta.status().failed)))
        }
        Ask::Portal => Ok(Answer::Portal(member.portals.own.address.clone())),
        Ask::Space => space::of_disks(member).await.map(Answer::Space),
        Ask::CatchUp => security::catch_up(member).await.map(|()| Answer::Done),
        Ask::Exposure => Ok(Answer::Exposure(
            member.security.exposure.warnings(member.security.gate.is_secure()),
        )),
        Ask::Audit { since_ms } => {
            let entries = member.security.audit.since(since_ms).await;
            entries.map(Answer::Audit).map_err(|error| error.to_string())
        }
        Ask::Unwraps { volume, wrapped } => {
            let key = volume_keys::unwrap(member, volume, &wrapped).await;
            key.map(|_| Answer::Done).map_err(|error| error.to_string())
        }
        Ask::DiskMoves => Ok(Answer::Done),
        Ask::RemoveDisk { disk } => {
            let removed = service::nodes::remove_own_disk(member, disk).await;
            removed.map(|()| Answer::Done).map_err(|error| error.to_string())
        }
        Ask::Scrub { volume, begin } => {
            if begin {
                member.scrubs.ask(volume);
            }
            Ok(Answer::Scrub(member.scrubs.of(volume)))
        }
    };
    answered.unwrap_or_else(Answer::Failed)
}

/// In a cluster whose catalogue was never brought back, what that does not know was deleted.
async fn strays(member: &Member) -> Result<Vec<Stray>, String> {
    let status = member.shard.status().await.map_err(|gone| gone.to_string())?;
    let catalogue = member.catalogue();
    let is_dropped = |held: &VolumeReport| {
        catalogue.dropped().any(|dropped| dropped.copy.replica == held.replica)
    };
    let mut strays = Vec::new();
    if member.meta.status().lineage == Lineage::FIRST {
        return Ok(strays);
    }
    for disk in status.disks.iter().filter(|disk| disk.failure.is_none()) {
        let unknown =
            |held: &&VolumeReport| catalogue.volume(held.volume).is_none() && !is_dropped(held);
        let said = disk.replicas.iter().filter(unknown).map(reminder);
        strays.extend(said.map(|said| Stray { disk: disk.disk, said }));
    }
    Ok(strays)
}

fn usage(member: &Member, volume: VolumeId) -> LocalUsage {
    let shown = |client: Client| LocalClient {
        machine: client.machine.to_string(),
        present_s: client.since.elapsed().as_secs(),
        connections: client.connections as u64,
    };
    LocalUsage {
        clients: member.clients.of(volume).into_iter().map(shown).collect(),
        notes: member.misfits.of(volume).into_iter().collect(),
    }
}

async fn status(member: &Member) -> Result<ShardStatus, String> {
    member.shard.status().await.map_err(|gone| gone.to_string())
}

async fn fill(member: &Member, volume: VolumeId) -> Result<Option<LocalFill>, String> {
    let shard = status(member).await?;
    let found = shard.catch_ups.iter().find(|catch_up| catch_up.volume == volume);
    Ok(found.map(|catch_up| {
        let Progress { passed, of, bytes, .. } = catch_up.progress;
        LocalFill { passed, of, bytes, for_ms: catch_up.for_ms }
    }))
}

async fn remains(member: &Member, volume: VolumeId, replica: ReplicaId) -> Result<Remains, String> {
    let shard = status(member).await?;
    let held = shard.disks.iter().find_map(|disk| {
        let mut held = disk.replicas.iter();
        Some((disk, held.find(|held| (held.volume, held.replica) == (volume, replica))?))
    });
    let Some((disk, held)) = held else {
        return Err("its node does not have the disk that holds it".to_owned());
    };
    match &disk.failure {
        Some(failure) => Err(format!("its disk has failed: {failure}")),
        None => Ok(remains_of(held)),
    }
}

pub(crate) fn remains_of(held: &VolumeReport) -> Remains {
    let end = |lsn: Lsn| {
        let span = held.epochs.iter().rev().find(|span| span.first <= lsn);
        LogEnd { epoch: span.map_or(Epoch::ZERO, |span| span.epoch), lsn }
    };
    Remains {
        history: held.history,
        last: end(held.last_lsn),
        stays: end(if held.suspect { held.commit_lsn } else { held.last_lsn }),
        commit: held.commit_lsn,
        damaged: held.suspect,
        mixed: held.fetched_lsn > held.last_lsn || held.map_lost,
    }
}

async fn report(member: &Member) -> Result<Report, String> {
    let shard = status(member).await?;
    let disks = shard.disks.iter().map(|disk| local_disk(member, disk)).collect();
    let replicas = shard.disks.iter().flat_map(local_replicas).collect();
    let engines = shard.volumes.iter().map(|volume| local_engine(member, volume)).collect();
    let waiting = waiting(member, &shard);
    Ok(Report { version: env!("CARGO_PKG_VERSION").to_owned(), disks, engines, replicas, waiting })
}

/// Volumes attached here that do not answer, and why: what clients are told, too.
fn waiting(member: &Member, shard: &ShardStatus) -> Vec<(VolumeId, String)> {
    let failed = member.attachments.waiting().into_iter();
    let mut waiting: BTreeMap<VolumeId, String> =
        failed.map(|volume| (volume, obstacle::before_its_engine(member, shard, volume))).collect();
    for volume in shard.volumes.iter().filter(|volume| volume.stopped.is_none()) {
        if let Some(obstacle) = obstacle::of_engine(member, volume) {
            waiting.insert(volume.volume, obstacle);
        }
    }
    waiting.into_iter().collect()
}

fn local_disk(member: &Member, disk: &DiskStatus) -> LocalDisk {
    let (capacity_bytes, took) = member.disks.facts(disk.disk).unwrap_or_default();
    LocalDisk {
        disk: disk.disk,
        path: disk.label.clone(),
        capacity_bytes,
        backend: disk.backend.clone(),
        free_bytes: disk.credits.slots.saturating_mul(SLOT_BYTES as u64),
        wal_free_bytes: disk.credits.wal_bytes,
        failure: disk
            .failure
            .clone()
            .or_else(|| member.disks.fault(disk.disk))
            .or_else(|| member.disks.unregistered(disk.disk)),
        recovery: RecoveryStatus {
            records: disk.recovery.records,
            wal_bytes: disk.recovery.wal_bytes,
            took_ms: took.as_millis() as u64,
            end: disk.recovery.end.clone(),
            suspect: disk.recovery.suspect,
        },
    }
}

fn local_replicas(disk: &DiskStatus) -> impl Iterator<Item = LocalReplica> {
    disk.replicas.iter().map(|replica| LocalReplica {
        volume: replica.volume,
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

fn local_engine(member: &Member, volume: &VolumeStatus) -> LocalEngine {
    let counters = volume.counters;
    let geometry = member.exports.geometry(volume.volume);
    LocalEngine {
        volume: volume.volume,
        state: match &volume.stopped {
            None => volume.state.to_string(),
            Some(reason) => format!("{}: {reason}", volume.state),
        },
        serving: geometry.is_some() && volume.state == holdfast_engine::runtime::StateName::Serving,
        epoch: volume.epoch,
        generation: volume.generation,
        commit: volume.commit_lsn,
        last: volume.last_lsn,
        size_bytes: geometry.as_ref().map_or(0, |geometry| geometry.size_bytes),
        read_only: geometry.is_some_and(|geometry| geometry.read_only),
        sessions: volume.sessions as u64,
        in_flight: volume.in_flight as u64,
        counters: Counters {
            reads: counters.reads,
            read_bytes: counters.read_bytes,
            writes: counters.writes,
            write_bytes: counters.write_bytes,
            discards: counters.discards,
            flushes: counters.flushes,
            errors: counters.errors,
        },
        members: volume
            .members
            .iter()
            .map(|copy| LocalMember {
                replica: copy.replica,
                node: copy.node,
                state: copy.state.to_string(),
                matched: copy.matched,
            })
            .collect(),
    }
}

/// The disk that holds this very copy.
async fn disk_of(
    member: &Member,
    volume: VolumeId,
    replica: ReplicaId,
) -> Result<LocalReplica, String> {
    let shard = status(member).await?;
    let mut held = shard.disks.iter().flat_map(local_replicas);
    held.find(|held| (held.volume, held.replica) == (volume, replica))
        .ok_or_else(|| "the replica is not on its disk".to_owned())
}

async fn hold(
    member: &Member,
    volume: VolumeId,
    replica: ReplicaId,
    for_ms: u64,
) -> Result<Answer, String> {
    let disk = disk_of(member, volume, replica).await?.disk;
    let held = member.shard.hold(disk, volume, for_ms).await;
    held.map_err(|error| error.to_string())?;
    Ok(Answer::Held(disk_of(member, volume, replica).await?))
}

async fn release(member: &Member, volume: VolumeId, replica: ReplicaId) -> Result<Answer, String> {
    let disk: DiskId = disk_of(member, volume, replica).await?.disk;
    let released = member.shard.release(disk, volume).await;
    released.map_err(|error| error.to_string())?;
    Ok(Answer::Done)
}

async fn digest(
    member: &Member,
    volume: VolumeId,
    replica: ReplicaId,
    at: Lsn,
    from: SlotNo,
    count: u64,
) -> Result<Answer, String> {
    let disk = disk_of(member, volume, replica).await?.disk;
    match member.shard.digest(disk, volume, at, from, count.min(DIGEST_SLOTS)).await {
        Ok(Ok(slots)) => Ok(Answer::Digest(slots.iter().map(slot_sum).collect())),
        Ok(Err(ReadError::Corrupt { block })) => Ok(Answer::Corrupt(block)),
        Ok(Err(error)) => Err(error.to_string()),
        Err(error) => Err(error.to_string()),
    }
}

fn slot_sum(digest: &SlotDigest) -> SlotSum {
    let present = |block: &usize| digest.mask & (1 << block) != 0;
    let crcs = (0..SLOT_BLOCKS).filter(present).map(|block| digest.crcs[block]).collect();
    SlotSum { slot: digest.slot, mask: digest.mask, crcs }
}
