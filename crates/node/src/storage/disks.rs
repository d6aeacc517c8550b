//! A node's disks: whose they are, that one process at a time uses them, and how a
//! shard opens them.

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
use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Seek as _},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

/// Registered buffer memory of a shard: the write-ahead log's frames in flight, the
/// payload cache and a few large requests fit without falling back to the heap.
const ARENA_BYTES: usize = 128 << 20;
/// Where the process may use little memory, the arenas together are one part of it in so many.
const ARENA_SHARE: u64 = 8;
/// Payload of unapplied records is kept in memory for each disk up to one part of the arena in so
/// many: what was just written and is read at once. The log always has more than that, and requests
/// in flight need the room.
const PAYLOAD_SHARE: usize = 8;
/// Map pages are kept up to as many bytes as one part of the arena in so many: at 64 MiB these are
/// the maps of about 46 GiB of mapped data.
const CACHE_SHARE: usize = 2;

/// The size of the buffer arena of each of `shards` shards on this machine. Each disk registers
/// that of its shard with io_uring.
#[must_use]
pub fn arena_bytes(shards: usize) -> usize {
    let share = limits::memory().map(|limit| (limit.bytes / ARENA_SHARE) as usize / shards);
    share.unwrap_or(ARENA_BYTES).min(ARENA_BYTES)
}

/// What is known of a node's disks beside what the shard says. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct DiskInventory {
    disks: Arc<Mutex<BTreeMap<DiskId, InventoryEntry>>>,
    unopened: Arc<Mutex<Vec<UnopenedDisk>>>,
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
    /// Why the next start could not open it, although it may still serve.
    fault: Option<String>,
    capacity_bytes: u64,
    open_took: Duration,
    /// Why the cluster does not know it, if so.
    unregistered: Option<String>,
    /// It is being taken out of use: the catalogue is not told of it meanwhile.
    leaving: bool,
    _lock: Option<DirLock>,
}

impl DiskInventory {
    fn entries(&self) -> MutexGuard<'_, BTreeMap<DiskId, InventoryEntry>> {
        self.disks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What data may take on a disk at most, and how long opening it took.
    pub(crate) fn capacity_and_open_time(&self, disk: DiskId) -> Option<(u64, Duration)> {
        self.entries().get(&disk).map(|held| (held.capacity_bytes, held.open_took))
    }

    /// Says why the cluster does not take a disk, or that it did. Whether that is news.
    pub(crate) fn set_unregistered(&self, disk: DiskId, why: Option<String>) -> bool {
        match self.entries().get_mut(&disk) {
            Some(held) if held.unregistered != why => {
                held.unregistered = why;
                true
            }
            _ => false,
        }
    }

    /// Why the cluster does not take a disk.
    pub(crate) fn unregistered(&self, disk: DiskId) -> Option<String> {
        self.entries().get(&disk).and_then(|held| held.unregistered.clone())
    }

    /// A disk is being taken out of use, or is not any more.
    pub(crate) fn set_leaving(&self, disk: DiskId, leaving: bool) {
        if let Some(held) = self.entries().get_mut(&disk) {
            held.leaving = leaving;
        }
    }

    /// Whether a disk is being taken out of use, or has been: who saw it open a moment ago may
    /// ask after it is closed.
    pub(crate) fn is_leaving(&self, disk: DiskId) -> bool {
        self.entries().get(&disk).is_none_or(|held| held.leaving)
    }

    /// A disk is closed.
    pub(crate) fn remove(&self, disk: DiskId) {
        self.entries().remove(&disk);
    }

    /// Why the next start could not open a disk that is open now.
    pub(crate) fn fault(&self, disk: DiskId) -> Option<String> {
        self.entries().get(&disk).and_then(|held| held.fault.clone())
    }

    pub(crate) fn set_fault(&self, disk: DiskId, fault: Option<String>) {
        self.entries().entry(disk).and_modify(|held| held.fault = fault);
    }

    pub(crate) fn set_capacity(&self, disk: DiskId, bytes: u64) {
        self.entries().entry(disk).and_modify(|held| held.capacity_bytes = bytes);
    }

    pub(crate) fn open_disks(&self) -> Vec<(DiskId, DiskConfig)> {
        self.entries().iter().map(|(disk, held)| (*disk, held.config.clone())).collect()
    }

    /// The disks that could not be opened at the start and have not come back.
    pub(crate) fn unopened(&self) -> Vec<UnopenedDisk> {
        self.lock_unopened().clone()
    }

    /// Records a disk that could not be opened at the start.
    pub(crate) fn add_unopened(&self, config: DiskConfig, cause: String) {
        self.lock_unopened().push(UnopenedDisk { config, cause });
    }

