//! Takes a move of the WAL through its stages.

use super::{
    BEGIN_AFTER_MS, LEAVING_MS_MAX, LogMigration, MigrationOp, MigrationStage, NO_GAIN_PERCENT,
    TargetRing, ZEROES_BYTES, step_token,
};
use crate::disk_store::{
    apply::pass::ApplyPass,
    control::PendingControlOps,
    read::requests::ClientQueries,
    rebuild::tasks::PeerTasks,
    state::{
        clock::TickClock, health::DiskStoreHealth, journal::Journal, output::OutputQueues,
        replicas::ReplicaTable,
    },
};
use holdfast_io::{Buf, Op};

/// Prepares the new ring and decides when to leave the old one.
pub(crate) struct LogMover<'a> {
    pub(crate) log_migration: &'a mut LogMigration,
    pub(crate) out: &'a mut OutputQueues,
    pub(crate) apply_pass: &'a ApplyPass,
    pub(crate) replicas: &'a ReplicaTable,
    pub(crate) journal: &'a Journal,
    pub(crate) controls: &'a PendingControlOps,
    pub(crate) readers: &'a ClientQueries,
    pub(crate) peers: &'a PeerTasks,
    pub(crate) clock: &'a TickClock,
    pub(crate) health: &'a DiskStoreHealth,
}

impl LogMover<'_> {
    /// Advances the migration as far as is possible now.
    pub(crate) fn turn_new_log(&mut self) {
        if self.health.has_failed() {
            return;
        }
        if self.apply_pass.is_draining() {
            // A shutdown does not wait for the migration.
            if self.apply_pass.is_idle() {
                self.log_migration.postpone(self.clock.now_ms());
            }
            return;
        }
        let (now_ms, quiet) =
            (self.clock.now_ms(), self.clock.is_quiet() && self.readers.reads.is_empty());
        let may_leave = !self.health.is_damaged()
            && self.controls.resets.is_empty()
            && !self.peers.is_fetching();
        let totals = self.replicas.totals();
        let logged = totals.unapplied.saturating_sub(totals.outgoing);
        let position = self.journal.wal.cut().position.get();
        let was_full = position >= self.journal.wal.ring().config.ring_bytes();
        let LogMigration { target: Some(target), in_flight } = &mut *self.log_migration else {
            return;
        };
        let held_bytes = target.held_bytes();
        let TargetRing { ring, once_used, began_at, stage, .. } = target;
        match stage {
            MigrationStage::Waiting(since_ms) => {
                let waited = since_ms.map_or(0, |since_ms| now_ms.saturating_sub(since_ms));
                if waited >= BEGIN_AFTER_MS && *in_flight == 0 && (was_full || !*once_used) {
                    (*stage, *began_at) = (MigrationStage::Allocating, position);
                    // An allocation needs free space for its whole length, even where it is backed.
                    let (offset, len) = (ring.base + held_bytes, ring.bytes() - held_bytes);
                    if len == 0 {
                        *stage = MigrationStage::Zeroing { begun: 0, may_write: true };
                        return;
                    }
                    let op = Op::Allocate { file: ring.file, offset, len };
                    self.out.ops.push(step_token(MigrationOp::Allocate), op);
                    *in_flight += 1;
                }
            }
            MigrationStage::Allocating => {}
            MigrationStage::Zeroing { begun, may_write } => {
                let lags = *began_at + *begun + ZEROES_BYTES <= position;
                if *begun < ring.bytes() && *in_flight == 0 && (quiet || *may_write || lags) {
                    *may_write = false;
                    let len = (ring.bytes() - *begun).min(ZEROES_BYTES);
                    let mut bufs = self.out.bufs();
                    bufs.push(Buf::zeroes(len as usize));
                    let (file, offset) = (ring.file, ring.base + *begun);
                    let op = Op::Write { file, offset, bufs, durable: true };
                    self.out.ops.push(step_token(MigrationOp::Zero), op);
                    *begun += len;
                    *in_flight += 1;
                }
                if *begun == ring.bytes() && *in_flight == 0 {
                    *stage = MigrationStage::Syncing;
                    *in_flight += 1;
                    self.out.ops.push(step_token(MigrationOp::Sync), Op::Sync { file: ring.file });
                }
            }
            MigrationStage::Syncing => {}
            MigrationStage::Ready { not_before_ms } => {
                if may_leave && self.apply_pass.is_idle() && now_ms >= *not_before_ms {
                    *stage = MigrationStage::between_passes(logged, false, now_ms);
                }
            }
            MigrationStage::Shrinking { .. } if !may_leave => {
                *stage = MigrationStage::Ready { not_before_ms: now_ms };
            }
            MigrationStage::Shrinking { has_pass, .. } if !self.apply_pass.is_idle() => {
                *has_pass = true;
            }
            MigrationStage::Shrinking { backlog, has_pass } => {
                let gained_nothing = *has_pass && logged * 100 >= *backlog * NO_GAIN_PERCENT;
                *stage = MigrationStage::between_passes(logged, gained_nothing, now_ms);
            }
            MigrationStage::Leaving { since_ms } => {
                if now_ms.saturating_sub(*since_ms) > LEAVING_MS_MAX && self.apply_pass.is_idle() {
                    self.log_migration.postpone(self.clock.now_ms());
                }
            }
        }
    }
}
