//! Decides whether a path may be used as a disk, and locks it.
//!
//! The checks that protect other people's data run only before a disk is formatted. A path that
//! already holds a Holdfast disk skips them, and a path where the node had a disk is never
//! formatted unless the operator asks for it.

use super::probe;
use crate::{
    added_disks::AddedDisks,
    config::{Config, DiskConfig, LogDisk, StoreConfig},
    disk_parts::{divided_disks, whole_of},
    error::NodeError,
    known_disks::KnownDisks,
    mounts,
};
use holdfast_io::{
    DirLock, LOG_DISK_PREFIX, crashsafe,
    dirlock::LOCK_FILE,
    signature::{self, DetectedSignature, HeadAndTail},
};
use holdfast_replica::{Drive, PART_PREFIX, disk_ids_at, drive_of_further_parts};
use holdfast_types::DriveId;
use std::{
    fs::File,
    io::{self, Seek as _},
    os::unix::fs::FileExt as _,
    path::{Path, absolute},
    sync::Arc,
};

/// The names that an interrupted format or the file system itself leaves in a directory.
const LEFTOVERS: [&str; 5] = [LOCK_FILE, "superblock", "wal", "data", "lost+found"];

/// A disk that this process has locked and not yet opened.
pub struct PreparedDisk {
    pub(super) config: DiskConfig,
    _lock: Option<DirLock>,
    pub(super) may_format: bool,
}

/// A locked disk and its parts.
pub struct PreparedDrive {
    pub(super) disk: PreparedDisk,
    pub parts: Drive,
}

impl PreparedDisk {
    /// Reads into which parts the disk is divided. This call blocks.
    pub fn find_parts(self) -> Result<Arc<PreparedDrive>, NodeError> {
        let DiskConfig { path, capacity_bytes } = &self.config;
        let parts = Drive::at(path, *capacity_bytes).map_err(|source| cannot_open(path, source))?;
        Ok(Arc::new(PreparedDrive { disk: self, parts }))
    }
}

/// A disk that the node tries to open at its start.
pub struct CandidateDisk {
    pub config: DiskConfig,
    pub(super) prepared: Result<PreparedDisk, NodeError>,
    /// Whether startup fails if the disk does not open. This holds only for the new disks of a new
    /// node, where a failure is most likely a typing error.
    pub is_required: bool,
    /// Whether the path holds no disk, and the node has never had one there.
    pub is_new: bool,
}

impl CandidateDisk {
    /// Reads the id of a disk that is usable and formatted. This call blocks.
    pub fn id(&self) -> Option<DriveId> {
        disk_ids_at(&self.prepared.as_ref().ok()?.config.path).ok()?.first().map(|it| it.drive())
    }
}

/// Identifies a divided drive whose first part has no superblock. A device with another program's
/// signature does not count, because a part's superblock can survive `mkfs`. This call blocks.
#[must_use]
pub fn drive_without_first_part(path: &Path) -> Option<DriveId> {
    if is_formatted(path) {
        return None;
    }
    drive_of_further_parts(path)
        .filter(|_| path.is_dir() || signatures(path).is_ok_and(|found| found.is_empty()))
}

fn is_formatted(path: &Path) -> bool {
    disk_ids_at(path).is_ok_and(|ids| !ids.is_empty())
}

/// The signatures of other software on a device. This call blocks.
pub fn signatures(device: &Path) -> io::Result<Vec<DetectedSignature>> {
    let mut file = File::open(device)?;
    let size = file.seek(io::SeekFrom::End(0))?;
    let ends = HeadAndTail::read(size, |at, bytes| {
        let mut data = vec![0; bytes.min(size.saturating_sub(at) as usize)];
        file.read_exact_at(&mut data, at).map(|()| data)
    })?;
    Ok(signature::find(&ends))
}

/// Prepares the disks of the settings and those that were added later. This call blocks.
pub fn prepare_all(
    config: &Config,
    (added, opened): (&AddedDisks, &KnownDisks),
    is_first_start: bool,
) -> Result<Vec<CandidateDisk>, NodeError> {
    if is_first_start {
        log_disk(&config.store)?;
    }
    let added = added.disks();
    let disks: Vec<_> = divided_disks(config).into_iter().chain(added.iter().cloned()).collect();
    let is_known =
        |path: &Path| opened.at(path).is_some() || added.iter().any(|other| other.path == path);
    let known = disks.iter().filter(|disk| is_known(&disk.path)).map(|disk| disk.path.clone());
    let silent = probe::silent_among(known.collect(), &config.store)?;
    let mut candidates: Vec<CandidateDisk> = Vec::new();
    for disk in disks {
        if candidates.iter().any(|other| other.config.path == disk.path) {
            continue;
        }
        let is_known = is_known(&disk.path);
        let prepared = match is_known {
            true if silent.contains(&disk.path) => {
                Err(cannot_open(&disk.path, probe::no_answer(&config.store)))
            }
            true => opened.check(&disk.path).and_then(|()| prepare_known(&disk, &config.store)),
            false => prepare(disk.clone()),
        };
        // A machine that joins again needs its other disks and parts all the more if one is damaged.
        let has_returned = || {
            config.bootstrap == holdfast_meta::BootstrapMode::Never
                && (is_formatted(&disk.path) || drive_of_further_parts(&disk.path).is_some())
        };
        let is_required = is_first_start && !is_known && !has_returned();
        let is_new = !is_known && !is_formatted(&disk.path);
        let prepared = if is_required { Ok(prepared?) } else { prepared };
        candidates.push(CandidateDisk { config: disk, prepared, is_required, is_new });
    }
    Ok(candidates)
}

