//! Decides how many shards a node runs and which disks each gets, and starts them (ADR 0060).

use holdfast_engine::runtime::{SetProposal, ShardHandle, ShardParts, SpawnError};
use holdfast_io::BufPool;
use holdfast_local::{
    Config, NodeError, SHARDS_MAX, TimingConfig,
    disks::{self, CandidateDisk, DiskInventory},
    memory::{MemoryBudget, arena_bytes},
};
use holdfast_meta::{FeatureLevel, MetaGroup};
use holdfast_serving::client_limits;
use holdfast_types::{DiskId, NodeId};
use std::{num::NonZeroUsize, sync::mpsc, thread::available_parallelism};

/// A compute node leaves most CPUs to its applications. It has a shard for this many, and at most this many shards.
const COMPUTE_CPUS: usize = 4;

/// Returns the number of shards of a node with these settings, whose disks have `disks` parts in all.
#[must_use]
pub fn shard_count(config: &Config, disks: usize) -> usize {
    // This follows the affinity mask and the CPU quota of the control group, version 1 or 2.
    let cpus = available_parallelism().map_or(1, NonZeroUsize::get);
    let client_bytes = config.client_bytes.unwrap_or_else(client_limits::client_bytes_default);
    let disks = if config.is_compute { COMPUTE_CPUS.min(cpus / COMPUTE_CPUS) } else { disks };
    config.store.shards.map_or_else(|| default_count(disks, cpus, client_bytes), usize::from)
}

/// Returns one shard per disk, limited by the number of CPUs and by the minimum memory budget of a
/// shard.
fn default_count(disks: usize, cpus: usize, client_bytes: u64) -> usize {
    let by_memory = (client_bytes / client_limits::MEMORY_MIN) as usize;
    disks.min(cpus).min(by_memory).clamp(1, SHARDS_MAX.into())
}

/// Starts the shards, which open their disks in parallel. A disk that does not open is recorded in
/// `inventory`, and the node starts without it. New drives that may be divided are returned unopened,
/// unless the node `forms_alone` a new cluster, which has the newest feature level.
pub(super) async fn start(
    config: &Config,
    candidates: Vec<CandidateDisk>,
    node: NodeId,
    proposals: tokio::sync::mpsc::Sender<SetProposal>,
    inventory: &DiskInventory,
    forms_alone: bool,
) -> Result<(ShardHandle, Vec<CandidateDisk>), NodeError> {
    let ((report, failures), disks) = (mpsc::channel(), candidates.len());
    let (mut parts, mut ids) = (Vec::new(), Vec::new());
    let (mut new_drives, mut new_parts) = (Vec::new(), 0);
    for candidate in candidates {
        let planned = disks::planned_parts(&candidate, &config.store);
        if planned > 1 && !forms_alone {
            new_parts += usize::from(planned);
            new_drives.push(candidate);
            continue;
        }
        let (disk, id, is_required) =
            (candidate.config.clone(), candidate.id(), candidate.is_required);
        match disks::divide(candidate, &config.store, planned) {
            Ok(drive) => {
                for index in 0..drive.parts.parts() {
                    parts.push((drive.clone(), index, disk.clone(), is_required));
                    ids.push(id.and_then(|id| id.parts().nth(index)));
                }
            }
            Err(error) if is_required => return Err(error),
            Err(error) => drop(report.send((disk, error))),
        }
    }
    let count = shard_count(config, (parts.len() + new_parts).max(disks));
    tracing::info!(shards = count, disks, "starting the data plane");
    let mut by_shard = vec![Vec::new(); count];
    for (part, shard) in parts.into_iter().zip(assign_shards(&ids, count)) {
        by_shard[shard].push(part);
    }
    let builds = by_shard.into_iter().map(|parts| {
        let (store, inventory, report) = (config.store.clone(), inventory.clone(), report.clone());
        let TimingConfig { lease_ms, shrink_after_ms, poll_us, .. } = config.timing;
        let proposals = proposals.clone();
        move || {
            let (pool, mut disks) = (BufPool::new(arena_bytes(count)), Vec::new());
            for (drive, index, config, is_required) in parts {
                match disks::open(&drive, index, &store, &pool, &inventory) {
                    Ok(mut disk) => {
                        disk.disk_store.await_reserved_space();
                        disks.push(disk);
                    }
                    Err(error) if is_required => return Err(disks::with_salvage_advice(error)),
                    // The node may have stopped waiting.
                    Err(error) => drop(report.send((config, error))),
                }
            }
            Ok(ShardParts { pool, disks, node, lease_ms, shrink_after_ms, poll_us, proposals })
        }
    });
    let shards = ShardHandle::spawn(builds.collect()).await.map_err(|error| match error {
        SpawnError::Thread(source) => NodeError::System { what: "cannot start a thread", source },
        SpawnError::Build(error) => error,
    })?;
    let budget = MemoryBudget::of_this_process();
    let (engines, bytes) = (budget.for_engines(), budget.catch_up_bytes(count as u64));
    // The reconciler reports a shard that has stopped.
    let _ = shards.each(move |shard| async move { shard.limit_memory(engines, bytes) }).await;
    for (disk, error) in failures.try_iter() {
        // Fail a quick start if no disk opened, because it could not serve its volume.
        if config.volume.is_some() && inventory.open_disks().is_empty() {
            return Err(error);
        }
        if inventory.open_disks().iter().any(|(_, open)| open.path == disk.path) {
            tracing::error!(%error, "starting without a part of a disk; remove the cause and restart the node");
        } else {
            tracing::error!(%error, "starting without a disk; the node will open it when it is available again");
        }
        inventory.add_unopened(disk, error.to_string());
    }
    Ok((shards, new_drives))
}

/// Lets the disks use each newer layout once the feature level rules out a downgrade to a release that
/// cannot open it.
pub(super) async fn allow_layouts(meta: MetaGroup, shards: ShardHandle) {
    let mut catalogue = meta.catalogue();
    let is_reached = catalogue.wait_for(|it| it.feature_level() >= FeatureLevel::V6).await.is_ok();
    if is_reached {
        // The reconciler reports a shard that has stopped.
        let _ = shards.each(|shard| async move { shard.allow_redirects() }).await;
    }
    let is_reached = catalogue.wait_for(|it| it.feature_level() >= FeatureLevel::V8).await.is_ok();
    if is_reached {
        let _ = shards.each(|shard| async move { shard.allow_fragments() }).await;
    }
}

/// Assigns disks to shards round-robin, given the ids of those that are formatted. The first shard
/// comes last, because it also renews the leases. A copy of a disk goes to the shard of the
/// original, so that the path that is listed first is the one that opens.
fn assign_shards(ids: &[Option<DiskId>], count: usize) -> Vec<usize> {
    let original = |at: usize| ids.iter().position(|id| id.is_some() && *id == ids[at]);
    (0..ids.len()).map(|at| count - 1 - original(at).unwrap_or(at) % count).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_is_a_shard_for_each_disk_within_the_limits_on_cpu_and_memory() {
        const GIB: u64 = 1 << 30;
        assert_eq!(default_count(8, 16, GIB), 8);
        assert_eq!(default_count(8, 3, GIB), 3);
        assert_eq!(default_count(8, 16, GIB / 8), 2);
        assert_eq!(default_count(8, 16, 0), 1);
    }

    #[test]
    fn disks_are_assigned_round_robin_and_a_copy_follows_its_original() {
        let id = |n| Some(DiskId::from_u128(n));
        assert_eq!(assign_shards(&[id(1), None, None, id(1), id(2)], 2), [1, 0, 1, 1, 1]);
    }
}
