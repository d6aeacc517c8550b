//! Resizes the WAL, or moves it to another disk, while the disk store keeps serving.
//!
//! A ring cannot be resized while it holds frames, so a second ring is prepared alongside it. The
//! new ring is filled with zeroes, because each write to an unwritten extent would cost a file
//! system journal update.
//!
//! ```text
//! Waiting ─► Allocating ─► Zeroing ─► Syncing ─► Ready ─► Shrinking ─► Leaving ─► old ring discarded
//!                                                 ▲──────────┴───────────┘
//! ```
//!
//! Nothing is logged while *Leaving*, so the backlog must be small by then. While *Shrinking*, each pass
//! admits less than half of what it applies, until little is left or a pass gains nothing. A last
//! pass applies everything, and its checkpoint starts the WAL in the new, empty ring. If a record
//! cannot be applied yet, the state returns to *Ready*.
//!
//! Until both superblocks refer to the new ring, the old WAL is intact and the new ring's contents
//! are ignored. After that, the old ring is no longer needed.
//!
//! A ring that the WAL leaves for a dedicated disk is not discarded, because it is the WAL's
//! [`LogHome`]. A WAL that returns to a home without enough space becomes smaller.

mod mover;

pub(crate) use mover::LogMover;

use crate::disk_store::{
    StoreError, WantedLog,
    state::{journal::Journal, output::OutputQueues, replica::Replica, replicas::ReplicaTable},
    token::{IoPurpose, token},
};
use crate::store::{LogHome, LogInfo, SlotStore, fitting};
use holdfast_io::{Disk, DiskError, DiskErrorKind, FileId, Op, OpResult, Token};
use holdfast_types::{
    DiskId,
    mutant::{self, Mutant},
};
use holdfast_wal::{RecoveryStart, Ring, RingConfig};
use std::ops::Range;

/// Size of each zeroing write. The writes are durable, so no other flush waits for more data than
/// this. An idle disk issues them back to back. A busy disk issues one per tick, or keeps pace with
/// the clients' WAL writes, so under heavy load zeroing ends once clients have logged as much as
/// the new ring holds.
const ZEROES_BYTES: u64 = 256 << 10;
/// The delay before preparation starts, which leaves a newly opened disk to more urgent work.
const BEGIN_AFTER_MS: u64 = 3000;
/// The WAL moves once at most this much is unapplied, because new writes stall while it is applied.
const LEAVE_UNAPPLIED_MAX: u64 = 4 << 20;
/// The WAL also moves once a pass leaves this percentage of its backlog. The backlog then consists of
/// the writers' queues, or the WAL is too small to be paced.
const NO_GAIN_PERCENT: u64 = 75;
/// The delay before a failed move is retried.
const RETRY_MS: u64 = 5000;
/// The longest that a move waits for a record that cannot be applied.
const LEAVING_MS_MAX: u64 = 500;

/// The state of a pending move to a new ring, if there is one.
#[derive(Debug, Default)]
pub(crate) struct LogMigration {
    target: Option<TargetRing>,
    /// The number of disk operations in flight.
    in_flight: u32,
}

/// The ring that the log moves to.
#[derive(Debug)]
struct TargetRing {
    ring: Ring,
    route: Route,
    /// The result of [`Disk::flushes`] for the new ring, which may be on another device.
    flushes: bool,
    /// Whether to wait until the current ring has been filled once.
    once_used: bool,
    /// The position of the current WAL when the preparation began.
    began_at: u64,
    stage: MigrationStage,
}

/// How a move relates to the WAL's home.
#[derive(Clone, Debug)]
enum Route {
    /// The new ring is on the same disk as the old one.
    Resize,
    /// The old ring becomes the home, without these offsets.
    Leave { excess: Range<u64> },
    /// The new ring lies in the home.
    Return(LogHome),
}

