//! Tracks a node's disks and their locks, and opens them on their shards.

mod prepare;

pub(crate) use prepare::{
    CandidateDisk, is_device_name, log_disk, prepare, prepare_all, prepare_known,
};
pub use prepare::{check_new_disk, check_path};

use self::prepare::PreparedDisk;
use crate::{
    DiskConfig, LogDisk, NodeError, StoreConfig, WalLayout, storage::disk_format, storage::wal_size,
};
use holdfast_engine::runtime::DiskParts;
use holdfast_io::{BackendChoice, BootClock, BufPool, Clock as _, DirLock, Disk, fault, limits};
use holdfast_meta::{Catalogue, ReplicaMember};
use holdfast_replica::{DiskStore, DiskStoreError, DiskStoreOptions, SpareSpace, WantedLog};
use holdfast_types::{DiskId, NodeId, ReplicaId, VolumeId};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Seek as _},
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

/// Registered buffer memory of a shard: the write-ahead log's frames in flight, the
/// payload cache and a few large requests fit without falling back to the heap.
const ARENA_BYTES: usize = 128 << 20;
/// All arenas together use at most the process's memory limit divided by this.
const ARENA_DIVISOR: u64 = 8;
/// Each disk's payload cache is limited to the arena size divided by this. The cache serves reads
/// of data that was just written, and saves apply passes from reading the log. Requests in flight
/// need the rest of the arena.
const PAYLOAD_DIVISOR: usize = 2;
/// By default, all map caches together are limited to the process's memory limit divided by this.
const MAP_CACHE_DIVISOR: u64 = 16;

/// The size of the buffer arena of each of `shards` shards on this machine. Each disk registers
/// that of its shard with io_uring.
#[must_use]
pub fn arena_bytes(shards: usize) -> usize {
    let budget = limits::memory().map(|limit| (limit.bytes / ARENA_DIVISOR) as usize / shards);
    budget.unwrap_or(ARENA_BYTES).min(ARENA_BYTES)
}

/// The default limit of the map cache of one of `disks` disks. It is at least half an arena, because
/// the cache also bounds the map pages that an apply pass can change between checkpoints.
fn default_map_cache_bytes(memory_bytes: u64, disks: usize, arena_bytes: usize) -> u64 {
    (memory_bytes / MAP_CACHE_DIVISOR / disks as u64).max(arena_bytes as u64 / 2)
}

/// The control plane's state for each disk, which complements the shards' status. Cloned handles
/// share the same state.
#[derive(Clone, Default)]
pub(crate) struct DiskInventory {
    disks: Arc<Mutex<BTreeMap<DiskId, InventoryEntry>>>,
    unopened: Arc<Mutex<Vec<UnopenedDisk>>>,
    /// The number of disks that the node started with.
    expected: usize,
}

/// A disk that could not be opened at the start.
#[derive(Clone)]
pub(crate) struct UnopenedDisk {
    pub(crate) config: DiskConfig,
    pub(crate) cause: String,
}

/// An open disk.
struct InventoryEntry {
    config: DiskConfig,
    /// Why the next start could not open the disk, although it may still serve.
    fault: Option<String>,
    capacity_bytes: u64,
    open_took: Duration,
    /// Why the cluster rejected the disk, if it did.
    unregistered: Option<String>,
    /// Whether the disk is being removed, in which case it must not be registered again.
    leaving: bool,
    _lock: Option<DirLock>,
}

impl DiskInventory {
    /// Creates the inventory of a node that starts with `expected` disks.
    pub(crate) fn expecting(expected: usize) -> Self {
        Self { expected, ..Self::default() }
    }

    /// Returns a disk's data capacity in bytes, and the time that it took to open.
    pub(crate) fn capacity_and_open_time(&self, disk: DiskId) -> Option<(u64, Duration)> {
        self.disks.lock().get(&disk).map(|held| (held.capacity_bytes, held.open_took))
    }

    /// Sets or clears the reason why the cluster rejected a disk, and returns whether it changed.
    pub(crate) fn set_unregistered(&self, disk: DiskId, why: Option<String>) -> bool {
        match self.disks.lock().get_mut(&disk) {
            Some(held) if held.unregistered != why => {
                held.unregistered = why;
                true
            }
            _ => false,
        }
    }

    /// Why the cluster rejected a disk, if it did.
    pub(crate) fn unregistered(&self, disk: DiskId) -> Option<String> {
        self.disks.lock().get(&disk).and_then(|held| held.unregistered.clone())
    }

