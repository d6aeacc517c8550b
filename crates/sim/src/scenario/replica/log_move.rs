//! Logs that take another size or place, or leave the first release's format, beside clients. The checkpoint that
//! moves one is one among many, and the cuts that end lives would seldom meet it: it has cuts of its own.

use super::{MIB, StopReason, World, format::is_first_release};
use crate::{
    invariants::{Violation, i5_nothing_acknowledged_is_lost::check_opens},
    rng::SimRng,
};
use holdfast_replica::{DiskStore, WantedLog};
use holdfast_types::VolumeId;

/// Starts after which the log is to have another shape, or the one that it has, among a hundred.
const SHAPED_PERCENT: u32 = 30;
/// Stretches of work that help a log to move, among a hundred: it waits for seconds, and for all to be committed.
const HELPED_PERCENT: u32 = 70;
/// What passes in each of their turns.
const HELPED_TURN_MS: u64 = 20;
/// Turns that they take longer for it at most.
const TURNS_OVER_MAX: u64 = 2000;
/// Cuts in one stretch of work: a few checkpoints' worth.
const CUTS_MAX: u32 = 40;

/// What a stretch of work does about a log that is to move.
pub(super) struct LogMove {
    helped: bool,
    cuts: u32,
}

impl LogMove {
    pub(super) fn draw(rng: &mut SimRng) -> Self {
        Self { helped: rng.percent(HELPED_PERCENT), cuts: 0 }
    }

    /// Whether a stretch that is `over` its time by so many turns goes on until the log has moved.
    pub(super) fn is_awaited(&self, disk_store: &DiskStore, over: u64) -> bool {
        self.helped && over < TURNS_OVER_MAX && disk_store.new_log_progress().is_some()
    }
}

impl World {
    /// Says which log is wanted: sometimes, and at every start of a disk that is not converted yet.
    pub(super) fn shape_log(&mut self, disk_store: &mut DiskStore) -> Result<(), StopReason> {
        if !self.rng.percent(SHAPED_PERCENT) && !is_first_release(&self.disk) {
            return Ok(());
        }
        let wanted = WantedLog {
            segment_bytes: MIB as u32,
            segments: self.rng.within(4..8) as u32,
            apart: self.rng.percent(30),
            once_used: self.rng.percent(30),
        };
        match disk_store.shape_log(&mut self.disk, &wanted) {
            Ok(()) => Ok(()),
            Err(_) if self.disk.is_off() => Err(StopReason::PowerLost),
            Err(error) => Err(check_opens(&error).into()),
        }
    }

    /// A turn, in which the log may move.
    pub(super) fn turn_beside(&mut self, log_move: &mut LogMove) -> Result<(), StopReason> {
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
        let ids: Vec<VolumeId> = self.model.volumes.keys().copied().collect();
        self.node().engines.values_mut().for_each(|engine| engine.stuck = false);
        ids.into_iter().for_each(|id| self.tell_commit(id));
        self.now_ms += HELPED_TURN_MS;
        let now_ms = self.now_ms;
        self.node().disk_store.tick(now_ms);
    }

    /// Checks what a cut of power would leave now.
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
