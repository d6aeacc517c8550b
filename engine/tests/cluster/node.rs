//! Starts the shard of one node, on a real directory.

use holdfast_engine::runtime::{DiskParts, SetProposal, ShardHandle, ShardParts};
use holdfast_io::{BackendChoice, BootClock, BufPool, Clock as _, FaultDisk, open_disk};
use holdfast_replica::{DiskStore, DiskStoreOptions, FormatOptions, StoreError};
use holdfast_types::{DiskId, NodeId};
use std::path::Path;
use tempfile::TempDir;
use tokio::sync::mpsc;

pub(crate) fn scratch() -> TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap()
}

#[derive(Clone, Copy)]
pub(crate) struct Settings {
    pub(crate) backend: BackendChoice,
    pub(crate) faults: Option<&'static str>,
    pub(crate) pool_bytes: usize,
    /// The number of WAL segments, each of 4 MiB.
    pub(crate) segments: u32,
    pub(crate) capacity_bytes: Option<u64>,
    pub(crate) lease_ms: u64,
    pub(crate) shrink_after_ms: u64,
    pub(crate) min_replicas: u8,
    /// When the disk was locked, if that was earlier than the start.
    pub(crate) locked_ms: Option<u64>,
}

pub(crate) const SINGLE: Settings = Settings {
    backend: BackendChoice::Auto,
    faults: None,
    pool_bytes: 16 << 20,
    segments: 8,
    capacity_bytes: None,
    lease_ms: 1000,
    shrink_after_ms: 5000,
    min_replicas: 1,
    locked_ms: None,
};

pub(crate) const MEMBER: Settings = Settings {
    backend: BackendChoice::Threads,
    pool_bytes: 32 << 20,
    shrink_after_ms: 60_000,
    ..SINGLE
};

/// Opens the node's only disk, after formatting it if it is blank.
pub(crate) async fn spawn(
    root: &Path,
    node: NodeId,
    settings: Settings,
    proposals: mpsc::Sender<SetProposal>,
) -> (ShardHandle, DiskId) {
    let Settings { backend, segments, capacity_bytes, lease_ms, shrink_after_ms, .. } = settings;
    let (root, label) = (root.to_owned(), root.display().to_string());
    let build = move || -> Result<_, StoreError> {
        let pool = BufPool::new(settings.pool_bytes);
        let mut disk = open_disk(&root, backend, std::slice::from_ref(&pool)).unwrap();
        let options = DiskStoreOptions::new(16 << 20, 8 << 20, 4 << 20);
        let mut opened = DiskStore::open(&mut *disk, pool.clone(), options.clone());
        if matches!(opened, Err(StoreError::NotFormatted)) {
            let format = FormatOptions { segment_bytes: 4 << 20, segments, capacity_bytes };
            DiskStore::format(&mut *disk, &format)?;
            opened = DiskStore::open(&mut *disk, pool.clone(), options);
        }
        let (disk_store, recovery) = opened?;
        if let Some(faults) = settings.faults {
            disk = Box::new(FaultDisk::new(disk, faults.parse().unwrap()).unwrap());
        }
        let locked_ms = settings.locked_ms.unwrap_or(BootClock::default().now_ms());
        let disks = vec![DiskParts { label, disk, disk_store, recovery, locked_ms }];
        Ok(ShardParts { pool, disks, node, lease_ms, shrink_after_ms, poll_us: 50, proposals })
    };
    let shard = ShardHandle::spawn(vec![build]).await.unwrap();
    let disk = shard.status().await.unwrap().disks[0].disk;
    (shard, disk)
}
