//! Logs that are resized, relocated or converted from the first release's format under client load.
//! Random power cuts would rarely hit the one checkpoint that moves the log, so this module targets
//! it.

use super::{MIB, StopReason, World, format::is_first_release};
use crate::{
    invariants::{
        Violation, i5_nothing_acknowledged_is_lost::check_opens,
        i15_space_is_freed_once::check_log_home,
    },
    rng::SimRng,
};
use holdfast_replica::{DiskStore, WantedLog};
use holdfast_types::StripeId;

/// The percentage of starts that request a log geometry, which may equal the current one.
const SHAPED_PERCENT: u32 = 30;
/// The percentage of work periods that hasten a log move. A move otherwise waits for several
/// seconds, and for all records to be committed.
const HELPED_PERCENT: u32 = 70;
/// The time that passes in each turn of such a period.
const HELPED_TURN_MS: u64 = 20;
/// The maximum turns by which such a period is extended.
const TURNS_OVER_MAX: u64 = 2000;
/// The most power cuts that are checked in one work period, enough to cover a few checkpoints.
const CUTS_MAX: u32 = 40;

/// The state of a log move during one work period.
pub(super) struct LogMove {
    helped: bool,
    cuts: u32,
}

impl LogMove {
    pub(super) fn draw(rng: &mut SimRng) -> Self {
        Self { helped: rng.percent(HELPED_PERCENT), cuts: 0 }
    }

    /// Returns whether a work period that has overrun by `over` turns should keep waiting for the
    /// move.
    pub(super) fn is_awaited(&self, disk_store: &DiskStore, over: u64) -> bool {
        self.helped && over < TURNS_OVER_MAX && disk_store.new_log_progress().is_some()
    }
}

impl World {
    /// Requests a random log geometry at some starts, and at every start of an unconverted disk.
    pub(super) fn shape_log(&mut self, disk_store: &mut DiskStore) -> Result<(), StopReason> {
        if disk_store.wal_on_dedicated_disk() && !self.disk.is_off() {
            check_log_home(disk_store.reserved_log_bytes(&mut self.disk))?;
        }
        if !self.rng.percent(SHAPED_PERCENT) && !is_first_release(&self.disk) {
            return Ok(());
        }
        let wanted = WantedLog {
            segment_bytes: MIB as u32,
            segments: self.rng.within(4..8) as u32,
            apart: self.rng.percent(30),
            once_used: self.rng.percent(30),
            drive_bytes: 64 * MIB,
        };
        match disk_store.shape_log(&mut self.disk, &wanted) {
            Ok(()) => Ok(()),
            Err(_) if self.disk.is_off() => Err(StopReason::PowerLost),
            Err(error) => Err(check_opens(&error).into()),
        }
    }

    /// Runs one turn, during which the log may move.
    pub(super) fn turn_with_move(&mut self, log_move: &mut LogMove) -> Result<(), StopReason> {
        let progress = self.node().disk_store.new_log_progress();
        if progress.is_some() && log_move.helped {
            self.help_log_move();
        }
        self.turn()?;
        if progress.is_none_or(|(done, bytes)| done < bytes) {
            return Ok(());
        }
        self.counters.logs_moved += u64::from(self.node().disk_store.new_log_progress().is_none());
        if self.node().observer.in_checkpoint() && log_move.cuts < CUTS_MAX {
            log_move.cuts += 1;
            self.cut_log_move()?;
        }
        Ok(())
    }

    fn help_log_move(&mut self) {
        let ids: Vec<StripeId> = self.model.volumes.keys().copied().collect();
        self.node().engines.values_mut().for_each(|engine| engine.withholds_commit = false);
        ids.into_iter().for_each(|id| self.announce_commit(id));
        self.now_ms += HELPED_TURN_MS;
        let now_ms = self.now_ms;
        self.node().disk_store.tick(now_ms);
    }

    /// Checks the state that a power cut would leave now.
    fn cut_log_move(&mut self) -> Result<(), Violation> {
        let seed = self.rng.bits();
        let mut fork = self.fork(seed);
        fork.counters.cuts_in_log_move += 1;
        fork.counters.cuts_in_conversion += u64::from(is_first_release(&self.disk));
        let result = fork.after_cut(false);
        self.counters.add(&fork.counters);
        result.map_err(|violation| Violation {
            what: format!("cut while the log moves: {}", violation.what),
            ..violation
        })
    }
}