    /// Stops waiting for the disk at `path`.
    pub(crate) fn forget_unopened(&self, path: &Path) {
        self.lock_unopened().retain(|disk| disk.config.path != path);
    }

    fn lock_unopened(&self) -> MutexGuard<'_, Vec<UnopenedDisk>> {
        self.unopened.lock().unwrap_or_else(PoisonError::into_inner)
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
        self.entries().insert(disk, held);
    }
}

/// Lays a disk out that is blank, or that may be overwritten. Takes seconds: a shard that did it
/// would serve nothing meanwhile. Leaves one that is laid out as it is. Blocks.
pub(crate) fn format_if_needed(
    prepared: &PreparedDisk,
    store: &StoreConfig,
) -> Result<(), NodeError> {
    let path = &prepared.config.path;
    let open_failed = |source| NodeError::DiskOpen { path: path.clone(), source };
    // The buffers that could be registered are the shard's.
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

/// Bytes that there are for a disk, and how many of them are free.
pub(crate) struct DiskSize {
    pub(crate) capacity_bytes: u64,
    free_bytes: u64,
    /// The size of a device; `None` for a directory.
    pub(crate) device_bytes: Option<u64>,
}

impl DiskSize {
    /// Of the file system that a directory is in, or of a device.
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

    /// The shape that the disk's log is to have.
    fn log(&self, store: &StoreConfig) -> WalLayout {
        store.log.unwrap_or_else(|| WalLayout::for_disk(self.capacity_bytes, self.free_bytes))
    }
}

/// Bytes of the file system that a directory is in, and how many are free.
pub(crate) fn size_and_free(directory: &Path) -> io::Result<(u64, u64)> {
    let fs = rustix::fs::statvfs(directory)?;
    let bytes = |blocks: u64| blocks.saturating_mul(fs.f_frsize);
    Ok((bytes(fs.f_blocks), bytes(fs.f_bavail)))
}

/// Has a disk's log take the shape that it is to have, and go where it is to be.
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
    let moves = disk_store.log_is_apart() != log_disk.is_some();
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
    // Only a disk whose log is on the log disk fails without it.
    let log_disk = prepare::log_disk(store).unwrap_or_else(|error| {
        tracing::warn!(path = %path.display(), %error, "opening a disk without the log disk");
        None
    });
    let log_path = log_disk.map(|log_disk| &*log_disk.path);
    let disk = holdfast_io::open_disk_with_log(&path, log_path, store.backend, &pools);
    let mut disk = disk.map_err(open_failed)?;
    // A directory was locked when it was prepared, a device just now.
    let locked_ms = BootClock::default().now_ms();
    if let Some(faults) = &store.fault {
        let faults = fault::FaultConfig::parse(faults)
            .map_err(|reason| open_failed(io::Error::new(io::ErrorKind::InvalidInput, reason)))?;
        tracing::warn!(?faults, "injecting faults below the store");
        disk = Box::new(fault::FaultDisk::new(disk, faults).map_err(open_failed)?);
    }
    let arena_bytes = pool.stats().arena_bytes;
    let options = || DiskStoreOptions {
        unapplied_bytes_max: store.unapplied_bytes_max.unwrap_or(wal_size::UNAPPLIED_BYTES_MAX),
        payload_cache_bytes: (arena_bytes / PAYLOAD_SHARE) as u64,
        map_cache_bytes: (arena_bytes / CACHE_SHARE) as u64,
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
    // A disk that is full, too, has to open.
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

/// Volumes of which the catalogue has a replica on this node that is not among those `held`.
pub(crate) fn volumes_with_missing_replicas(
    catalogue: &Catalogue,
    me: NodeId,
    held: &BTreeSet<ReplicaId>,
) -> Vec<VolumeId> {
    let missing = |copy: &ReplicaMember| copy.node == me && !held.contains(&copy.replica);
    let away = catalogue.volumes_on(me).filter(|volume| volume.set.all().any(missing));
    away.map(|volume| volume.id).collect()
}

/// Opens a disk of the node's start on its shard's thread.
pub(crate) fn open_candidate(
    candidate: CandidateDisk,
    store: &StoreConfig,
    pool: &BufPool,
    inventory: &DiskInventory,
) -> Result<DiskParts, NodeError> {
    let prepared = candidate.prepared?;
    // Another cluster's disk would be opened as it is.
    if prepared.may_format && !store.overwrite.is_empty() {
        format_if_needed(&prepared, store)?;
    }
    open(prepared, store, pool, inventory)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_that_was_closed_is_not_registered_by_who_saw_it_open() {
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
