//! A directory or raw device, and the *parts* into which it may be divided (ADR 0099).
//!
//! Each part is an ordinary disk, so each can have its own thread. The first part's superblock lies
//! where that of an undivided disk does, and its id names the other parts.

use crate::{
    DiskStore, DiskStoreOptions, FormatOptions, RecoveryReport, StoreError,
    disk_store::DriveLoads,
    store::{
        DriveShares, check_blank, check_reopen, drive_of_further_parts, part_sizes,
        prepare_for_parts, stored_capacity,
    },
};
use holdfast_io::{
    BackendChoice, BufPool, DeviceClaim, DevicePart, Disk, ExtentPool, crashsafe,
    disk::KEEP_FREE_BYTES, open_disk, open_disk_with_log, signature::WipeConsent,
};
use holdfast_types::{DiskId, DriveId, SLOT_BYTES};
use parking_lot::Mutex;
use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

/// In a directory, each part but the first has a subdirectory whose name is this prefix and its id.
pub const PART_PREFIX: &str = "shard-";

/// The parts at one path. An undivided or unformatted disk has one.
pub struct Drive {
    path: PathBuf,
    divided: Option<Divided>,
}

struct Divided {
    id: DriveId,
    shares: Arc<DriveShares>,
    loads: Arc<Mutex<DriveLoads>>,
    device: Option<DeviceClaim>,
}

impl Drive {
    /// Finds the parts at `path`. `capacity_bytes` limits the data of a raw device, whereas a directory
    /// keeps the limit that it was formatted with. This call blocks.
    ///
    /// # Errors
    /// A divided device is in use, or its extent tables contradict each other.
    pub fn at(path: &Path, capacity_bytes: Option<u64>) -> io::Result<Self> {
        // Opening the only part reports why a superblock is unusable.
        let found = stored_capacity(path)
            .or_else(|| Some((drive_of_further_parts(path)?.first_part(), u64::MAX)));
        let Some((id, slots_max)) = found.filter(|(id, _)| id.drive().is_divided()) else {
            return Ok(Self { path: path.to_owned(), divided: None });
        };
        if !id.is_first() {
            return Err(io::Error::other(
                "it is only a part of a disk; give the directory above it",
            ));
        }
        let device = (!path.is_dir()).then(|| DeviceClaim::new(path)).transpose()?;
        let slots_max = capacity_bytes
            .filter(|_| device.is_some())
            .map_or(slots_max, |it| it / SLOT_BYTES as u64);
        Self::divided(path, id.drive(), slots_max, device, part_sizes)
    }

    /// The directory drive to which `part` belongs, for a caller that opens the parts itself and only
    /// needs [`Self::join`], as the simulator does.
    #[must_use]
    pub fn of_open_parts(part: DiskId, capacity_bytes: u64) -> Self {
        let (id, slots_max) = (part.drive(), capacity_bytes / SLOT_BYTES as u64);
        let shares = Arc::new(DriveShares::new(id.parts().len(), slots_max, None));
        let divided = Divided { id, shares, loads: Arc::default(), device: None };
        Self { path: PathBuf::new(), divided: Some(divided) }
    }

    fn divided(
        path: &Path,
        id: DriveId,
        slots_max: u64,
        device: Option<DeviceClaim>,
        sizes: fn(&mut dyn Disk, DriveId) -> io::Result<Vec<u64>>,
    ) -> io::Result<Self> {
        let load = |device: &DeviceClaim| {
            let mut whole = device.open(None, BackendChoice::Threads, &[])?;
            let sizes = sizes(&mut *whole, id)?;
            ExtentPool::load(&mut *whole, id, &sizes).map(Arc::new)
        };
        let shares = Arc::new(DriveShares::new(
            id.parts().len(),
            slots_max,
            device.as_ref().map(load).transpose()?,
        ));
        Ok(Self {
            path: path.to_owned(),
            divided: Some(Divided { id, shares, loads: Arc::default(), device }),
        })
    }

    /// Like [`DiskStore::format_over`], for all parts of the divided drive `id`. The log in `options` is
    /// that of one part, and the capacity is that of all.
    ///
    /// # Errors
    /// The disk is not empty, is too small, or has failed.
    pub fn format(
        path: &Path,
        id: DriveId,
        options: &FormatOptions,
        consent: &WipeConsent,
    ) -> Result<(), StoreError> {
        let failed =
            |source| StoreError::Io { context: "cannot divide the disk".to_owned(), source };
        let device =
            (!path.is_dir()).then(|| DeviceClaim::new(path)).transpose().map_err(failed)?;
        let whole = match &device {
            Some(device) => device.open(None, BackendChoice::Threads, &[]),
            None => open_disk(path, BackendChoice::Threads, &[]),
        };
        prepare_for_parts(&mut *whole.map_err(failed)?, id, options, consent)?;
        let further = id.parts().skip(1).filter(|_| device.is_none());
        let directories: Vec<_> = further.map(|part| directory(path, part)).collect();
        let drive =
            Self::divided(path, id, u64::MAX, device, |_, _| Ok(Vec::new())).map_err(failed)?;
        let format = || {
            directories.iter().try_for_each(|it| crashsafe::create_dir(it)).map_err(failed)?;
            // The first part comes last, so the drive counts as unformatted until all parts are durable.
            id.parts().rev().try_for_each(|part| {
                let disk = drive.open(part.part_index(), None, BackendChoice::Threads, &[]);
                DiskStore::format_over(&mut *disk.map_err(failed)?, part, options, consent)
                    .map(drop)
            })
        };
        format().inspect_err(|_| {
            if stored_capacity(path).is_none() {
                // The next attempt has another id, so a directory that remains only wastes space.
                directories.iter().for_each(|it| drop(std::fs::remove_dir_all(it)));
            }
        })
    }

