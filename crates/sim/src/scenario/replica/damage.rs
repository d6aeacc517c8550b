//! Bit flips at rest. A read of damaged data must return the correct bytes or an error. One intact
//! superblock must suffice, and a log that is damaged below its durable mark must be suspect.

use super::{StopReason, World, crash::Crash};
use crate::invariants::{i5_nothing_acknowledged_is_lost, i7_applied_is_committed};
use crate::scenario::disk_store::{HEADER_BITS, durable_frames};
use holdfast_replica::{
    DiskStore,
    inspect::{inspect, log_file},
};

/// The number of attempts to find a page that holds data.
const ATTEMPTS_MAX: u32 = 40;
/// Bits in a page.
const PAGE_BITS: u64 = 8 * 4096;

impl World {
    /// Flips a bit in the data or metadata of a drained store, reads everything before and after a
    /// restart, and undoes the flip.
    pub(super) fn damage_data(&mut self) -> Result<(), StopReason> {
        let pages = self.disk.file_bytes("data") / 4096;
        if self.params.disk.device || pages == 0 {
            return Ok(());
        }
        let page = (0..ATTEMPTS_MAX)
            .map(|_| self.rng.within(0..pages))
            .find(|page| self.disk.has_content("data", *page));
        let Some(page) = page else { return Ok(()) };
        let bit = self.rng.within(0..PAGE_BITS) as usize;
        let Some(flip) = self.disk.flip_bit("data", page, bit) else { return Ok(()) };
        self.damaged = true;
        let result = self.verify_all().and_then(|()| {
            self.crash(Crash::Kill);
            match self.recover() {
                Ok(()) => self.verify_all(),
                Err(StopReason::Unreadable) => {
                    self.counters.damage_answered += 1;
                    Ok(())
                }
                Err(stop) => Err(stop),
            }
        });
        self.disk.take_back(&flip);
        self.damaged = false;
        result?;
        self.crash(Crash::Kill);
        self.recover()?;
        self.verify_all()
    }

    /// Flips a bit in one of the two superblocks, which must have no visible effect.
    pub(super) fn damage_superblock(&mut self) -> Result<(), StopReason> {
        if self.params.disk.device {
            return Ok(());
        }
        let (page, bit) = (self.rng.within(0..2), self.rng.within(0..PAGE_BITS) as usize);
        // After an interrupted format, only one superblock exists until the first checkpoint. Do
        // not corrupt the only copy.
        if !self.disk.has_content("superblock", 1 - page) {
            return Ok(());
        }
        let Some(flip) = self.disk.flip_bit("superblock", page, bit) else { return Ok(()) };
        self.crash(Crash::Kill);
        self.recover()?;
        self.verify_all()?;
        self.disk.take_back(&flip);
        Ok(())
    }

    /// Flips a bit in a frame below the durable mark while the node is down. Recovery must report
    /// the log as suspect, or find the frame in its segment's index. The log must be intact again
    /// once the flip is undone.
    pub(super) fn damage_log(&mut self) -> Result<(), StopReason> {
        if self.params.disk.device {
            return Ok(());
        }
        let Some(durable) = durable_frames(&mut self.disk) else { return Ok(()) };
        let Ok(name) = log_file(&mut self.disk) else { return Ok(()) };
        if durable.is_empty() {
            return Ok(());
        }
        let offset = durable[self.rng.within(0..durable.len() as u64) as usize];
        let bit = self.rng.within(0..HEADER_BITS) as usize;
        let Some(flip) = self.disk.flip_bit(&name, offset / 4096, bit) else { return Ok(()) };
        let opened =
            DiskStore::open(&mut self.disk, self.pool.clone(), self.params.disk_store.clone());
        let suspect = match &opened {
            Ok((disk_store, report)) => {
                report.suspect && disk_store.volumes().iter().all(|volume| volume.suspect)
            }
            // Damage that makes the log unreadable is reported as an error.
            Err(_) => true,
        };
        if let (Ok((disk_store, _)), false) = (&opened, suspect) {
            for report in disk_store.volumes() {
                let Some(volume) = self.model.volumes.get(&report.stripe) else { continue };
                i5_nothing_acknowledged_is_lost::check_acked(volume, report.last_lsn)?;
            }
            self.counters.damage_answered += 1;
        }
        drop(opened);
        self.counters.suspect_logs += u64::from(suspect);
        self.disk.take_back(&flip);
        self.crash(Crash::Kill);
        Ok(())
    }

    /// Checks that a crashed disk is consistent before recovery has changed it.
    pub(super) fn inspect_crashed(&mut self) -> Result<(), StopReason> {
        let found = match inspect(&mut self.disk, true) {
            Ok(found) => found,
            Err(_) if self.disk.is_off() => return Err(StopReason::PowerLost),
            Err(error) => return Ok(i7_applied_is_committed::check_store(&[error])?),
        };
        i5_nothing_acknowledged_is_lost::check_trusted(false, found.suspect, &found.log_end)?;
        i7_applied_is_committed::check_store(&found.store.faults)?;
        self.counters.checked += 1;
        Ok(())
    }
}
