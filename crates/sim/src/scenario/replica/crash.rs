//! Crashes and what must be true of the node that comes up after one.

use super::{
    StopReason, World,
    node::{Call, Node, Phase},
};
use crate::scenario::observe::is_torn;
use crate::{
    disk::Faults,
    invariants::{
        i5_nothing_acknowledged_is_lost, i7_applied_is_committed, i8_persist_before_promise,
    },
    model::Existence,
};
use holdfast_replica::{DiskStore, FsckOptions, StoreError, VolumeReport, fsck};
use holdfast_types::{BlockNo, BlockRange, StripeId};

/// The length of each read when a whole volume is verified.
const VERIFY_BLOCKS: u64 = 64;

/// How a process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Crash {
    /// The power fails.
    PowerCut,
    /// The process is killed, and the disk keeps its power.
    Kill,
}

impl World {
    /// Ends the process, leaving only its disk.
    pub(super) fn crash(&mut self, crash: Crash) {
        let in_checkpoint = self.node.as_ref().is_some_and(|node| node.observer.in_checkpoint());
        self.node = None;
        let seed = self.rng.bits();
        self.disk = match crash {
            Crash::PowerCut => self.disk.power_cut(seed),
            Crash::Kill => self.disk.killed(seed),
        };
        self.counters.cuts += u64::from(crash == Crash::PowerCut);
        self.counters.kills += u64::from(crash == Crash::Kill);
        self.counters.cuts_in_checkpoint += u64::from(in_checkpoint && crash == Crash::PowerCut);
        self.counters.changes_torn += self.disk.counts().torn;
    }

    /// Opens the disk, and waits until every volume is served.
    pub(super) fn recover(&mut self) -> Result<(), StopReason> {
        self.open()?;
        let here: Vec<StripeId> = self.model.volumes.keys().copied().collect();
        for id in here {
            self.open_volume(id);
        }
        self.turn_until("volumes start serving", |world| {
            world.node().engines.values().all(|engine| engine.phase == Phase::Serving)
        })?;
        Ok(())
    }

    fn open(&mut self) -> Result<(), StopReason> {
        let errors = self.disk.counts().io_errors;
        let opened =
            DiskStore::open(&mut self.disk, self.pool.clone(), self.params.disk_store.clone());
        let (mut disk_store, report) = match opened {
            Ok(opened) => opened,
            Err(_) if self.disk.is_off() => return Err(StopReason::PowerLost),
            Err(StoreError::Disk(_) | StoreError::Io { .. })
                if self.disk.counts().io_errors > errors =>
            {
                self.disk.set_faults(Faults::NONE);
                return Err(StopReason::DiskFailed);
            }
            Err(_) if self.damaged => return Err(StopReason::Unreadable),
            Err(error) => {
                return Err(i5_nothing_acknowledged_is_lost::check_opens(&error).into());
            }
        };
        self.trace.note(&[21, report.records, u64::from(report.suspect)], || {
            format!("disk store: open, {} records in the log: {}", report.records, report.end)
        });
        i5_nothing_acknowledged_is_lost::check_trusted(self.damaged, report.suspect, &report.end)?;
        self.counters.torn_tails += u64::from(!report.suspect && is_torn(&report.end));
        let found = disk_store.volumes();
        i5_nothing_acknowledged_is_lost::check_volumes(&self.model, &found)?;
        self.settle(&found)?;
        self.shape_log(&mut disk_store)?;
        self.node = Some(Node::new(disk_store, errors));
        Ok(())
    }

    /// Checks the recovered volumes, and resolves the model's operations with unknown outcomes.
    fn settle(&mut self, found: &[VolumeReport]) -> Result<(), StopReason> {
        let here = |id: StripeId| found.iter().any(|report| report.stripe == id);
        let deleted = &mut self.model.deleted;
        self.model.volumes.retain(|id, _| {
            let kept = here(*id);
            if !kept {
                deleted.push(*id);
            }
            kept
        });
        for report in found {
            let Some(volume) = self.model.volumes.get_mut(&report.stripe) else { continue };
            volume.existence = Existence::Here;
            i5_nothing_acknowledged_is_lost::check_acked(volume, report.last_lsn)?;
            i8_persist_before_promise::check_answered(volume, report.promised, report.last_lsn)?;
            i7_applied_is_committed::check_applied(volume, report.applied_lsn)?;
            let last = report.last_lsn.get();
            self.counters.unacked_lost += volume.sent.get().saturating_sub(last);
        }
        Ok(())
    }

    /// Reads and compares every block of every volume.
    pub(super) fn verify_all(&mut self) -> Result<(), StopReason> {
        let ids: Vec<StripeId> = self.model.volumes.keys().copied().collect();
        for id in ids {
            let mut next = 0;
            self.turn_until("everything is read", |world| {
                let Some(volume) = world.model.volumes.get(&id) else { return true };
                let blocks = volume.blocks_at(volume.acked);
                while next < blocks {
                    let count = VERIFY_BLOCKS.min(blocks - next);
                    if !world.read(id, BlockRange::new(BlockNo::new(next), count)) {
                        return false;
                    }
                    next += count;
                }
                !world.node().calls.values().any(|call| matches!(call, Call::Read { .. }))
            })?;
        }
        Ok(())
    }

    /// Lets everything be applied and checkpointed, then checks the store offline.
    pub(super) fn drain_and_check(&mut self) -> Result<(), StopReason> {
        self.turn_until("records in flight are acknowledged", |world| {
            world.model.volumes.values().all(|volume| volume.acked == volume.sent)
                && world.node().calls.is_empty()
        })?;
        let ids: Vec<StripeId> = self.model.volumes.keys().copied().collect();
        for id in ids {
            if let Some(engine) = self.node().engines.get_mut(&id) {
                engine.withholds_commit = false;
            }
            self.announce_commit(id);
        }
        self.node().disk_store.drain();
        self.turn_until("the disk store drains", |world| {
            world.node().disk_store.is_drained() && holdfast_io::Disk::in_flight(&world.disk) == 0
        })?;
        self.check_store()
    }

    /// Checks the drained store offline, down to every block.
    fn check_store(&mut self) -> Result<(), StopReason> {
        let options = FsckOptions { deep: true, ..FsckOptions::default() };
        let report = match fsck(&mut self.disk, &options) {
            Ok(report) => report,
            Err(_) if self.disk.is_off() => return Err(StopReason::PowerLost),
            Err(error) => return Ok(i7_applied_is_committed::check_store(&[error])?),
        };
        i7_applied_is_committed::check_store(&report.faults)?;
        for volume in self.model.volumes.values() {
            let stored = report.volumes.iter().find(|stored| stored.stripe == volume.id);
            i7_applied_is_committed::check_drained(volume, stored)?;
        }
        self.counters.checked += 1;
        Ok(())
    }
}
