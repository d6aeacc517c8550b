//! Formats a node's disks, and opens them on their shards.

mod contents;
mod deadline;
mod division;
pub mod ephemeral;
mod inventory;
pub mod prepare;
mod probe;
mod setup;
pub mod wiped;

pub use contents::{Contents, device_capacity_bytes};
pub use division::{parts_of_new, planned_parts};
pub use inventory::{DiskInventory, UnopenedDisk};
pub use prepare::{
    CandidateDisk, check_new_disk, check_path, drive_without_first_part, has_vanished, log_disk,
    prepare, prepare_all, prepare_known, signatures,
};
pub(crate) use prepare::{PreparedDrive, is_device_name};
pub use probe::{await_answer, touch};

use crate::{
    config::{DiskConfig, LogDisk, StoreConfig, WalLayout},
    disk_format,
    error::NodeError,
    memory::{MemoryBudget, tracking_share},
    wal_size::FREE_FRACTION,
};
use holdfast_engine::runtime::{DiskChangeError, DiskParts, ShardHandle};
use holdfast_io::{BackendChoice, BootClock, BufPool, Clock as _, Disk, fault};
use holdfast_meta::{Catalogue, ReplicaMember};
use holdfast_replica::{
    DiskStore, DiskStoreOptions, SpareSpace, StoreError, WantedLog, disk_ids_at,
    drive_of_further_parts,
};
use holdfast_types::{DriveId, NodeId, ReplicaId, StripeId};
use prepare::PreparedDisk;
use std::{
    collections::BTreeSet,
    io::{self, Seek as _},
    path::{Path, PathBuf},
    sync::Arc,
    time::Instant,
};

/// Each disk's payload cache is limited to the arena size divided by this. The cache serves reads
/// of data that was just written, and saves apply passes from reading the log. Requests in flight
/// need the rest of the arena.
const PAYLOAD_DIVISOR: usize = 2;
const NO_SUPERBLOCKS: &str = "a part has lost both of its superblocks";

/// Formats a disk that is blank or may be overwritten, and leaves a formatted disk unchanged. This
/// can block for seconds, during which a shard would serve no I/O.
pub fn format_if_needed(
    prepared: &PreparedDisk,
    store: &StoreConfig,
    parts: u8,
) -> Result<(), NodeError> {
    let path = &prepared.config.path;
    let damaged = |cause| NodeError::DamagedPart { path: path.clone(), cause };
    // A new first part would cut off the parts in the subdirectories.
    if path.is_dir() && drive_of_further_parts(path).is_some() {
        return match drive_without_first_part(path) {
            Some(_) => Err(damaged(NO_SUPERBLOCKS.to_owned())),
            None => Ok(()),
        };
    }
    let open_failed = |source| NodeError::DiskOpen { path: path.clone(), source };
    // The buffers that could be registered belong to the shard, so none are registered here.
    let backend = match store.backend {
        BackendChoice::Uring => BackendChoice::UringUnregistered,
        other => other,
    };
    let log = DiskSize::of(&prepared.config).map_err(open_failed)?.log(store, parts.into());
    let _watch = setup::watch("formatting", path);
    let formatted = match parts {
        1 => {
            let mut disk = holdfast_io::open_disk(path, backend, &[]).map_err(open_failed)?;
            disk_format::format(&mut *disk, &prepared.config, log, &store.overwrite)
        }
        _ => disk_format::format_divided(parts, &prepared.config, log, &store.overwrite),
    };
    match formatted {
        Ok(()) | Err(StoreError::AlreadyFormatted) => Ok(()),
        Err(source @ StoreError::Occupied { .. }) if drive_without_first_part(path).is_some() => {
            Err(damaged(source.to_string()))
        }
        Err(source) => Err(NodeError::Disk { path: path.clone(), source: source.into() }),
    }
}

/// The capacity and free space that are available to a disk.
pub struct DiskSize {
    pub capacity_bytes: u64,
    pub free_bytes: u64,
    /// The size of a device; `None` for a directory.
    pub device_bytes: Option<u64>,
}