    /// Marks or unmarks a disk as being removed.
    pub(crate) fn set_leaving(&self, disk: DiskId, leaving: bool) {
        if let Some(held) = self.disks.lock().get_mut(&disk) {
            held.leaving = leaving;
        }
    }

    /// Whether a disk is being removed or is already closed. A caller with a slightly stale status
    /// may ask about a closed disk.
    pub(crate) fn is_leaving(&self, disk: DiskId) -> bool {
        self.disks.lock().get(&disk).is_none_or(|held| held.leaving)
    }

    /// Forgets a closed disk, and releases its directory lock.
    pub(crate) fn remove(&self, disk: DiskId) {
        self.disks.lock().remove(&disk);
    }

    /// Why the next start could not open a disk that is open now.
    pub(crate) fn fault(&self, disk: DiskId) -> Option<String> {
        self.disks.lock().get(&disk).and_then(|held| held.fault.clone())
    }

    pub(crate) fn set_fault(&self, disk: DiskId, fault: Option<String>) {
        self.disks.lock().entry(disk).and_modify(|held| held.fault = fault);
    }

    pub(crate) fn set_capacity(&self, disk: DiskId, bytes: u64) {
        self.disks.lock().entry(disk).and_modify(|held| held.capacity_bytes = bytes);
    }

    pub(crate) fn open_disks(&self) -> Vec<(DiskId, DiskConfig)> {
        self.disks.lock().iter().map(|(disk, held)| (*disk, held.config.clone())).collect()
    }

    /// The disks that could not be opened at the start and have not come back.
    pub(crate) fn unopened(&self) -> Vec<UnopenedDisk> {
        self.unopened.lock().clone()
    }

    /// Records a disk that could not be opened at the start.
    pub(crate) fn add_unopened(&self, config: DiskConfig, cause: String) {
        self.unopened.lock().push(UnopenedDisk { config, cause });
    }

    /// Stops waiting for the disk at `path`.
    pub(crate) fn forget_unopened(&self, path: &Path) {
        self.unopened.lock().retain(|disk| disk.config.path != path);
    }

    fn add(&self, disk: DiskId, prepared: PreparedDisk, capacity_bytes: u64, open_took: Duration) {
        let PreparedDisk { config, lock: _lock, .. } = prepared;
        self.forget_unopened(&config.path);
        let (fault, unregistered, leaving) = (None, None, false);
        let held = InventoryEntry {
            config,
            fault,
            capacity_bytes,
            open_took,
            unregistered,
            leaving,
            _lock,
        };
        self.disks.lock().insert(disk, held);
    }
}

/// Formats a disk that is blank or may be overwritten, and leaves a formatted disk unchanged. This
/// can block for seconds, during which a shard would serve no I/O.
pub(crate) fn format_if_needed(
    prepared: &PreparedDisk,
    store: &StoreConfig,
) -> Result<(), NodeError> {
    let path = &prepared.config.path;
    let open_failed = |source| NodeError::DiskOpen { path: path.clone(), source };
    // The buffers that could be registered belong to the shard, so none are registered here.
    let backend = match store.backend {
        BackendChoice::Uring => BackendChoice::UringUnregistered,
        other => other,
    };
    let mut disk = holdfast_io::open_disk(path, backend, &[]).map_err(open_failed)?;
    let log = DiskSize::of(&prepared.config).map_err(open_failed)?.log(store);
    match disk_format::format(&mut *disk, &prepared.config, log, &store.overwrite) {
        Ok(()) | Err(DiskStoreError::AlreadyFormatted) => Ok(()),
        Err(source) => Err(NodeError::Disk { path: path.clone(), source }),
    }
}

/// The capacity and free space that are available to a disk.
pub(crate) struct DiskSize {
    pub(crate) capacity_bytes: u64,
    free_bytes: u64,
    /// The size of a device; `None` for a directory.
    pub(crate) device_bytes: Option<u64>,
}

impl DiskSize {
    /// Measures a block device, or the file system that contains a directory.
    pub(crate) fn of(config: &DiskConfig) -> io::Result<Self> {
        let is_directory = config.path.is_dir();
        let (size_bytes, free_bytes) = match is_directory {
            true => size_and_free(&config.path)?,
            false => {
                let bytes = std::fs::File::open(&config.path)?.seek(io::SeekFrom::End(0))?;
                (bytes, bytes)
            }
        };
        let most = config.capacity_bytes.unwrap_or(u64::MAX);
        let device_bytes = (!is_directory).then_some(size_bytes);
        Ok(Self { capacity_bytes: size_bytes.min(most), free_bytes, device_bytes })
    }

