//! The disk store's event dispatch. This module decides which handlers run, and in what order, on
//! an I/O completion, at the end of a turn (one iteration of the shard's loop), and on a timer
//! tick. It also passes results from one handler to the next.

use crate::disk_store::{
    DiskStore, Event,
    apply::carry_forward::CarryStall,
    scheduler::meter::Direction,
    state::{
        apply_phase::ApplyPhase,
        control_op::{ControlKind, ControlOp},
        health::{ApplyFailure, bad_payload},
        waiters::{LeafWait, Waiter},
    },
    token::{IoPurpose, TOKEN_OWNER, is_for, parts_of},
};
use crate::store::{self, LeafNo, MapId, StoreEvent};
use holdfast_io::{Completion, DiskError, IoQueue, OpResult};
use holdfast_wal::EntryId;

/// The growth of the backlog after which the thresholds of background work are checked again. It
/// corresponds to 16 small writes.
const REVIEW_BACKLOG_BYTES: u64 = 256 << 10;

impl DiskStore {
    /// Handles a completed disk operation.
    pub fn complete(&mut self, mut completion: Completion) {
        let bytes = bytes_moved(&completion);
        let direction = match completion.result {
            Ok(OpResult::Read(_)) if Self::ends_read(&completion) => Direction::ClientRead,
            Ok(OpResult::Read(_)) => Direction::OtherRead,
            _ => Direction::Write,
        };
        self.scheduler.meter.completed(bytes, direction);
        if completion.result.is_err() || self.health.full.holds() {
            let (has_failed, now_ms) = (self.health.has_failed(), self.clock.now_ms());
            match self.health.full.hold_unwritten(completion, has_failed, now_ms) {
                Some(ended) => completion = ended,
                None => return,
            }
        }
        match (completion.token.0 >> 56) as u8 {
            holdfast_wal::TOKEN_OWNER => {
                self.journal.wal.complete(completion);
                if let Some(error) = self.journal.wal.failure().cloned() {
                    self.fail(error);
                }
                self.durable_advanced();
            }
            store::TOKEN_OWNER => self.store_completion(completion),
            TOKEN_OWNER => self.own_completion(completion, bytes),
            owner => unreachable!("unknown completion owner {owner:#x}"),
        }
    }

    /// Whether `completion` is a successful disk read for [`Self::read`].
    #[must_use]
    #[inline]
    pub fn ends_read(completion: &Completion) -> bool {
        is_for(IoPurpose::Read, completion.token) && completion.result.is_ok()
    }

    /// Whether `completion` is a successful write of the WAL.
    #[must_use]
    #[inline]
    pub fn ends_frame(completion: &Completion) -> bool {
        holdfast_wal::Wal::owns(completion.token) && completion.result.is_ok()
    }

    /// Ends a turn: batches the appended records into frames and queues every disk operation that
    /// can start. Call `drain_events` afterwards.
    pub fn flush(&mut self, queue: &mut IoQueue) {
        self.empty_outbox();
        self.reserver().retry_reserves(false);
        self.copier().start_due_copies();
        self.filler().turn_fills(false);
        self.filler().turn_passes();
        self.log_mover().turn_new_log();
        self.turn_reclaim();
        self.peers.awaited.end_holds(&mut self.replicas);
        self.turn_snapshots();
        self.advance_apply_pass();
        self.turn_snapshots();
        self.awaiter().turn_applied();
        self.peers.jumps.reject_impossible(&self.replicas, &self.health, &mut self.out);
        self.replicas.trim_cache(&self.out.pool);
        self.flush_journal(queue);
        self.storage.store.limit_page_writes(self.pace().depth_max());
        self.storage.flush(queue);
        self.out.flush(queue);
        self.flush_held(queue);
        self.review_credits();
        self.reviewed_backlog = self.replicas.totals().backlog();
    }

