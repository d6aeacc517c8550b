//! The phase of a catch-up that fetches slots.

use super::{CatchUpState, DiskStoreCall, Puller, SourceConnId, slot_scan::SlotScan};
use crate::disk_store::{FillError, FillPass, ReadError};
use holdfast_types::{
    Lsn, SLOT_BLOCKS, SlotNo,
    mutant::{self, Mutant},
};
use holdfast_wire::{
    Refusal,
    catchup::{CatchUpError, CatchUpRequest, SlotCopy},
    snapshot::SourceMap,
};

/// A reply that waits until the disk store has stored the previous one.
#[derive(Debug)]
pub(super) struct PendingSlots {
    pub(super) by: SourceConnId,
    /// The index in the job's list of sources.
    pub(super) source: usize,
    pub(super) slots: Vec<SlotCopy>,
    pub(super) applied: Lsn,
}

impl Puller {
    /// Handles the result of applying the replica's whole log.
    pub(crate) fn settled_all(&mut self, result: Result<Lsn, Refusal>, now_ms: u64) {
        if !self.returned(now_ms) {
            return;
        }
        self.deadline_ms = None;
        match result {
            Ok(last) if last == self.last => {
                match self.opened.as_ref().is_some_and(|opened| !opened.maps.is_empty()) {
                    true => self.plan_pass(),
                    false => self.begin_filling(None, last, now_ms),
                }
            }
            Ok(last) => {
                let cause = format!("the log ends at {last}, expected {}", self.last);
                self.fail_source(&cause, now_ms);
            }
            // A newer `settle_all` call has superseded the puller's call, so the puller retries.
            Err(Refusal::Full) => self.fail_source("the replica is busy", now_ms),
            Err(refusal) => self.end(Err(refusal.into())),
        }
    }

    fn plan_pass(&mut self) {
        let Some(opened) = self.opened.clone() else {
            unreachable!("the source was opened before the pass")
        };
        self.step(CatchUpState::Planning);
        self.call(DiskStoreCall::BeginPass(opened));
    }

    /// Starts fetching the map that the disk store has chosen, or handles its error.
    pub(crate) fn pass_begun(&mut self, result: Result<FillPass, FillError>, now_ms: u64) {
        if !self.returned(now_ms) {
            return;
        }
        self.filling_from = self.source;
        match result {
            Ok(pass) => self.begin_filling(Some(pass.map), pass.above, now_ms),
            Err(error) => self.fill_failed(error, now_ms),
        }
    }

    fn begin_filling(&mut self, map: Option<SourceMap>, above: Lsn, now_ms: u64) {
        (self.map, self.above) = (map, above);
        let blocks = self.opened.as_ref().map_or(0, |opened| opened.blocks);
        self.scan = SlotScan::new(blocks.div_ceil(SLOT_BLOCKS as u64));
        if let Some(opened) = &self.opened {
            self.progress.map_begins(opened, map, above);
        }
        self.extra_sources_decided = false;
        self.step(CatchUpState::Filling);
        self.request_from_idle_sources(now_ms);
    }

    /// Returns the next slot request for a source, or `None` if no range is left for it.
    pub(super) fn next_slots_request(&mut self, conn: SourceConnId) -> Option<CatchUpRequest> {
        let mut above = self.above;
        if mutant::active(Mutant::CatchUpOffByOne) {
            above = above.next();
        }
        if mutant::active(Mutant::DeltaBaseTooHigh) {
            above = above.max(self.job.catch_up.settle);
        }
        let from = self.scan.next(conn)?;
        Some(match self.map {
            map if conn == self.conn && self.whole_slot_sources.contains(&self.source) => {
                CatchUpRequest::WholeSlots { map, from, above }
            }
            Some(map) => CatchUpRequest::MapSlots { map, from, above },
            None => CatchUpRequest::Slots { from, above },
        })
    }

    /// Returns whether a reply from this source is waiting for the disk store.
    pub(super) fn holds(&self, conn: SourceConnId) -> bool {
        self.held.iter().any(|held| held.by == conn)
    }

    /// Validates and queues a reply with slots from the primary source.
    pub(super) fn slots_received(
        &mut self,
        slots: Vec<SlotCopy>,
        next: Option<SlotNo>,
        applied: Lsn,
        now_ms: u64,
    ) {
        let from = self.scan.next(self.conn);
        if let Some(fault) = from.and_then(|from| fault_of(&slots, next, from)) {
            return self.fail_source(fault, now_ms);
        }
        self.take_slots(
            PendingSlots { by: self.conn, source: self.source, slots, applied },
            next,
            now_ms,
        );
    }