    /// The configured WAL layout, or else the default for this size.
    fn log(&self, store: &StoreConfig) -> WalLayout {
        store.log.unwrap_or_else(|| WalLayout::for_disk(self.capacity_bytes, self.free_bytes))
    }
}

/// Returns the total and free bytes of the file system that contains `directory`.
pub(crate) fn size_and_free(directory: &Path) -> io::Result<(u64, u64)> {
    let fs = rustix::fs::statvfs(directory)?;
    let bytes = |blocks: u64| blocks.saturating_mul(fs.f_frsize);
    Ok((bytes(fs.f_blocks), bytes(fs.f_bavail)))
}

/// Requests the WAL layout and location that the configuration calls for.
fn reconfigure_wal(
    disk_store: &mut DiskStore,
    disk: &mut dyn Disk,
    store: &StoreConfig,
    log_disk: Option<&LogDisk>,
    extent: &DiskSize,
) -> Result<(), DiskStoreError> {
    let (segment_bytes, segments) = disk_store.log_shape();
    let held = WalLayout { segment_bytes, segments };
    let log_disk = log_disk.filter(|log_disk| !log_disk.leave);
    let free_bytes = match log_disk {
        Some(log_disk) => size_and_free(&log_disk.path).map_or(0, |(_, free)| free),
        None => extent.free_bytes,
    };
    let wanted = DiskSize { free_bytes, ..*extent }.log(store);
    let moves = disk_store.wal_on_dedicated_disk() != log_disk.is_some();
    let is_wanted = moves || store.log.is_some() || wanted.is_worth_resizing(held.bytes());
    let WalLayout { segment_bytes, segments } = if is_wanted { wanted } else { held };
    let (apart, once_used) = (log_disk.is_some(), store.log.is_none() && !moves);
    disk_store.shape_log(disk, &WantedLog { segment_bytes, segments, apart, once_used })
}

/// Opens a disk on the shard's thread; formats it if it is blank.
pub(crate) fn open(
    prepared: PreparedDisk,
    store: &StoreConfig,
    pool: &BufPool,
    inventory: &DiskInventory,
) -> Result<DiskParts, NodeError> {
    let config = &prepared.config;
    let path: PathBuf = config.path.clone();
    let open_failed = |source| NodeError::DiskOpen { path: path.clone(), source };
    let began = Instant::now();
    let extent = DiskSize::of(config).map_err(open_failed)?;
    let pools = [pool.clone()];
    // Continue without an unavailable log disk. The open then fails only if this disk's WAL is
    // there.
    let log_disk = prepare::log_disk(store).unwrap_or_else(|error| {
        tracing::warn!(path = %path.display(), %error, "opening a disk without the log disk");
        None
    });
    let log_path = log_disk.map(|log_disk| &*log_disk.path);
    let disk = holdfast_io::open_disk_with_log(&path, log_path, store.backend, &pools);
    let mut disk = disk.map_err(open_failed)?;
    // The disk is locked by now: a directory since it was prepared, and a device since it was
    // opened.
    let locked_ms = BootClock::default().now_ms();
    if let Some(faults) = &store.fault {
        let faults = fault::FaultConfig::parse(faults)
            .map_err(|reason| open_failed(io::Error::new(io::ErrorKind::InvalidInput, reason)))?;
        tracing::warn!(?faults, "injecting faults below the store");
        disk = Box::new(fault::FaultDisk::new(disk, faults).map_err(open_failed)?);
    }
    let arena_bytes = pool.stats().arena_bytes;
    let map_cache_bytes = store.map_cache_bytes.unwrap_or_else(|| {
        let memory_bytes = limits::memory().map_or(0, |limit| limit.bytes);
        let disks = inventory.expected.max(inventory.disks.lock().len() + 1);
        default_map_cache_bytes(memory_bytes, disks, arena_bytes)
    });
    let options = || DiskStoreOptions {
        unapplied_bytes_max: store.unapplied_bytes_max.unwrap_or(wal_size::UNAPPLIED_BYTES_MAX),
        payload_cache_bytes: (arena_bytes / PAYLOAD_DIVISOR) as u64,
        map_cache_bytes,
        spare: SpareSpace::default(),
        slots_bytes_max: DiskStoreOptions::SLOTS_BYTES,
    };
    let unusable = |source| NodeError::Disk { path: path.clone(), source };
    let opened = match DiskStore::open(&mut *disk, pool.clone(), options()) {
        Err(DiskStoreError::NotFormatted) if prepared.may_format => {
            let log = extent.log(store);
            disk_format::format(&mut *disk, config, log, &store.overwrite).map_err(unusable)?;
            DiskStore::open(&mut *disk, pool.clone(), options())
        }
        other => other,
    };
    let (mut disk_store, recovery) = opened.map_err(unusable)?;
    if inventory.capacity_and_open_time(disk_store.disk_id()).is_some() {
        return Err(NodeError::DuplicateDisk { path, disk: disk_store.disk_id() });
    }
    if let Some(device_bytes) = extent.device_bytes {
        disk_store.enlarge(device_bytes, config.capacity_bytes);
    }
    // A failure is not fatal, because even a full disk must open.
    if let Err(error) = reconfigure_wal(&mut disk_store, &mut *disk, store, log_disk, &extent) {
        tracing::warn!(path = %path.display(), %error, "cannot reconfigure the write-ahead log; it keeps its size");
    }
    let took = began.elapsed();
    tracing::info!(
        disk = %disk_store.disk_id(), path = %path.display(), backend = disk.describe(),
        took_ms = took.as_millis() as u64, records = recovery.records,
        wal_bytes = recovery.wal_bytes, end = recovery.end, suspect = recovery.suspect, "disk open"
    );
    if disk.describe().contains("io_uring is refused") {
        tracing::warn!(
            path = %path.display(),
            "io_uring is refused, so this disk uses a thread pool, which is equally safe but \
             slower. For io_uring, a container needs a seccomp profile that allows it (the \
             chart has one), and a host needs kernel.io_uring_disabled=0"
        );
    }
    if let Some(warning) = disk.warning() {
        tracing::warn!(disk = %disk_store.disk_id(), path = %path.display(), "{warning}");
    }
    inventory.add(disk_store.disk_id(), prepared, extent.capacity_bytes, took);
    Ok(DiskParts { label: path.display().to_string(), disk, disk_store, recovery, locked_ms })
}

