//! The control plane's record of the node's disks. The parts of a drive share one entry.

use super::prepare::{CandidateDisk, PreparedDrive};
use crate::config::DiskConfig;
use holdfast_types::{DiskId, DriveId};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

/// The control plane's state for each disk, which complements the shards' status. Cloned handles
/// share the same state.
#[derive(Clone, Default)]
pub struct DiskInventory {
    disks: Arc<Mutex<BTreeMap<DriveId, InventoryEntry>>>,
    unopened: Arc<Mutex<Vec<UnopenedDisk>>>,
    /// The number of disks that the node started with.
    expected: usize,
    new_paths: Arc<BTreeSet<PathBuf>>,
}

/// A disk that could not be opened at the start.
#[derive(Clone)]
pub struct UnopenedDisk {
    pub config: DiskConfig,
    pub cause: String,
}

/// An open disk.
struct InventoryEntry {
    /// Holds the lock of the directory or device.
    drive: Arc<PreparedDrive>,
    open_parts: usize,
    /// Why the next start could not open the disk, although it may still serve.
    fault: Option<String>,
    capacity_bytes: u64,
    open_took: Duration,
    /// Why the cluster rejected the disk, if it did.
    unregistered: Option<String>,
    /// Whether the disk is being removed, in which case it must not be registered again.
    leaving: bool,
    /// When the monitor began the read that it is waiting for.
    check_began: Option<Instant>,
}

impl DiskInventory {
    /// Creates the inventory of a node that starts with these disks.
    pub fn expecting(disks: &[CandidateDisk]) -> Self {
        let new_paths = disks.iter().filter(|it| it.is_new).map(|it| it.config.path.clone());
        Self { expected: disks.len(), new_paths: Arc::new(new_paths.collect()), ..Self::default() }
    }

    /// The paths that get their first disk at this start.
    pub fn new_paths(&self) -> &BTreeSet<PathBuf> {
        &self.new_paths
    }

    /// Returns a disk's data capacity in bytes, and the time that it took to open.
    pub fn capacity_and_open_time(&self, drive: DriveId) -> Option<(u64, Duration)> {
        self.disks.lock().get(&drive).map(|held| (held.capacity_bytes, held.open_took))
    }

    /// Sets or clears the reason why the cluster rejected a disk, and returns whether it changed.
    pub fn set_unregistered(&self, drive: DriveId, why: Option<String>) -> bool {
        let mut disks = self.disks.lock();
        let changed = disks.get_mut(&drive).filter(|held| held.unregistered != why);
        changed.map(|held| held.unregistered = why).is_some()
    }

    /// Why the cluster rejected a disk, if it did.
    pub fn unregistered(&self, drive: DriveId) -> Option<String> {
        self.disks.lock().get(&drive).and_then(|held| held.unregistered.clone())
    }

    /// Marks or unmarks a disk as being removed.
    pub fn set_leaving(&self, drive: DriveId, leaving: bool) {
        self.disks.lock().entry(drive).and_modify(|held| held.leaving = leaving);
    }

    /// Whether a disk is being removed or is already closed. A caller with a slightly stale status
    /// may ask about a closed disk.
    pub fn is_leaving(&self, drive: DriveId) -> bool {
        self.disks.lock().get(&drive).is_none_or(|held| held.leaving)
    }

    /// Forgets a closed disk, and releases its directory lock.
    pub fn remove(&self, drive: DriveId) {
        self.disks.lock().remove(&drive);
    }

    /// Why the next start could not open a disk that is open now.
    pub fn fault(&self, drive: DriveId) -> Option<String> {
        self.disks.lock().get(&drive).and_then(|held| held.fault.clone())
    }

    pub fn set_fault(&self, drive: DriveId, fault: Option<String>) {
        self.disks.lock().entry(drive).and_modify(|held| held.fault = fault);
    }

    pub fn set_check_began(&self, drive: DriveId, began: Option<Instant>) {
        self.disks.lock().entry(drive).and_modify(|held| held.check_began = began);
    }

    /// Whether the monitor's read is overdue, which is the only sign that an idle disk hangs.
    pub fn is_check_overdue(&self, drive: DriveId) -> bool {
        const CHECK_MAX: Duration = Duration::from_secs(10);
        let began = self.disks.lock().get(&drive).and_then(|held| held.check_began);
        began.is_some_and(|began| began.elapsed() >= CHECK_MAX)
    }

