//! Combines the reports of a drive's parts (ADR 0099).

use crate::peer::{DiskReport, NodeReport};
use holdfast_types::DriveId;

impl NodeReport {
    /// The failure that an open part of a drive reports. It explains why another part is missing.
    pub fn failure_of_open_part(&self, id: DriveId) -> Option<String> {
        self.disks.iter().filter(|it| it.disk.drive() == id).find_map(|it| it.failure.clone())
    }

    /// The report of a drive, if all its parts are open.
    pub fn drive(&self, id: DriveId) -> Option<DiskReport> {
        let mut parts = id.parts().map(|part| self.disks.iter().find(|it| it.disk == part));
        let mut drive = parts.next()??.clone();
        for part in parts {
            let DiskReport { free_bytes, wal_free_bytes, failure, recovery, backend, .. } =
                part?.clone();
            drive.free_bytes += free_bytes;
            drive.wal_free_bytes += wal_free_bytes;
            drive.failure = drive.failure.or(failure);
            // The parts have the same backend, after which each lists its own conditions.
            drive.backend = drive.backend.max(backend);
            drive.recovery.records += recovery.records;
            drive.recovery.wal_bytes += recovery.wal_bytes;
            if recovery.suspect {
                (drive.recovery.suspect, drive.recovery.end) = (true, recovery.end);
            }
        }
        Some(drive)
    }
}