impl TargetRing {
    /// The leading bytes of the ring that were allocated before the move.
    fn held_bytes(&self) -> u64 {
        match self.route {
            Route::Return(home) => home.held_bytes.min(self.ring.bytes()),
            Route::Resize | Route::Leave { .. } => 0,
        }
    }

    /// Returns a smaller target after this one has not fitted. Only a return is worth that.
    fn shrunk(self) -> Option<Self> {
        let Route::Return(_) = self.route else { return None };
        let (bytes, held) = (self.ring.bytes(), self.held_bytes());
        let room = if held < bytes { held.max(bytes / 2) } else { bytes / 2 };
        let ring = Ring { config: fitting(self.ring.config, room), ..self.ring };
        let stage = MigrationStage::Waiting(Some(0));
        (ring.bytes() < bytes).then_some(Self { ring, stage, ..self })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MigrationStage {
    /// Nothing has started. The value is the time of the first tick.
    Waiting(Option<u64>),
    /// The ring's space is being allocated.
    Allocating,
    Zeroing {
        /// The number of bytes submitted so far.
        begun: u64,
        /// Whether a tick has passed since the last write.
        may_write: bool,
    },
    Syncing,
    Ready {
        not_before_ms: u64,
    },
    Shrinking {
        /// The backlog before the running or the next pass.
        backlog: u64,
        /// Whether that pass has started.
        has_pass: bool,
    },
    Leaving {
        since_ms: u64,
    },
}

impl MigrationStage {
    /// Returns the stage that follows when the new ring is ready and no pass runs.
    fn between_passes(backlog: u64, gained_nothing: bool, now_ms: u64) -> Self {
        match backlog <= LEAVE_UNAPPLIED_MAX || gained_nothing {
            true => Self::Leaving { since_ms: now_ms },
            false => Self::Shrinking { backlog, has_pass: false },
        }
    }
}

/// The purpose of a disk operation, which is stored in its token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MigrationOp {
    Allocate = 1,
    Zero = 2,
    Sync = 3,
    Reclaim = 4,
    Reserve = 5,
}

impl LogMigration {
    /// Whether no operation is in flight.
    pub(crate) fn has_no_io(&self) -> bool {
        self.in_flight == 0
    }

    pub(crate) fn shape(
        &mut self,
        disk: &mut dyn Disk,
        wanted: &WantedLog,
        used: &Ring,
        store: &mut SlotStore,
        out: &mut OutputQueues,
    ) -> Result<(), StoreError> {
        let WantedLog { segment_bytes, segments, apart, once_used, drive_bytes } = *wanted;
        let config = RingConfig { segment_bytes, segments }.validate();
        let config = config.map_err(|error| StoreError::Options(error.to_string()))?;
        // Release the rings that an earlier move, completed or abandoned, left behind.
        let home = store.log_home(disk, drive_bytes);
        for (file, bytes) in store.spare_logs(disk, home.as_ref()) {
            self.reclaim(file, 0..bytes, out);
        }
        if let Some(home) = home.filter(|_| apart) {
            self.reserve(&home, out);
        }
        if used.config == config && used.indexed && store.wal_on_dedicated_disk() == apart {
            return Ok(());
        }
        let home = home.filter(|_| !apart);
        let route = match home {
            Some(home) => Route::Return(home),
            None if apart && !store.wal_on_dedicated_disk() => {
                Route::Leave { excess: store.log_excess(used, drive_bytes) }
            }
            None => Route::Resize,
        };
        let ring = store.other_ring(disk, config, apart, home.as_ref())?;
        self.target = ring.map(|ring| TargetRing {
            ring,
            route,
            flushes: disk.flushes(ring.file),
            once_used,
            began_at: 0,
            stage: MigrationStage::Waiting(None),
        });
        Ok(())
    }

    /// Takes back the space of a home that an earlier release gave away.
    fn reserve(&mut self, home: &LogHome, out: &mut OutputQueues) {
        if home.held_bytes < home.due_bytes {
            let (offset, len) = (home.base + home.held_bytes, home.due_bytes - home.held_bytes);
            self.in_flight += 1;
            let op = Op::Allocate { file: home.file, offset, len };
            out.ops.push(step_token(MigrationOp::Reserve), op);
        }
    }