    /// A cheaper [`Self::flush`] for turns with only appends, commits, reads and completed frames.
    /// It leaves the start of background work to a later turn, at the latest that of the next tick.
    pub fn flush_writes(&mut self, queue: &mut IoQueue) {
        if self.journal.wal_queue.has_outgoing() {
            self.empty_outbox();
        }
        if self.replicas.totals().backlog() >= self.reviewed_backlog + REVIEW_BACKLOG_BYTES
            || self.is_log_awaited()
        {
            return self.flush(queue);
        }
        self.flush_journal(queue);
        self.flush_reads(queue);
        if self.storage.space.lacks_credits() {
            self.review_credits();
        }
    }

    /// A cheaper [`Self::flush`] for turns in which only reads started or completed.
    pub fn flush_reads(&mut self, queue: &mut IoQueue) {
        if !self.snapshots.is_empty() {
            return self.flush(queue);
        }
        self.storage.store.flush_reads(queue);
        self.out.flush(queue);
    }

    /// Whether any background work may proceed when a record is logged, durable or committed.
    fn is_log_awaited(&self) -> bool {
        !self.apply_pass.is_idle()
            || self.apply_pass.is_draining()
            || self.journal.wal_queue.is_blocked()
            || self.log_migration.is_leaving()
            || self.storage.is_space_wanted()
            || self.replicas.has_snapshot_ops()
            || !self.snapshots.is_empty()
            || self.peers.is_fetching()
            || !self.peers.awaited.is_empty()
            || self.health.full.holds()
    }

    #[inline]
    fn empty_outbox(&mut self) {
        let room = self.pace().room_for_records();
        if self.journal.wal_queue.is_paced() && (1..u64::MAX).contains(&room) {
            self.order_outbox();
        }
        self.logger().empty_outbox(room);
    }

    fn review_credits(&mut self) {
        let credits = self.creditor().credits_now();
        self.storage.space.compare_credits(credits, &mut self.out);
    }

    /// Advances the clock. Call this a few times per second. After an idle period, the store
    /// applies and checkpoints what remains, regardless of the thresholds.
    pub fn tick(&mut self, now_ms: u64) {
        self.clock.tick(now_ms);
        let pass = self.pace().activity();
        self.scheduler.tick(now_ms, self.clock.clients.is_recent(), pass);
        let is_applying = self.pace().runs_beside_writers();
        let is_paced = self.journal.wal_queue.is_paced();
        self.apply_pass.backlog.tick(is_applying, is_paced);
        if let Some(throttle) = &mut self.apply_pass.throttle {
            throttle.tick(is_paced);
        }
        self.health.full.tick(now_ms);
        self.log_migration.tick(now_ms);
        self.replicas.end_old_holds(now_ms);
        self.controller().review_torn();
        self.peers.awaited.end_old_tracking(&mut self.replicas, now_ms);
        for id in self.creditor().blocking_holds() {
            self.replicas.end_hold(id);
            self.storage.space.short_wal_quota_grew();
        }
        self.storage.tick(now_ms);
        self.storage.review_earmarks(&self.replicas);
        self.share_failure();
    }

    fn own_completion(&mut self, Completion { token, result, .. }: Completion, bytes: usize) {
        let (kind, number, part) = parts_of(token);
        self.apply_pass.backlog.count_io(kind, bytes);
        let taken = match kind {
            IoPurpose::Read => return self.reader().read_done(number, part, result),
            IoPurpose::Copy => return self.copier().copy_read(number, part, result),
            IoPurpose::Snapshot => return self.snapshot_io_done(number, result),
            IoPurpose::Fresh => return self.fresh_written(number, result),
            IoPurpose::Fill => return self.fill_written(number, result),
            IoPurpose::FillRead => return self.filler().kept_read(number, part, result),
            IoPurpose::ApplyRead => self.applier().apply_read(number, part, result),
            IoPurpose::ApplyWrite => {
                self.applier().apply_written(number, result).map_err(ApplyFailure::Disk)
            }
            IoPurpose::Readback => self.applier().readback_read(number, result),
            IoPurpose::ReadbackWrite => {
                self.applier().readback_written(number, part, result).map_err(ApplyFailure::Disk)
            }
            IoPurpose::Carry => self.carry_forwarder().carry_read(number, result),
            IoPurpose::NewLog => {
                let now_ms = self.clock.now_ms();
                self.log_migration
                    .step_done(part, result, now_ms, &mut self.out)
                    .map_err(ApplyFailure::Disk)
            }
        };
        match taken {
            Ok(()) => {}
            Err(ApplyFailure::Disk(error)) => self.fail(error),
            Err(ApplyFailure::Payload(offset)) => self.fail_payload(offset),
        }
    }