    /// Checks that the contents of a device would not prevent its format. This call blocks.
    ///
    /// # Errors
    /// The device is in use, or holds data that `consent` does not cover.
    pub fn check_blank_device(path: &Path, consent: &WipeConsent) -> Result<(), StoreError> {
        let failed =
            |source| StoreError::Io { context: "cannot open the device".to_owned(), source };
        check_blank(&mut *open_disk(path, BackendChoice::Threads, &[]).map_err(failed)?, consent)
    }

    /// Checks that this process could open the drive at `path` once its present user has closed it.
    /// This call blocks, and takes no lock.
    ///
    /// # Errors
    /// The format is too new, or a part or its log is missing or read-only.
    pub fn check_reopen(path: &Path, log_disk: Option<&Path>) -> Result<(), StoreError> {
        let mut further =
            check_reopen(path, log_disk)?.drive().parts().skip(1).filter(|_| path.is_dir());
        further.try_for_each(|part| check_reopen(&directory(path, part), log_disk).map(drop))
    }

    /// The number of parts.
    #[must_use]
    pub fn parts(&self) -> usize {
        self.divided.as_ref().map_or(1, |it| it.id.parts().len())
    }

    /// Opens one part for the calling thread, like [`open_disk_with_log`].
    ///
    /// # Errors
    /// As for that function, or the part's extent table is damaged.
    ///
    /// # Panics
    /// If the part does not exist, or is on a device and has been opened before.
    pub fn open(
        &self,
        index: usize,
        log_disk: Option<&Path>,
        backend: BackendChoice,
        pools: &[BufPool],
    ) -> io::Result<Box<dyn Disk>> {
        let Some(Divided { id, shares, device, .. }) = &self.divided else {
            return open_disk_with_log(&self.path, log_disk, backend, pools);
        };
        let Some(part) = id.parts().nth(index) else { panic!("disk {id} has no part {index}") };
        match device.as_ref().zip(shares.extents.clone()) {
            Some((device, extents)) => Ok(Box::new(DevicePart::new(
                device.open(log_disk, backend, pools)?,
                extents,
                part,
            )?)),
            None => open_disk_with_log(&directory(&self.path, part), log_disk, backend, pools),
        }
    }

    /// Opens each part in turn, for tools that read a stopped disk.
    pub fn open_each(
        &self,
        log_disk: Option<&Path>,
    ) -> impl Iterator<Item = io::Result<Box<dyn Disk>>> {
        (0..self.parts()).map(move |index| self.open(index, log_disk, BackendChoice::Threads, &[]))
    }

    /// Like [`DiskStore::open`], for one part. A log that far exceeds the unapplied limit is applied
    /// first, so that its memory is free again before the thread recovers the next part.
    ///
    /// # Errors
    /// As for that function, or the disk has failed while the log was applied.
    pub fn recover(
        &self,
        disk: &mut dyn Disk,
        pool: &BufPool,
        options: DiskStoreOptions,
    ) -> Result<(DiskStore, RecoveryReport), StoreError> {
        let (mut part, report) = DiskStore::open(disk, pool.clone(), options.clone())?;
        if report.suspect || !part.exceeds_unapplied_limit() {
            return Ok((part, report));
        }
        tracing::info!(
            disk = %part.disk_id(), records = report.records,
            "applying the log before the disk opens, because it exceeds the memory budget"
        );
        self.join(&mut part);
        part.apply_and_close(disk)?;
        DiskStore::open(disk, pool.clone(), options)
    }

    /// Makes the store of a part share its capacity, map cache, loads and failure with the others.
    pub fn join(&self, part: &mut DiskStore) {
        if let Some(Divided { shares, loads, .. }) = &self.divided {
            part.join_drive(shares.clone());
            part.share_loads(loads.clone());
        }
    }

    /// Tells the parts the current size of the device, or the free space of the directory's file system.
    pub fn set_underlying_bytes(&self, bytes: u64) {
        match self.divided.as_ref().map(|it| &*it.shares) {
            Some(DriveShares { extents: Some(extents), .. }) => extents.enlarge(bytes),
            Some(shares) => shares.set_file_system_bytes(bytes.saturating_sub(KEEP_FREE_BYTES)),
            None => {}
        }
    }
}

fn directory(drive: &Path, part: DiskId) -> PathBuf {
    if part.is_first() { drive.to_owned() } else { drive.join(format!("{PART_PREFIX}{part}")) }
}