    /// Returns the bytes prepared so far and the total size of the new ring.
    pub(crate) fn progress(&self) -> Option<(u64, u64)> {
        let new = self.target.as_ref()?;
        if new.once_used && matches!(new.stage, MigrationStage::Waiting(_)) {
            return None;
        }
        let done = match new.stage {
            MigrationStage::Waiting(_) | MigrationStage::Allocating => 0,
            MigrationStage::Zeroing { begun, .. } => begun,
            MigrationStage::Syncing
            | MigrationStage::Ready { .. }
            | MigrationStage::Shrinking { .. }
            | MigrationStage::Leaving { .. } => new.ring.bytes(),
        };
        Some((done, new.ring.bytes()))
    }

    /// Whether logging is paused because the WAL is about to switch rings.
    pub(crate) fn is_leaving(&self) -> bool {
        matches!(self.target, Some(TargetRing { stage: MigrationStage::Leaving { .. }, .. }))
    }

    /// Whether writers are slowed down to reduce the backlog.
    pub(crate) fn is_shrinking(&self) -> bool {
        matches!(self.target, Some(TargetRing { stage: MigrationStage::Shrinking { .. }, .. }))
    }

    /// Whether an apply pass should run to reduce the backlog so that the WAL can move.
    pub(crate) fn is_move_due(&self, replicas: &ReplicaTable) -> bool {
        let is_ready =
            matches!(self.target, Some(TargetRing { stage: MigrationStage::Ready { .. }, .. }));
        (is_ready || self.is_shrinking()) && replicas.totals().settled > LEAVE_UNAPPLIED_MAX / 2
    }

    /// Whether the final apply pass can start, which requires every logged record to be durable and
    /// known to be committed.
    pub(crate) fn may_leave(&self, replicas: &ReplicaTable, journal: &Journal) -> bool {
        let can_go = |replica: &Replica| {
            let first = replica.log.record(replica.log.appliable().next());
            first.is_none_or(|record| record.logged.is_none())
        };
        self.is_leaving()
            && journal.wal_queue.under_way() == 0
            && journal.wal.is_idle()
            && (replicas.iter().all(can_go) || mutant::active(Mutant::LogLeftUnapplied))
    }

    /// Starts the initial delay, or allows the next zeroing write.
    pub(crate) fn tick(&mut self, now_ms: u64) {
        match self.target.as_mut().map(|target| &mut target.stage) {
            Some(MigrationStage::Waiting(since_ms)) => {
                since_ms.get_or_insert(now_ms);
            }
            Some(MigrationStage::Zeroing { may_write, .. }) => *may_write = true,
            _ => {}
        }
    }

    /// Postpones the move and resumes logging in the current ring.
    pub(crate) fn postpone(&mut self, now_ms: u64) {
        if let Some(TargetRing { stage, .. }) = &mut self.target
            && matches!(stage, MigrationStage::Leaving { .. })
        {
            *stage = MigrationStage::Ready { not_before_ms: now_ms + RETRY_MS };
        }
    }

    /// Handles a completed operation. Any error is a disk failure that the caller must handle.
    pub(crate) fn step_done(
        &mut self,
        step: u32,
        result: Result<OpResult, DiskError>,
        now_ms: u64,
        out: &mut OutputQueues,
    ) -> Result<(), DiskError> {
        let is = |wanted: MigrationOp| step == wanted as u32;
        self.in_flight -= 1;
        match (result, &mut self.target) {
            // This discard only releases an unused ring's space, and does not change the file's
            // length, so its failure is harmless.
            (Err(error), _) if is(MigrationOp::Reclaim) => {
                tracing::debug!(%error, "cannot release the space of an unused log");
            }
            (Err(error), _) if error.kind == DiskErrorKind::NoSpace && is(MigrationOp::Reserve) => {
                tracing::debug!(%error, "cannot reserve the space for the log's return");
            }
            (Err(error), _) if error.kind == DiskErrorKind::NoSpace => self.give_way(&error, out),
            (Err(error), _) => return Err(error),
            (Ok(OpResult::Written(bufs)), _) => out.keep_bufs(bufs),
            (Ok(_), None) => {}
            (Ok(_), Some(TargetRing { stage, .. })) if is(MigrationOp::Allocate) => {
                *stage = MigrationStage::Zeroing { begun: 0, may_write: true };
            }
            (Ok(_), Some(TargetRing { stage, .. })) if is(MigrationOp::Sync) => {
                *stage = MigrationStage::Ready { not_before_ms: now_ms };
            }
            (Ok(_), Some(_)) => {}
        }
        Ok(())
    }