    pub fn set_capacity(&self, drive: DriveId, bytes: u64) {
        self.disks.lock().entry(drive).and_modify(|held| held.capacity_bytes = bytes);
    }

    pub fn open_disks(&self) -> Vec<(DriveId, DiskConfig)> {
        let disks = self.disks.lock();
        disks.iter().map(|(drive, held)| (*drive, held.drive.disk.config.clone())).collect()
    }

    /// The disks that could not be opened at the start and have not come back.
    pub fn unopened(&self) -> Vec<UnopenedDisk> {
        self.unopened.lock().clone()
    }

    /// Records a disk that could not be opened at the start.
    pub fn add_unopened(&self, config: DiskConfig, cause: String) {
        self.forget_unopened(&config.path);
        self.unopened.lock().push(UnopenedDisk { config, cause });
    }

    /// Stops waiting for the disk at `path`.
    pub fn forget_unopened(&self, path: &Path) {
        self.unopened.lock().retain(|disk| disk.config.path != path);
    }

    /// Why a disk that serves must not be relied on.
    pub fn failure(&self, drive: DriveId) -> Option<String> {
        let of_another_part = || {
            let path = self.disks.lock().get(&drive)?.drive.disk.config.path.clone();
            let cause = self.unopened().into_iter().find(|it| it.config.path == path)?.cause;
            Some(format!("{cause}; keep the disk until the replicas on its other parts have moved"))
        };
        self.fault(drive).or_else(|| self.unregistered(drive)).or_else(of_another_part)
    }

    /// Whether only some parts of the drive at `path` are open.
    pub fn is_partly_open(&self, path: &Path) -> bool {
        self.open_disks().iter().any(|(drive, it)| it.path == path && !self.has_all_parts(*drive))
    }

    pub fn has_all_parts(&self, drive: DriveId) -> bool {
        self.disks.lock().get(&drive).is_some_and(|held| held.open_parts == drive.parts().len())
    }

    /// See [`holdfast_replica::Drive::set_underlying_bytes`].
    pub fn set_underlying_bytes(&self, drive: DriveId, bytes: u64) {
        if let Some(held) = self.disks.lock().get(&drive) {
            held.drive.parts.set_underlying_bytes(bytes);
        }
    }

    /// The number of disks that the node has once `drive` is open.
    pub(super) fn count_with(&self, drive: &Arc<PreparedDrive>) -> usize {
        let disks = self.disks.lock();
        self.expected.max(1 + disks.values().filter(|it| !Arc::ptr_eq(&it.drive, drive)).count())
    }

    /// Whether a disk with this id is open at another path than that of `drive`.
    pub(super) fn has_original(&self, id: DriveId, drive: &Arc<PreparedDrive>) -> bool {
        self.disks.lock().get(&id).is_some_and(|held| !Arc::ptr_eq(&held.drive, drive))
    }

    pub(super) fn add(
        &self,
        part: DiskId,
        drive: &Arc<PreparedDrive>,
        capacity_bytes: u64,
        open_took: Duration,
    ) {
        let new = InventoryEntry {
            drive: drive.clone(),
            open_parts: 1,
            fault: None,
            capacity_bytes,
            open_took,
            unregistered: None,
            leaving: false,
            check_began: None,
        };
        let add_part = |held: &mut InventoryEntry| {
            (held.open_parts, held.open_took) = (held.open_parts + 1, held.open_took.max(open_took))
        };
        self.disks.lock().entry(part.drive()).and_modify(add_part).or_insert(new);
        if self.has_all_parts(part.drive()) {
            self.forget_unopened(&drive.disk.config.path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disks::prepare;

    #[test]
    fn a_closed_disk_is_not_registered_from_a_stale_status() {
        let (inventory, drive, dir) =
            (DiskInventory::default(), DriveId::from_u128(1), tempfile::tempdir().unwrap());
        let prepared =
            prepare(DiskConfig { path: dir.path().into(), capacity_bytes: None }).unwrap();
        inventory.add(drive.first_part(), &prepared.find_parts().unwrap(), 0, Duration::ZERO);
        assert!(!inventory.is_leaving(drive));
        inventory.remove(drive);
        inventory.set_leaving(drive, false);
        assert!(inventory.is_leaving(drive));
    }
}
