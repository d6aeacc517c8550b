//! Resizes the WAL, or moves it to another disk, while the disk store keeps serving.
//!
//! A ring cannot be resized while it holds frames, so a second ring is prepared alongside it. The
//! new ring is filled with zeroes, because each write to an unwritten extent would cost a file
//! system journal update.
//!
//! ```text
//! Waiting ─► Allocating ─► Zeroing ─► Syncing ─► Ready ◄─► Leaving ─► old ring discarded
//! ```
//!
//! *Ready* becomes *Leaving* when little is unapplied, or after a timeout. Nothing more is logged
//! then. An apply pass applies everything, and its checkpoint starts the WAL in the new, empty
//! ring. If a record cannot be applied yet, the state returns to *Ready*.
//!
//! Until both superblocks refer to the new ring, the old WAL is intact and the new ring's contents
//! are ignored. After that, the old ring is no longer needed.

use super::{
    ShelfError, WantedLog,
    clock::Clock,
    control::Controls,
    health::Health,
    journal::Journal,
    out::Out,
    peers::Peers,
    readers::Readers,
    replica::Replica,
    replicas::Replicas,
    round::Round,
    token::{Kind, token},
};
use crate::store::{LogInfo, Store};
use holdfast_io::{Buf, Disk, DiskError, DiskErrorKind, FileId, Op, OpResult, Token};
use holdfast_types::{
    DiskId,
    mutant::{self, Mutant},
};
use holdfast_wal::{Config, Ring, Start};

/// Size of each zeroing write. The writes are durable, so no other flush waits for more than this.
/// They run back to back on an idle disk, and once per tick on a busy one.
const ZEROES_BYTES: u64 = 256 << 10;
/// The delay before preparation starts, which leaves a newly opened disk to more urgent work.
const BEGIN_AFTER_MS: u64 = 3000;
/// The WAL moves once at most this much is unapplied, because new writes stall while it is applied.
const LEAVE_UNAPPLIED_MAX: u64 = 8 << 20;
/// After this long, the WAL moves regardless of how much is unapplied.
const LEAVE_ANYWAY_MS: u64 = 30_000;
/// The delay before a failed move is retried.
const RETRY_MS: u64 = 5000;
/// The longest that a move waits for a record that cannot be applied.
const LEAVING_MS_MAX: u64 = 500;

/// The state of a pending move to a new ring, if there is one.
#[derive(Debug, Default)]
pub(super) struct NewLog {
    target: Option<Target>,
    /// Operations that have not ended.
    in_flight: u32,
}

/// The ring that the log moves to.
#[derive(Debug)]
struct Target {
    ring: Ring,
    /// The result of [`Disk::flushes`] for the new ring, which may be on another device.
    flushes: bool,
    /// Whether to wait until the current ring has been filled once.
    once_used: bool,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Nothing has started. The value is the time of the first tick.
    Waiting(Option<u64>),
    /// The ring's space is being allocated.
    Allocating,
    Zeroing {
        /// Bytes whose writes were begun.
        begun: u64,
        /// A tick has passed since the last.
        may_write: bool,
    },
    Syncing,
    Ready {
        since_ms: u64,
        not_before_ms: u64,
    },
    Leaving {
        since_ms: u64,
    },
}

/// What an operation was for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Allocate = 1,
    Zero = 2,
    Sync = 3,
    GiveBack = 4,
}

impl NewLog {
    /// Whether no operation is under way.
    pub(super) fn rests(&self) -> bool {
        self.in_flight == 0
    }

    pub(super) fn shape(
        &mut self,
        disk: &mut dyn Disk,
        wanted: &WantedLog,
        used: &Ring,
        store: &mut Store,
        out: &mut Out,
    ) -> Result<(), ShelfError> {
        let WantedLog { segment_bytes, segments, apart, once_used } = *wanted;
        let config = Config { segment_bytes, segments }.validate();
        let config = config.map_err(|error| ShelfError::Options(error.to_string()))?;
        // What an earlier move left, or one that was given up.
        for (file, bytes) in store.spare_logs(disk) {
            self.give_back(file, 0, bytes, out);
        }
        if used.config == config && used.indexed && store.log_is_apart() == apart {
            return Ok(());
        }
        let ring = store.other_ring(disk, config, apart)?;
        self.target = ring.map(|ring| Target {
            ring,
            flushes: disk.flushes(ring.file),
            once_used,
            stage: Stage::Waiting(None),
        });
        Ok(())
    }

