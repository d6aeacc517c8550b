//! Tracks which file holds a disk's WAL. Resizing the WAL moves it to another file.
//!
//! A directory has two files for the WAL, and a raw device has one fixed region. A WAL on a
//! dedicated disk uses one of two files there, named after its data disk so that several WALs can
//! share the dedicated disk.

use super::{LogHome, SlotStore, StoreError, fitting, superblock::Superblock};
use holdfast_io::{Disk, FileId, LOG_DISK_PREFIX, OpenMode};
use holdfast_types::DiskId;
use holdfast_wal::{Ring, RingConfig, StreamId};
use std::io;

/// The two files in a directory between which the WAL alternates.
pub(super) const WAL_FILES: [&str; 2] = ["wal", "wal2"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LogLocation {
    /// Whether the WAL is in the second of its two files.
    pub(super) second: bool,
    /// Whether the WAL is on a dedicated disk.
    pub(super) apart: bool,
}

/// The open WAL files, indexed by location.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LogFiles([Option<FileId>; 4]);

impl LogLocation {
    const ALL: [Self; 4] = [
        Self { second: false, apart: false },
        Self { second: true, apart: false },
        Self { second: false, apart: true },
        Self { second: true, apart: true },
    ];

    pub(super) fn name(self, disk: DiskId) -> String {
        match self {
            Self { second, apart: false } => WAL_FILES[usize::from(second)].to_owned(),
            Self { second: false, apart: true } => format!("{LOG_DISK_PREFIX}{disk}"),
            Self { second: true, apart: true } => format!("{LOG_DISK_PREFIX}{disk}-2"),
        }
    }

    /// Returns the WAL's next location, on a dedicated disk if `apart` is set.
    fn next(self, apart: bool) -> Self {
        Self { second: self.apart == apart && !self.second, apart }
    }
}

impl LogFiles {
    pub(super) fn of(location: LogLocation, file: FileId) -> Self {
        let mut files = Self::default();
        files.set(location, file);
        files
    }

    fn set(&mut self, location: LogLocation, file: FileId) {
        self.0[usize::from(location.second) + 2 * usize::from(location.apart)] = Some(file);
    }

    pub(super) fn get(&self, location: LogLocation) -> Option<FileId> {
        self.0[usize::from(location.second) + 2 * usize::from(location.apart)]
    }

    /// Returns the location of an open WAL file.
    pub(super) fn location(&self, file: FileId) -> Option<LogLocation> {
        LogLocation::ALL.into_iter().find(|location| self.get(*location) == Some(file))
    }
}

impl SlotStore {
    /// Whether the log has a disk of its own.
    pub(crate) fn wal_on_dedicated_disk(&self) -> bool {
        self.superblock.log.apart
    }

    /// Opens the location for a new ring of this geometry, alongside the active one. Returns `None`
    /// if the WAL is confined to its region of a raw device. A WAL that returns to its `home`
    /// gets the closest geometry that fits. May block to create a file.
    pub(crate) fn other_ring(
        &mut self,
        disk: &mut dyn Disk,
        config: RingConfig,
        apart: bool,
        home: Option<&LogHome>,
    ) -> Result<Option<Ring>, StoreError> {
        let location = match home {
            Some(home) => home.location,
            None if self.superblock.device && !apart => return Ok(None),
            None => self.superblock.log.next(apart),
        };
        let name = location.name(self.superblock.disk);
        let file = match disk.open(&name, OpenMode::Existing) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                disk.open(&name, OpenMode::CreateNew)
            }
            opened => opened,
        };
        let file = file.map_err(StoreError::io(format!("cannot open file {name}")))?;
        self.files.logs.set(location, file);
        let (base, config) = match home {
            Some(home) => (home.base, fitting(config, home.room_bytes)),
            None => (0, config),
        };
        let stream = StreamId::from_bytes(DiskId::random().to_bytes());
        Ok(Some(Ring { file, base, config, stream, indexed: true }))
    }

    /// Returns the unused WAL files that an earlier move left behind, with their lengths. The
    /// WAL's `home` is not among them.
    pub(crate) fn spare_logs(
        &mut self,
        disk: &mut dyn Disk,
        home: Option<&LogHome>,
    ) -> Vec<(FileId, u64)> {
        let Superblock { disk: id, log, device, .. } = self.superblock;
        let spare = LogLocation::ALL.into_iter().filter(|location| *location != log);
        let spare = spare.filter(|location| location.apart || !device);
        let spare = spare.filter(|location| home.is_none_or(|home| home.location != *location));
        let mut found = Vec::new();
        for location in spare {
            let Ok(file) = disk.open(&location.name(id), OpenMode::Existing) else { continue };
            self.files.logs.set(location, file);
            found.extend(disk.len(file).ok().filter(|len| *len > 0).map(|len| (file, len)));
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_wal_location_differs_from_the_current_one() {
        for location in LogLocation::ALL {
            for apart in [false, true] {
                let next = location.next(apart);
                assert!(next != location && next.apart == apart);
            }
        }
    }
}