/// The volumes that have a replica on this node in the catalogue, but not in `held`.
pub(crate) fn volumes_with_missing_replicas(
    catalogue: &Catalogue,
    me: NodeId,
    held: &BTreeSet<ReplicaId>,
) -> Vec<VolumeId> {
    let missing = |copy: &ReplicaMember| copy.node == me && !held.contains(&copy.replica);
    let away = catalogue.volumes_on(me).filter(|volume| volume.set.all().any(missing));
    away.map(|volume| volume.id).collect()
}

/// Opens a disk at startup, on its shard's thread.
pub(crate) fn open_candidate(
    candidate: CandidateDisk,
    store: &StoreConfig,
    pool: &BufPool,
    inventory: &DiskInventory,
) -> Result<DiskParts, NodeError> {
    let prepared = candidate.prepared?;
    // Formatting comes first, because another cluster's disk would otherwise open without being
    // overwritten.
    if prepared.may_format && !store.overwrite.is_empty() {
        format_if_needed(&prepared, store)?;
    }
    open(prepared, store, pool, inventory)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn map_caches_share_a_sixteenth_of_the_memory_and_get_at_least_half_an_arena() {
        assert_eq!(default_map_cache_bytes(64 << 30, 1, ARENA_BYTES), 4 << 30);
        assert_eq!(default_map_cache_bytes(64 << 30, 8, ARENA_BYTES), 512 << 20);
        assert_eq!(default_map_cache_bytes(2 << 30, 8, ARENA_BYTES), 64 << 20);
        assert_eq!(default_map_cache_bytes(256 << 20, 2, 32 << 20), 16 << 20);
    }

    #[test]
    fn a_closed_disk_is_not_registered_from_a_stale_status() {
        let (inventory, disk) = (DiskInventory::default(), DiskId::from_u128(1));
        let config = DiskConfig { path: PathBuf::new(), capacity_bytes: None };
        inventory.add(
            disk,
            PreparedDisk { config, lock: None, may_format: false },
            0,
            Duration::ZERO,
        );
        assert!(!inventory.is_leaving(disk));
        inventory.remove(disk);
        inventory.set_leaving(disk, false);
        assert!(inventory.is_leaving(disk));
    }
}