impl DiskSize {
    /// Measures a block device, or the file system that contains a directory.
    pub fn of(config: &DiskConfig) -> io::Result<Self> {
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

    /// The WAL layout for each of `parts`: its share of the configured one, or else the default.
    fn log(&self, store: &StoreConfig, parts: u64) -> WalLayout {
        store.log.map_or_else(
            || WalLayout::for_part(self.capacity_bytes, self.free_bytes, parts),
            |log| log.divided(parts),
        )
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
) -> Result<(), StoreError> {
    let (segment_bytes, segments) = disk_store.log_shape();
    let held = WalLayout { segment_bytes, segments };
    let log_disk = log_disk.filter(|log_disk| !log_disk.leave);
    let parts = disk_store.disk_id().drive().parts().len() as u64;
    let free_bytes = match log_disk {
        Some(log_disk) => size_and_free(&log_disk.path).map_or(0, |(_, free)| free),
        // A log that returns may have all the space that was kept for it.
        None => extent.free_bytes.max(disk_store.reserved_log_bytes(disk) * parts * FREE_FRACTION),
    };
    let wanted = DiskSize { free_bytes, ..*extent }.log(store, parts);
    let moves = disk_store.wal_on_dedicated_disk() != log_disk.is_some();
    let is_wanted = moves
        || store.log.is_some()
        || wanted.is_worth_resizing(held.bytes())
        || held.is_oversized_for(parts);
    let WalLayout { segment_bytes, segments } = if is_wanted { wanted } else { held };
    let (apart, once_used) = (log_disk.is_some(), store.log.is_none() && !moves);
    let drive_bytes = extent.device_bytes.unwrap_or(extent.capacity_bytes);
    disk_store
        .shape_log(disk, &WantedLog { segment_bytes, segments, apart, once_used, drive_bytes })
}

/// Opens one part of a drive on its shard's thread. A blank disk is formatted as a whole.
pub fn open(
    drive: &Arc<PreparedDrive>,
    index: usize,
    store: &StoreConfig,
    pool: &BufPool,
    inventory: &DiskInventory,
) -> Result<DiskParts, NodeError> {
    let (prepared, parts) = (&drive.disk, drive.parts.parts() as u64);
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
    let disk = drive.parts.open(index, log_path, store.backend, &pools);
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
    let (budget, drives) = (MemoryBudget::of_this_process(), inventory.count_with(drive) as u64);
    let map_cache_bytes =
        store.map_cache_bytes.map_or(budget.map_cache_bytes(drives, parts), |bytes| bytes / parts);
    let unapplied_bytes_max = match store.unapplied_bytes_max {
        Some(bytes) => (bytes / parts).max(bytes.min(1 << 20)),
        None => budget.unapplied_bytes(drives, parts),
    };
    let options = || DiskStoreOptions {
        unapplied_bytes_max,
        payload_cache_bytes: (arena_bytes / PAYLOAD_DIVISOR) as u64,
        map_cache_bytes,
        spare: SpareSpace::default(),
        slots_bytes_max: DiskStoreOptions::SLOTS_BYTES,
    };
    let unusable = |source| NodeError::Disk { path: path.clone(), source: Box::new(source) };
    let recovered = deadline::unless_hung(&mut *disk, deadline::SILENCE_MAX, |disk| {
        drive.parts.recover(disk, pool, options())
    });
    let recovered = match recovered {
        Ok(recovered) => recovered,
        Err(hung) => {
            // The kernel may still carry out the requests, so their buffers and the drive's lock
            // must last as long as the process.
            std::mem::forget((disk, drive.clone()));
            return Err(open_failed(hung));
        }
    };
    let opened = match recovered {
        Err(StoreError::NotFormatted) if prepared.may_format && parts == 1 => {
            let log = extent.log(store, 1);
            let _watch = setup::watch("formatting", &path);
            disk_format::format(&mut *disk, config, log, &store.overwrite).map_err(unusable)?;
            DiskStore::open(&mut *disk, pool.clone(), options())
        }
        Err(StoreError::NotFormatted) if parts > 1 => {
            Err(StoreError::Damaged(NO_SUPERBLOCKS.to_owned()))
        }
        other => other,
    };
    let (mut disk_store, recovery) = opened.map_err(unusable)?;
    if inventory.has_original(disk_store.disk_id().drive(), drive) {
        return Err(NodeError::DuplicateDisk { path, drive: disk_store.disk_id().drive() });
    }
    drive.parts.set_underlying_bytes(extent.free_bytes);
    drive.parts.join(&mut disk_store);
    disk_store.limit_tracking(tracking_share());
    disk_store.limit_unwritten(budget.unwritten_bytes(drives, parts));
    if let Some(device_bytes) = extent.device_bytes {
        disk_store.enlarge(device_bytes, config.capacity_bytes);
    }
    let watch = setup::watch("resizing the log of", &path);
    // A failure is not fatal, because even a full disk must open.
    if let Err(error) = reconfigure_wal(&mut disk_store, &mut *disk, store, log_disk, &extent) {
        tracing::warn!(path = %path.display(), %error, "cannot reconfigure the write-ahead log; it keeps its size");
    }
    drop(watch);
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
    inventory.add(disk_store.disk_id(), drive, extent.capacity_bytes, took);
    Ok(DiskParts { label: path.display().to_string(), disk, disk_store, recovery, locked_ms })
}

/// The stripes that have a replica on this node in the catalogue, but not in `held`.
pub fn volumes_with_missing_replicas(
    catalogue: &Catalogue,
    me: NodeId,
    held: &BTreeSet<ReplicaId>,
) -> Vec<StripeId> {
    let missing = |copy: &ReplicaMember| copy.node == me && !held.contains(&copy.replica);
    let away = catalogue.stripes_on(me).filter(|stripe| stripe.set.all().any(missing));
    away.map(|stripe| stripe.id).collect()
}

/// Adds the remedy to the error that refuses a new disk, if only a part of it is damaged. This call
/// blocks.
pub fn with_salvage_advice(error: NodeError) -> NodeError {
    match &error {
        NodeError::Disk { path, source }
            if let StoreError::Damaged(cause) = &**source
                && disk_ids_at(path)
                    .is_ok_and(|ids| ids.iter().any(|id| id.drive().is_divided())) =>
        {
            NodeError::DamagedPart { path: path.clone(), cause: cause.clone() }
        }
        _ => error,
    }
}

/// Finds the parts of a disk at startup. A new drive is first formatted with that many `parts`. This call blocks.
pub fn divide(
    candidate: CandidateDisk,
    store: &StoreConfig,
    parts: u8,
) -> Result<Arc<PreparedDrive>, NodeError> {
    let is_blank = candidate.id().is_none();
    let prepared = candidate.prepared?;
    // The intact parts of a damaged drive are opened, unless it is meant as a new disk. The format
    // then refuses it.
    let is_damaged = is_blank && drive_of_further_parts(&prepared.config.path).is_some();
    let is_new = if is_damaged { candidate.is_required } else { is_blank && parts > 1 };
    // Overwriting cannot wait for the open, which would accept another cluster's disk.
    if prepared.may_format && (is_new || !store.overwrite.is_empty()) {
        match format_if_needed(&prepared, store, parts) {
            // The fingerprints are meant for other disks.
            Err(NodeError::DamagedPart { .. }) if !is_new => {}
            other => other?,
        }
    }
    prepared.find_parts()
}

/// Opens the parts of a drive on running shards, and returns the drive's id. If only some parts open,
/// they stay open, and the drive counts as failed. That is an error unless `accepts_damage` is set.
pub async fn add_to_shards(
    shards: &ShardHandle,
    drive: Arc<PreparedDrive>,
    store: &StoreConfig,
    inventory: &DiskInventory,
    accepts_damage: bool,
) -> Result<DriveId, DiskChangeError<NodeError>> {
    let add = |index| {
        let (drive, store, inventory) = (drive.clone(), store.clone(), inventory.clone());
        shards.add_disk(move |pool: &BufPool| open(&drive, index, &store, pool, &inventory))
    };
    let (mut opened, mut failure) = (None, None);
    for index in 0..drive.parts.parts() {
        match add(index).await {
            Ok(part) => opened = Some(part.drive()),
            Err(error) => failure = failure.or(Some(error)),
        }
    }
    if opened.is_some() {
        share_memory(shards, store, inventory, inventory.count_with(&drive) as u64).await;
    }
    match (opened, failure) {
        (Some(id), None) => Ok(id),
        (Some(id), Some(error)) => {
            inventory.add_unopened(drive.disk.config.clone(), error.to_string());
            if accepts_damage { Ok(id) } else { Err(error) }
        }
        (None, Some(error)) => Err(error),
        (None, None) => unreachable!("a drive has at least one part"),
    }
}

/// Gives each open disk its share of the memory for records, on a node with that many `drives`.
async fn share_memory(
    shards: &ShardHandle,
    store: &StoreConfig,
    inventory: &DiskInventory,
    drives: u64,
) {
    let budget = MemoryBudget::of_this_process();
    for (drive, _) in inventory.open_disks() {
        let parts = drive.parts().len() as u64;
        let follows_budget = store.unapplied_bytes_max.is_none();
        let limit = move |it: &mut DiskStore| {
            it.limit_unwritten(budget.unwritten_bytes(drives, parts));
            if follows_budget {
                it.limit_unapplied(budget.unapplied_bytes(drives, parts));
            }
        };
        for part in drive.parts() {
            // The reconciler reports a shard that has stopped.
            let _ = shards.change_disk(part, limit).await;
        }
    }
}
