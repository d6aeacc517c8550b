//! Checks what a crash would leave of a replica whose catch-up overwrites blocks in place.

use super::{SimEvent, World, params::MS, quiescence::digest};
use crate::{
    disk::Faults,
    invariants::{Violation, i7_applied_is_committed::not_comparable},
};
use holdfast_replica::{DiskStore, ReadError};
use holdfast_types::{SLOT_BLOCKS, SlotNo};
use holdfast_wire::catchup::SlotCopy;

impl World {
    /// Schedules a check for about the time at which `node` patches those `slots` that are only
    /// partly copied.
    pub(super) fn watch_patches(&mut self, node: usize, slots: &[SlotCopy]) {
        let patches = slots.iter().filter(|slot| slot.kept != 0).count() as u64;
        self.counters.slots_patched += patches;
        if patches > 0 {
            self.sched.after(self.operator.rng.within(0..4 * MS), SimEvent::CheckPatches(node));
        }
    }

    /// Opens a copy of each disk. A replica must be readable there, or be marked as incomplete,
    /// because `volume recover` may continue from any replica without that mark.
    pub(super) fn check_patches(&self, node: usize) -> Result<(), Violation> {
        let drives = self.machines[node].drives.iter();
        for drive in drives.filter(|it| !it.has_damage() && self.counters.blocks_rotted == 0) {
            let mut disk = drive.disk.killed(0);
            disk.set_faults(Faults::NONE);
            let opened =
                DiskStore::open(&mut disk, self.pool.clone(), self.params.disk_store.clone());
            let Ok((mut store, _)) = opened else { continue };
            for held in store.volumes() {
                if held.suspect || held.fetched_lsn > held.commit_lsn {
                    continue;
                }
                let slots = held.blocks.div_ceil(SLOT_BLOCKS as u64);
                let found = digest(&mut store, &mut disk, |store, tag| {
                    store.digest(tag, held.stripe, held.commit_lsn, SlotNo::new(0), slots);
                })?;
                if let Err(error @ ReadError::Corrupt { .. }) = found {
                    let what =
                        format!("{} on node {node}, after a crash in a catch-up", held.stripe);
                    return Err(not_comparable(&what, &error));
                }
            }
        }
        Ok(())
    }
}
