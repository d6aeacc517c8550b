//! Reports each disk's free space, including the file system space that the disk can grow into.

use crate::disks::size_and_free;
use holdfast_engine::runtime::{ShardGone, ShardHandle};
use holdfast_meta::repair_controller::DiskUtilization;
use holdfast_replica::DiskSpace;
use holdfast_types::{DiskId, DriveId, ReplicaId, StripeId, size};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::{sync::Semaphore, task::spawn_blocking, time::timeout};

/// The timeout for `statvfs`. A file system that hangs counts as having no free space.
pub const FILE_SYSTEM_MAX: Duration = Duration::from_millis(500);

/// A disk's space usage.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpaceReport<Id = DiskId> {
    pub disk: Id,
    pub used_bytes: u64,
    /// The space available for data, including growth into the underlying file system.
    pub free_bytes: u64,
    /// The data of each replica. Release 0.5 reports an estimate.
    pub replicas: Vec<(ReplicaId, u64)>,
}

impl<Id> SpaceReport<Id> {
    /// The part of the disk's capacity that is neither used nor free.
    pub fn other_bytes(&self, capacity_bytes: u64) -> u64 {
        capacity_bytes.saturating_sub(self.used_bytes).saturating_sub(self.free_bytes)
    }

    pub fn space(&self) -> DiskUtilization {
        DiskUtilization { used_bytes: self.used_bytes, free_bytes: self.free_bytes }
    }
}

/// Reports each working disk, with all its replicas or `only` those of some volumes.
pub async fn of_disks(
    shard: &ShardHandle,
    only: Option<Vec<StripeId>>,
) -> Result<Vec<SpaceReport>, ShardGone> {
    let disks = shard.gather(move |shard| shard.space(only.as_deref())).await?;
    // The measurements run concurrently, so that the timeouts of hung file systems do not add up.
    let measure = |(disk, path, space): (DiskId, String, DiskSpace)| async move {
        let growth_bytes =
            space.growth_bytes.min(file_system_free_bytes(path.into()).await.unwrap_or(0));
        SpaceReport {
            disk,
            used_bytes: space.used_bytes,
            free_bytes: space.free_bytes.saturating_add(growth_bytes),
            replicas: space.replicas,
        }
    };
    Ok(futures_util::future::join_all(disks.into_iter().map(measure)).await)
}

/// Reports each working drive, without its replicas.
pub async fn of_drives(shard: &ShardHandle) -> Result<Vec<SpaceReport<DriveId>>, ShardGone> {
    Ok(by_drive(of_disks(shard, Some(Vec::new())).await?))
}

/// The utilisation of each part, with the used bytes of its whole drive.
pub fn utilizations(parts: &[SpaceReport]) -> BTreeMap<DiskId, DiskUtilization> {
    let mut used = BTreeMap::<_, u64>::new();
    parts.iter().for_each(|it| *used.entry(it.disk.drive()).or_default() += it.used_bytes);
    let space =
        |it: &SpaceReport| DiskUtilization { used_bytes: used[&it.disk.drive()], ..it.space() };
    parts.iter().map(|it| (it.disk, space(it))).collect()
}

/// Combines the reports of each drive's parts. Each of them counts the drive's pool as free.
pub fn by_drive(mut parts: Vec<SpaceReport>) -> Vec<SpaceReport<DriveId>> {
    parts.sort_by_key(|part| part.disk);
    let sum = |parts: &[SpaceReport]| SpaceReport {
        disk: parts[0].disk.drive(),
        used_bytes: parts.iter().map(|it| it.used_bytes).sum(),
        free_bytes: parts.iter().map(|it| it.free_bytes).max().unwrap_or(0),
        replicas: parts.iter().flat_map(|it| &it.replicas).copied().collect(),
    };
    parts.chunk_by(|a, b| a.disk.drive() == b.disk.drive()).map(sum).collect()
}

/// The free bytes of a disk's file system. A block device has no such limit, and returns
/// `u64::MAX`. A file system that hangs returns `None`.
pub async fn file_system_free_bytes(path: PathBuf) -> Option<u64> {
    let measure = |path: &Path| match path.metadata() {
        Ok(found) if !found.is_dir() => u64::MAX,
        _ => size_and_free(path).map_or(0, |(_, free)| free),
    };
    in_time(path, measure).await
}

/// Runs one measurement of a path at a time, so that a hung file system takes one thread and not the
/// whole pool. Further callers also wait for [`FILE_SYSTEM_MAX`], by which the trash recognises a timeout.
async fn in_time(
    path: PathBuf,
    measure: impl FnOnce(&Path) -> u64 + Send + 'static,
) -> Option<u64> {
    static TURNS: Mutex<BTreeMap<PathBuf, Arc<Semaphore>>> = Mutex::new(BTreeMap::new());
    let turns =
        TURNS.lock().entry(path.clone()).or_insert_with(|| Arc::new(Semaphore::new(1))).clone();
    let asked = async move {
        let turn = turns.acquire_owned().await.ok()?;
        let measured = spawn_blocking(move || {
            let _turn = turn;
            measure(&path)
        });
        measured.await.ok()
    };
    timeout(FILE_SYSTEM_MAX, asked).await.ok()?
}

/// Names snapshots as the cause of a disk's lack of space, if they hold a tenth of its data or more.
pub fn blame_snapshots(used_bytes: u64, snapshot_bytes: u64) -> Option<String> {
    (snapshot_bytes > 0 && snapshot_bytes >= used_bytes / 10).then(|| {
        format!(
            "snapshots hold {} of the {} in use; delete some to free space (holdfast \
             snapshot list --usage)",
            size::show(snapshot_bytes),
            size::show(used_bytes)
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_hung_file_system_takes_one_thread() {
        let (_release, held) = std::sync::mpsc::channel::<u64>();
        assert_eq!(in_time("hung".into(), move |_| held.recv().unwrap_or(1)).await, None);
        let began = std::time::Instant::now();
        assert_eq!(in_time("hung".into(), |_| 1).await, None);
        assert!(began.elapsed() >= FILE_SYSTEM_MAX);
    }
}