    fn fresh_written(&mut self, write: usize, result: Result<OpResult, DiskError>) {
        if let Err(error) = self.out.written(result) {
            return self.fail(error);
        }
        let mut next = Some(write);
        while let Some(write) = next
            && let Some(written) = self.journal.fresh.run_written(write, &mut self.replicas)
        {
            if let Some(entry) = written.entry {
                self.journal.wal.release(entry);
                self.durable_advanced();
            }
            next = written.merged_next;
        }
    }

    fn fill_written(&mut self, number: usize, result: Result<OpResult, DiskError>) {
        if let Err(error) = self.out.written(result) {
            self.fail(error);
        }
        self.filler().fill_io_done(number);
    }

    fn store_completion(&mut self, completion: Completion) {
        let mut events = self.storage.complete(completion);
        for event in events.drain(..) {
            match event {
                StoreEvent::LeafLoaded { map, leaf } => self.wake(map, leaf, None),
                StoreEvent::LeafFailed { map, leaf, error } => {
                    self.wake(map, leaf, Some(error));
                }
                StoreEvent::CheckpointDone => self.checkpoint_done(),
                StoreEvent::Failed(error) => self.fail(error),
            }
        }
        self.storage.recycle_events(events);
    }

    /// Resumes the tasks waiting for a map leaf that has loaded or failed to load. `failed` is
    /// `Some(None)` if the leaf is corrupt, and `Some(Some(_))` after an I/O error.
    fn wake(&mut self, map: MapId, leaf: LeafNo, failed: Option<Option<DiskError>>) {
        let mut woken = self.storage.waiters.wake(map, leaf);
        for LeafWait { slot, waiter, .. } in woken.drain(..) {
            match (waiter, &failed) {
                (Waiter::Read(number), None) => self.reader().resolve_read(number),
                (Waiter::Read(number), Some(error)) => {
                    self.reader().fail_read(number, slot, error.clone())
                }
                (Waiter::Status(number), None) => self.status_reader().resolve_status(number),
                (Waiter::Status(number), Some(error)) => {
                    self.status_reader().fail_status(number, slot, error.clone());
                }
                (Waiter::Reserve(number), None) => self.reserver().resolve_reserve(number),
                (Waiter::Reserve(number), Some(_)) => self.reserver().deny_reserve(number),
                (Waiter::Copy(number), None) => self.copier().resume_copy(number),
                (Waiter::Copy(number), Some(error)) => {
                    self.copier().fail_copy(number, slot, error.clone())
                }
                (Waiter::Fill(number), None) => self.filler().resume_fill(number),
                (Waiter::Fill(number), Some(error)) => {
                    self.filler().fail_fill(number, slot, error.clone())
                }
                (Waiter::Apply(number), None) => self.resume_apply(number),
                // Fail the disk. Without the map leaf, the slot's records cannot be applied, and
                // the WAL could never be recycled past them.
                (Waiter::Apply(_), Some(Some(error))) => self.fail(error.clone()),
                (Waiter::Apply(number), Some(None)) => {
                    let MapId::Head(stripe) = map else {
                        unreachable!("records are applied to heads")
                    };
                    self.controller().lose_map(stripe, slot);
                    self.resume_apply(number);
                }
            }
        }
        self.storage.waiters.keep_woken(woken);
    }

    fn resume_apply(&mut self, number: usize) {
        if let Err(error) = self.applier().start_apply(number) {
            self.fail(error);
        }
    }