    /// Returns the bytes prepared so far and the total size of the new ring.
    pub(super) fn progress(&self) -> Option<(u64, u64)> {
        let new = self.target.as_ref()?;
        if new.once_used && matches!(new.stage, Stage::Waiting(_)) {
            return None;
        }
        let done = match new.stage {
            Stage::Waiting(_) | Stage::Allocating => 0,
            Stage::Zeroing { begun, .. } => begun,
            Stage::Syncing | Stage::Ready { .. } | Stage::Leaving { .. } => new.ring.bytes(),
        };
        Some((done, new.ring.bytes()))
    }

    /// Whether logging is paused because the WAL is about to switch rings.
    pub(super) fn is_leaving(&self) -> bool {
        matches!(self.target, Some(Target { stage: Stage::Leaving { .. }, .. }))
    }

    /// Whether an apply pass should run to reduce the backlog so that the WAL can move.
    pub(super) fn is_move_due(&self, replicas: &Replicas) -> bool {
        matches!(self.target, Some(Target { stage: Stage::Ready { .. }, .. }))
            && replicas.counts().settled > LEAVE_UNAPPLIED_MAX / 2
    }

    /// Whether the final apply pass can start, which requires every logged record to be durable and
    /// known to be committed.
    pub(super) fn may_leave(&self, replicas: &Replicas, journal: &Journal) -> bool {
        let can_go = |volume: &Replica| {
            let first = volume.log.record(volume.log.appliable().next());
            first.is_none_or(|record| record.logged.is_none())
        };
        self.is_leaving()
            && journal.intake.under_way() == 0
            && journal.wal.is_idle()
            && (replicas.iter().all(can_go) || mutant::active(Mutant::LogLeftUnapplied))
    }

    /// Starts the initial delay, or allows the next zeroing write.
    pub(super) fn tick(&mut self, now_ms: u64) {
        match self.target.as_mut().map(|target| &mut target.stage) {
            Some(Stage::Waiting(since_ms)) => {
                since_ms.get_or_insert(now_ms);
            }
            Some(Stage::Zeroing { may_write, .. }) => *may_write = true,
            _ => {}
        }
    }

    /// Postpones the move and resumes logging in the current ring.
    pub(super) fn stay(&mut self, now_ms: u64) {
        if let Some(Target { stage, .. }) = &mut self.target
            && let Stage::Leaving { since_ms } = *stage
        {
            *stage = Stage::Ready { since_ms, not_before_ms: now_ms + RETRY_MS };
        }
    }

    /// Handles a completed operation. Any error is a disk failure that the caller must handle.
    pub(super) fn step_done(
        &mut self,
        step: u32,
        result: Result<OpResult, DiskError>,
        now_ms: u64,
        out: &mut Out,
    ) -> Result<(), DiskError> {
        let is = |wanted: Step| step == wanted as u32;
        self.in_flight -= 1;
        match (result, &mut self.target) {
            // The old log's space; its length stays.
            (Err(error), _) if is(Step::GiveBack) => {
                tracing::debug!(%error, "cannot release the space of an unused log");
            }
            (Err(error), new) if error.kind == DiskErrorKind::NoSpace => {
                tracing::warn!(%error, "not enough free space for a log of the requested size");
                if let Some(Target { ring, .. }) = new.take() {
                    self.give_back_ring(&ring, out);
                }
            }
            (Err(error), _) => return Err(error),
            (Ok(OpResult::Written(bufs)), _) => out.keep_bufs(bufs),
            (Ok(_), None) => {}
            (Ok(_), Some(Target { stage, .. })) if is(Step::Allocate) => {
                *stage = Stage::Zeroing { begun: 0, may_write: true };
            }
            (Ok(_), Some(Target { stage, .. })) if is(Step::Sync) => {
                *stage = Stage::Ready { since_ms: now_ms, not_before_ms: now_ms };
            }
            (Ok(_), Some(_)) => {}
        }
        Ok(())
    }

    /// Returns the new ring and its start for the last checkpoint of a pass, or `None` if the WAL
    /// is not moving now.
    pub(super) fn next_log(
        &mut self,
        old: &Ring,
        replicas: &Replicas,
        now_ms: u64,
        out: &mut Out,
    ) -> Option<LogInfo> {
        if !self.is_leaving() {
            return None;
        }
        let is_empty = |volume: &Replica| {
            let first = volume.log.records().next();
            first.is_none_or(|(_, record)| record.logged.is_none())
        };
        let is_empty = replicas.iter().all(is_empty);
        if !is_empty && !mutant::active(Mutant::LogLeftUnapplied) {
            self.stay(now_ms);
            return None;
        }
        let ring = self.target.as_ref()?.ring;
        if mutant::active(Mutant::HalfConverted) && !old.indexed {
            self.give_back_ring(old, out);
        }
        Some(LogInfo { ring, start: ring.first() })
    }