    pub(super) fn take_slots(
        &mut self,
        mut reply: PendingSlots,
        next: Option<SlotNo>,
        now_ms: u64,
    ) {
        self.scan.record_reply(reply.by, &mut reply.slots, next);
        self.progress.slots_received(&reply.slots, self.scan.passed(), reply.applied);
        // Add no extra sources once partial slots arrive. Other sources may not have tracked the
        // changed blocks, and would send whole slots.
        self.extra_sources_decided |= reply.slots.iter().any(|slot| slot.kept != 0);
        self.held.push_back(reply);
        self.add_extra_sources(now_ms);
        self.fill(now_ms);
    }

    /// Passes the next reply to the disk store and requests more slots meanwhile. The disk store
    /// works on one reply at a time, and each source has at most one more in flight or queued.
    fn fill(&mut self, now_ms: u64) {
        if self.calls > 0 {
            return;
        }
        let early = self.scan.is_done() && mutant::active(Mutant::JumpBeforeComplete);
        if let Some(held) = self.held.pop_front().filter(|_| !early) {
            let PendingSlots { source, mut slots, applied, .. } = held;
            slots.retain(|slot| slot.mask | slot.kept == 0 || !self.scans_for_discards());
            self.filling_from = source;
            self.call(DiskStoreCall::Fill(slots, applied));
            self.request_from_idle_sources(now_ms);
        } else if self.scan.is_done() && self.scans_for_discards() {
            self.end(Err(CatchUpError::Full));
        } else if self.scan.is_done() {
            let Some(opened) = self.opened.clone() else {
                unreachable!("the source was opened before the pass")
            };
            self.step(CatchUpState::Jumping);
            self.call(DiskStoreCall::FillDone(opened));
        }
    }

    /// Handles the result of storing a reply's slots.
    pub(crate) fn filled(&mut self, result: Result<(), FillError>, now_ms: u64) {
        if !self.returned(now_ms) {
            return;
        }
        match result {
            Ok(()) => self.fill(now_ms),
            Err(FillError::Full) if self.handle_full_disk(now_ms) => self.fill(now_ms),
            Err(error) => self.fill_failed(error, now_ms),
        }
    }

    /// Handles the end of a pass over one map. After the head, the replica's log durably continues
    /// from the source's applied LSN.
    pub(crate) fn fill_done(&mut self, result: Result<(), FillError>, now_ms: u64) {
        // A completed pass is progress even if the source has failed in the meantime.
        let was_frozen = matches!(self.map, Some(SourceMap::Frozen(_)));
        if result.is_ok() {
            self.source_passes = 0;
        }
        if let (Ok(()), Some(opened), false) = (&result, &self.opened, was_frozen) {
            (self.last, self.prev_epoch) = (opened.applied, opened.applied_epoch);
            self.durable = self.durable.max(Some(opened.applied));
        }
        if !self.returned(now_ms) {
            return;
        }
        match result {
            Ok(()) if was_frozen => self.plan_pass(),
            Ok(()) => self.ask_records(now_ms),
            Err(error) => self.fill_failed(error, now_ms),
        }
    }

    fn fill_failed(&mut self, error: FillError, now_ms: u64) {
        // The scan has already passed the rejected slots, so no extra source may continue this
        // pass.
        self.drop_extra_sources();
        if matches!(error, FillError::Malformed(_) | FillError::NoBase)
            && self.filling_from != self.source
        {
            self.barred.push(self.filling_from);
        }
        match error {
            FillError::Full => self.end(Err(CatchUpError::Full)),
            FillError::NoBase => {
                self.whole_slot_sources.push(self.filling_from);
                self.fail_source(&error.to_string(), now_ms);
            }
            FillError::AwaitsOrigin => self.fail_source(&error.to_string(), now_ms),
            FillError::Malformed(cause) => self.fail_source(cause, now_ms),
            FillError::Refused(refusal @ (Refusal::Full | Refusal::Mismatch { .. })) => {
                self.fail_source(&refusal.to_string(), now_ms);
            }
            FillError::Refused(refusal) | FillError::Map(ReadError::Refused(refusal)) => {
                self.end(Err(refusal.into()));
            }
            // The replica's own map is unreadable, so the replica can be neither filled nor read.
            FillError::Map(_) => self.end(Err(Refusal::DiskFailed.into())),
        }
    }
}

/// Checks the order of the slots in a reply to a request that started at `from`, and describes any
/// fault. The disk store validates the contents of each slot.
pub(super) fn fault_of(
    slots: &[SlotCopy],
    next: Option<SlotNo>,
    from: SlotNo,
) -> Option<&'static str> {
    let numbers = slots.iter().map(|slot| slot.slot);
    let ascending = numbers.clone().zip(numbers.skip(1)).all(|(a, b)| a < b);
    let begins = slots.first().is_none_or(|first| first.slot >= from);
    let advances =
        next.is_none_or(|next| next > from && slots.last().is_none_or(|last| last.slot < next));
    let sound = ascending && begins && advances;
    (!sound).then_some("its slots are out of order")
}