/// Prepares a path where the node had a disk before. This call blocks.
pub fn prepare_known(config: &DiskConfig, store: &StoreConfig) -> Result<PreparedDisk, NodeError> {
    let path = &config.path;
    let may_overwrite = !store.overwrite.is_empty() && path.exists() && !path.is_dir();
    let ids = disk_ids_at(path).map_err(|source| cannot_open(path, source))?;
    if ids.is_empty() && !may_overwrite && drive_of_further_parts(path).is_none() {
        return Err(NodeError::DiskMissing { path: path.clone() });
    }
    lock(config.clone(), may_overwrite)
}

/// Prepares a path that the operator names as a new disk, and creates its directory. This call
/// blocks.
pub fn prepare(config: DiskConfig) -> Result<PreparedDisk, NodeError> {
    let path = &config.path;
    // Opening the disk reports an unreadable superblock with a better message.
    if is_formatted(path) {
        return lock(config, true);
    }
    // This check precedes the lock, so that a foreign directory gets no lock file.
    check_new_disk(path)?;
    if !path.exists() {
        let whole = whole_of(path);
        if whole != path {
            crashsafe::create_dir(whole).map_err(|source| cannot_open(path, source))?;
        }
        crashsafe::create_dir(path).map_err(|source| cannot_open(path, source))?;
    }
    lock(config, true)
}

/// Checks that a path without a Holdfast disk may become one. Changes nothing, and does not look at
/// the contents of a device. This call blocks.
///
/// # Errors
/// The path is invalid, its file system is not mounted, or it is a directory with other files.
pub fn check_new_disk(path: &Path) -> Result<(), NodeError> {
    check_path(path)?;
    mounts::check(path)?;
    let cannot = |source| cannot_open(path, source);
    if !path.exists() && is_device_name(path) {
        let message = "there is no such device; check its name";
        return Err(cannot(io::Error::new(io::ErrorKind::NotFound, message)));
    }
    if path.is_dir() {
        for entry in std::fs::read_dir(path).map_err(cannot)? {
            let name = entry.map_err(cannot)?.file_name();
            let suffix = name.to_str().and_then(|it| it.strip_prefix(PART_PREFIX));
            let is_part = suffix.is_some_and(|it| it.parse::<DriveId>().is_ok());
            if !is_part && !LEFTOVERS.iter().any(|leftover| name == *leftover) {
                return Err(NodeError::ForeignDisk { path: path.to_owned() });
            }
        }
    }
    Ok(())
}

/// Locks a directory. A device is locked when it is opened.
fn lock(config: DiskConfig, may_format: bool) -> Result<PreparedDisk, NodeError> {
    let path = &config.path;
    let lock = path.is_dir().then(|| DirLock::acquire(path)).transpose();
    let lock = lock.map_err(|source| cannot_open(path, source))?;
    Ok(PreparedDisk { config, _lock: lock, may_format })
}

/// Returns the directory for the write-ahead logs, if one is configured. This call blocks.
///
/// # Errors
/// It is configured and cannot be used.
pub fn log_disk(store: &StoreConfig) -> Result<Option<&LogDisk>, NodeError> {
    let Some(log_disk @ LogDisk { path, .. }) = &store.log_disk else { return Ok(None) };
    let entries = std::fs::read_dir(path);
    let entries = entries.map_err(|source| NodeError::LogDisk { path: path.clone(), source })?;
    let mut names = entries.flatten().map(|entry| entry.file_name());
    if !names.any(|name| name.to_string_lossy().starts_with(LOG_DISK_PREFIX)) {
        check_path(path)?;
        mounts::check(path)?;
    }
    Ok(Some(log_disk))
}

/// Refuses a new data directory, disk or log disk whose absolute path has a control character.
///
/// # Errors
/// [`NodeError::ControlCharacter`].
pub fn check_path(path: &Path) -> Result<(), NodeError> {
    let path = absolute(path).unwrap_or_else(|_| path.to_owned());
    match path.to_string_lossy().contains(char::is_control) {
        true => Err(NodeError::ControlCharacter { path }),
        false => Ok(()),
    }
}

/// Whether a path can only mean a device: a directory made there would be in memory.
pub(crate) fn is_device_name(path: &Path) -> bool {
    path.starts_with("/dev") && !path.starts_with("/dev/shm")
}

/// Whether `path` names a device that does not exist. This reads only `/dev`, so it cannot hang.
#[must_use]
pub fn has_vanished(path: &Path) -> bool {
    is_device_name(path) && path.try_exists().is_ok_and(|exists| !exists)
}

fn cannot_open(path: &Path, source: io::Error) -> NodeError {
    NodeError::DiskOpen { path: path.to_owned(), source }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::PathBuf;

    #[test]
    fn no_directory_is_created_for_a_missing_device() {
        let path = PathBuf::from("/dev/holdfast-no-such-device");
        let config = DiskConfig { path: path.clone(), capacity_bytes: None };
        let Err(error) = prepare(config) else { panic!("a missing device was accepted") };
        assert!(error.to_string().contains("no such device"), "{error}");
        assert!(!path.exists());
    }
}