    /// Flushes the WAL and starts the fresh-slot writes of the newly framed entries.
    fn flush_journal(&mut self, queue: &mut IoQueue) {
        // Write no frame after a disk failure, even if the WAL itself is healthy. The entries that
        // wait for one have already been rejected.
        if self.health.has_failed() {
            return self.journal.fresh.start(None, &mut self.out);
        }
        if self.journal.wal_queue.unwritten.take_relief() {
            self.storage.space.short_wal_quota_grew();
        }
        let yields = self.pace().holds_frames();
        self.journal.wal.set_yielding(yields);
        let lacks_requests = self.pace().lacks_requests();
        self.journal.wal.set_saving_requests(lacks_requests);
        self.journal.wal_queue.flush(&mut self.journal.wal, &mut self.replicas, queue);
        self.journal.fresh.start(Some(self.journal.wal_queue.framed_upto()), &mut self.out);
        self.journal.add_cut_point();
    }

    /// Processes the entries that have become durable.
    fn durable_advanced(&mut self) {
        while let Some(control) =
            self.journal.take_durable(&mut self.replicas, self.apply_pass.upto())
        {
            self.control_durable(control);
        }
    }

    fn control_durable(&mut self, control: ControlOp) {
        self.controls.confirm(control, &mut self.replicas, &mut self.out);
        if matches!(control.what, ControlKind::Delete) && !self.apply_pass.holds_replicas() {
            self.controls.reap(&mut self.replicas, &mut self.storage, &mut self.out);
        }
    }

    /// Retries the writes that are waiting for free space, or fails them if the disk has failed.
    fn flush_held(&mut self, queue: &mut IoQueue) {
        if !self.health.full.holds() {
            return;
        }
        let Some(error) = self.health.failure().cloned() else {
            return self.health.full.flush(queue, self.clock.now_ms());
        };
        for token in self.health.full.give_up() {
            self.complete(Completion { token, result: Err(error.clone()), unwritten: None });
        }
    }

    fn turn_reclaim(&mut self) {
        // Return no space during a shutdown, because the next start resumes this work. Return none
        // with a damaged WAL either, because its unreadable part may refer to slots that appear to
        // be free.
        if self.health.is_dead() || self.apply_pass.is_draining() {
            return;
        }
        let is_unused = self.clock.is_quiet() && self.readers.reads.is_empty();
        self.storage.turn_reclaim(self.clock.now_ms(), is_unused, &mut self.out);
    }

    /// Advances the apply pass as far as it can go without waiting.
    fn advance_apply_pass(&mut self) {
        while !self.health.has_failed() {
            let before = self.apply_pass.phase();
            self.apply_pass.is_urgent |=
                before != ApplyPhase::Idle && self.pace().needs_urgent_pass();
            match before {
                ApplyPhase::Idle => self.begin_apply_pass(),
                ApplyPhase::Marking => self.apply_pass.await_mark(&self.journal.wal),
                ApplyPhase::Choosing => self.choose_more(),
                ApplyPhase::Applying => self.apply_more(),
                ApplyPhase::Carrying => match self.carry_forwarder().carry_more() {
                    Ok(()) => self.checkpointer().enter_barrier(),
                    Err(CarryStall::Full) => self.cutter().apply_instead(),
                    Err(CarryStall::Waits) => {}
                },
                ApplyPhase::Barrier(entry) => self.pass_barrier(entry),
                ApplyPhase::Checkpoint => {
                    if let Some(throttle) = &mut self.apply_pass.throttle {
                        throttle.advance_checkpoint(self.storage.store.checkpoint_progress());
                    }
                }
            }
            if self.apply_pass.may_reap() {
                self.controls.reap(&mut self.replicas, &mut self.storage, &mut self.out);
            }
            if self.apply_pass.phase() == before {
                return;
            }
        }
    }

    fn begin_apply_pass(&mut self) {
        self.journal.adopt_next_limit();
        if !self.health.is_damaged() {
            if self.pace().is_apply_pass_wanted() {
                let needs_whole_log = self.pace().needs_whole_log();
                self.controls.resets.cut();
                self.cutter().cut(needs_whole_log);
            }
        } else if self.controls.resets.is_empty() {
            self.checkpointer().begin_damaged();
        } else {
            // A reset needs a WAL that accepts entries, so the damaged one is abandoned.
            self.controls.resets.cut();
            self.cutter().cut_damaged();
        }
    }