    /// Switches to the new ring after both superblocks refer to it, and discards the old one.
    pub(super) fn enter(
        &mut self,
        journal: &mut Journal,
        start: &Start,
        disk: DiskId,
        out: &mut Out,
    ) {
        let Some(Target { ring, flushes, .. }) = self.target.take() else { return };
        let old = *journal.wal.ring();
        journal.move_to(ring, start, flushes);
        self.give_back_ring(&old, out);
        let mib = ring.config.ring_bytes() >> 20;
        tracing::info!(%disk, mib, "the write-ahead log was resized");
    }

    fn give_back_ring(&mut self, ring: &Ring, out: &mut Out) {
        self.give_back(ring.file, ring.base, ring.bytes(), out);
    }

    fn give_back(&mut self, file: FileId, offset: u64, len: u64, out: &mut Out) {
        self.in_flight += 1;
        out.ops.push(step_token(Step::GiveBack), Op::Discard { file, offset, len });
    }
}

/// Prepares the new ring and decides when to leave the old one.
pub(super) struct LogMover<'a> {
    pub(super) new_log: &'a mut NewLog,
    pub(super) out: &'a mut Out,
    pub(super) round: &'a Round,
    pub(super) replicas: &'a Replicas,
    pub(super) journal: &'a Journal,
    pub(super) controls: &'a Controls,
    pub(super) readers: &'a Readers,
    pub(super) peers: &'a Peers,
    pub(super) clock: &'a Clock,
    pub(super) health: &'a Health,
}

impl LogMover<'_> {
    /// Takes the steps that can be taken now.
    pub(super) fn turn_new_log(&mut self) {
        if self.health.has_failed() {
            return;
        }
        if self.round.is_draining() {
            // Whoever stops does not wait for this.
            if self.round.is_idle() {
                self.new_log.stay(self.clock.now_ms());
            }
            return;
        }
        let (now_ms, quiet) =
            (self.clock.now_ms(), self.clock.is_quiet() && self.readers.reads.is_empty());
        let may_leave = !self.health.is_damaged()
            && self.round.is_idle()
            && self.controls.resets.is_empty()
            && !self.peers.is_fetching();
        let unapplied = self.replicas.counts().unapplied;
        let was_full =
            self.journal.wal.cut().position.get() >= self.journal.wal.ring().config.ring_bytes();
        let NewLog { target: Some(target), in_flight } = &mut *self.new_log else { return };
        let Target { ring, once_used, stage, .. } = target;
        match stage {
            Stage::Waiting(since_ms) => {
                let waited = since_ms.map_or(0, |since_ms| now_ms.saturating_sub(since_ms));
                if waited >= BEGIN_AFTER_MS && *in_flight == 0 && (was_full || !*once_used) {
                    *stage = Stage::Allocating;
                    let op = Op::Allocate { file: ring.file, offset: ring.base, len: ring.bytes() };
                    self.out.ops.push(step_token(Step::Allocate), op);
                    *in_flight += 1;
                }
            }
            Stage::Allocating => {}
            Stage::Zeroing { begun, may_write } => {
                if *begun < ring.bytes() && *in_flight == 0 && (quiet || *may_write) {
                    *may_write = false;
                    let len = (ring.bytes() - *begun).min(ZEROES_BYTES);
                    let mut bufs = self.out.bufs();
                    bufs.push(Buf::zeroes(len as usize));
                    let (file, offset) = (ring.file, ring.base + *begun);
                    let op = Op::Write { file, offset, bufs, durable: true };
                    self.out.ops.push(step_token(Step::Zero), op);
                    *begun += len;
                    *in_flight += 1;
                }
                if *begun == ring.bytes() && *in_flight == 0 {
                    *stage = Stage::Syncing;
                    *in_flight += 1;
                    self.out.ops.push(step_token(Step::Sync), Op::Sync { file: ring.file });
                }
            }
            Stage::Syncing => {}
            Stage::Ready { since_ms, not_before_ms } => {
                let waited = now_ms.saturating_sub(*since_ms) >= LEAVE_ANYWAY_MS;
                let is_due = unapplied <= LEAVE_UNAPPLIED_MAX || waited;
                if may_leave && is_due && now_ms >= *not_before_ms {
                    *stage = Stage::Leaving { since_ms: now_ms };
                }
            }
            Stage::Leaving { since_ms } => {
                if now_ms.saturating_sub(*since_ms) > LEAVING_MS_MAX && self.round.is_idle() {
                    self.new_log.stay(self.clock.now_ms());
                }
            }
        }
    }
}

fn step_token(step: Step) -> Token {
    token(Kind::NewLog, 0, step as u32)
}

/// Whether a token belongs to an operation of this module.
pub(super) fn is_for_new_log(token: Token) -> bool {
    let steps = [Step::Allocate, Step::Zero, Step::Sync, Step::GiveBack];
    steps.into_iter().any(|step| token == step_token(step))
}