    /// Releases what a ring that did not fit has taken, and continues with a smaller one if it can.
    fn give_way(&mut self, error: &DiskError, out: &mut OutputQueues) {
        let Some(target) = self.target.take() else { return };
        if !matches!(target.route, Route::Return(LogHome { is_fixed: true, .. })) {
            self.reclaim(target.ring.file, target.held_bytes()..target.ring.bytes(), out);
        }
        self.target = target.shrunk();
        if self.target.is_none() {
            tracing::warn!(
                %error,
                "not enough free space for a log of the requested size; free some and restart the node"
            );
        }
    }

    /// Returns the new ring and its start for the last checkpoint of a pass, or `None` if the WAL
    /// is not moving now.
    pub(crate) fn next_log(
        &mut self,
        old: &Ring,
        replicas: &ReplicaTable,
        now_ms: u64,
        out: &mut OutputQueues,
    ) -> Option<LogInfo> {
        if !self.is_leaving() {
            return None;
        }
        let is_empty = |replica: &Replica| {
            let first = replica.log.records().next();
            first.is_none_or(|(_, record)| record.logged.is_none())
        };
        let is_empty = replicas.iter().all(is_empty);
        if !is_empty && !mutant::active(Mutant::LogLeftUnapplied) {
            self.postpone(now_ms);
            return None;
        }
        let ring = self.target.as_ref()?.ring;
        if mutant::active(Mutant::HalfConverted) && !old.indexed {
            self.reclaim_ring(old, out);
        }
        Some(LogInfo { ring, start: ring.first() })
    }

    /// Switches to the new ring after both superblocks refer to it, and discards unneeded space.
    pub(crate) fn enter(
        &mut self,
        journal: &mut Journal,
        start: &RecoveryStart,
        disk: DiskId,
        out: &mut OutputQueues,
    ) {
        let Some(TargetRing { ring, route, flushes, .. }) = self.target.take() else { return };
        let old = *journal.wal.ring();
        journal.move_to(ring, start, flushes);
        match &route {
            Route::Leave { excess } => self.reclaim(old.file, excess.clone(), out),
            Route::Resize | Route::Return(_) => self.reclaim_ring(&old, out),
        }
        if let Route::Return(home @ LogHome { is_fixed: false, .. }) = route {
            self.reclaim(home.file, ring.bytes()..home.held_bytes, out);
        }
        let mib = ring.config.ring_bytes() >> 20;
        tracing::info!(%disk, mib, "the write-ahead log was resized");
    }

    fn reclaim_ring(&mut self, ring: &Ring, out: &mut OutputQueues) {
        self.reclaim(ring.file, ring.base..ring.base + ring.bytes(), out);
    }

    fn reclaim(&mut self, file: FileId, bytes: Range<u64>, out: &mut OutputQueues) {
        if !bytes.is_empty() {
            let (offset, len) = (bytes.start, bytes.end - bytes.start);
            self.in_flight += 1;
            out.ops.push(step_token(MigrationOp::Reclaim), Op::Discard { file, offset, len });
        }
    }
}

fn step_token(step: MigrationOp) -> Token {
    token(IoPurpose::NewLog, 0, step as u32)
}