    fn choose_more(&mut self) {
        let may_fold = self.pace().may_fold();
        self.apply_pass.choose_more(may_fold, &mut self.replicas, &mut self.storage);
        while let Some(stripe) = self.apply_pass.batch.lost.pop() {
            self.controller().give_up(stripe);
        }
    }

    /// Starts applying more slots of the current batch, and ends the batch when all are done.
    fn apply_more(&mut self) {
        let at_a_time = self.pace().apply_at_a_time();
        self.apply_pass.note_start(self.journal.wal.durable());
        if let Err(error) = self.applier().apply_more(at_a_time) {
            return self.fail(error);
        }
        if self.apply_pass.end_batch(&mut self.replicas, &mut self.storage) {
            self.checkpointer().enter_barrier();
        }
    }

    /// Begins the checkpoint once all entries up to `entry` are durable.
    fn pass_barrier(&mut self, entry: EntryId) {
        let wal = &self.journal.wal;
        if wal.durable() < entry
            || self.log_migration.is_leaving() && !wal.is_idle()
            || self.peers.fills.is_overwriting()
        {
            return;
        }
        let now_ms = self.clock.now_ms();
        let next = match self.apply_pass.batch.is_last() {
            true => self.log_migration.next_log(wal.ring(), &self.replicas, now_ms, &mut self.out),
            false => None,
        };
        self.checkpointer().begin_checkpoint(next);
    }

    /// Finishes a checkpoint after both superblocks have become durable.
    fn checkpoint_done(&mut self) {
        self.apply_pass.checkpoint_done(self.clock.now_ms());
        self.storage.review_earmarks(&self.replicas);
        self.snapshot_handler().confirm_clones();
        if self.health.is_damaged() {
            for control in self.controls.take_checkpointed() {
                self.control_durable(control);
            }
            if !self.apply_pass.leaves_damage() {
                return;
            }
            // The checkpoint has moved the start of the WAL above the damage.
            self.journal.restart(self.apply_pass.start());
            self.health.leave_damage();
            self.controller().send_again();
        }
        self.peers.jumps.finish(&mut self.replicas, &mut self.out);
        self.controls.resets.finish(&mut self.replicas, &mut self.out);
        if self.apply_pass.batch.is_last() && self.log_migration.is_leaving() {
            let disk = self.disk_id();
            self.log_migration.enter(
                &mut self.journal,
                self.apply_pass.start(),
                disk,
                &mut self.out,
            );
        }
        let now_ms = self.clock.now_ms();
        self.cutter().recycle(now_ms);
        self.reserver().retry_reserves(true);
        self.filler().turn_fills(true);
        self.filler().turn_passes();
        if self.apply_pass.is_idle() && !self.pace().has_work() {
            self.apply_pass.set_draining(false);
        }
    }

    /// Fails the disk because a durable WAL payload no longer matches its checksum. It also
    /// invalidates the segment's index, so that the next recovery detects the damage.
    fn fail_payload(&mut self, offset: u64) {
        if !self.health.has_failed()
            && let Some((token, op)) = self.journal.wal.distrust(offset)
        {
            self.out.ops.push(token, op);
        }
        self.fail(bad_payload(offset));
    }

    /// Latches the first failed write or sync. Nothing more is logged, applied or promised, but
    /// reads continue as far as the device allows.
    pub(super) fn fail(&mut self, error: DiskError) {
        if !self.health.latch(&error) {
            return;
        }
        // A running checkpoint must stop. It would otherwise sync, and record data as applied that
        // the failed write or flush may have lost.
        self.storage.store.stop(&error);
        self.out.emit(Event::DiskFailed(error.clone()));
        self.controls.refuse_all(self.journal.wal_queue.abandon(), &self.health, &mut self.out);
        self.controls.resets.refuse_all(&error, &mut self.out);
        self.replicas.refuse_streams(&mut self.out);
        self.reserver().retry_reserves(false);
    }
}

#[inline]
fn bytes_moved(completion: &Completion) -> usize {
    match &completion.result {
        Ok(OpResult::Read(buf)) => buf.len(),
        Ok(OpResult::Written(bufs)) => bufs.iter().map(|buf| buf.len()).sum(),
        Ok(OpResult::Done | OpResult::Ignored) | Err(_) => 0,
    }
}
