//! The phase of a catch-up that fetches log records.

use super::{CatchUpState, DiskStoreCall, EMPTY_ANSWERS_MAX, Puller, PullerAction};
use holdfast_types::{Epoch, Lsn};
use holdfast_wire::{
    Append, Credits, Record,
    catchup::{CatchUpError, CatchUpRequest},
};

impl Puller {
    pub(super) fn ask_records(&mut self, now_ms: u64) {
        if self.state != CatchUpState::Recording {
            self.step(CatchUpState::Recording);
        }
        // Finish as soon as the engine can take over: it retains its own epoch's records after
        // `settle`. A source that is being written to always has more, and may apply them before
        // they are fetched.
        if self.last >= self.job.catch_up.settle && self.prev_epoch == self.job.catch_up.epoch {
            return self.finish();
        }
        self.ask(CatchUpRequest::Records { from: self.last.next() }, now_ms);
    }

    pub(super) fn take_records(
        &mut self,
        records: Vec<Record>,
        prev_epoch: Epoch,
        commit: Lsn,
        now_ms: u64,
    ) {
        let Some(end) = records.last() else {
            if prev_epoch > Epoch::ZERO {
                // The local records may have been committed in the meantime. That holds only if
                // they match the source's, because the source may follow a newer engine than this
                // replica. The empty append checks the match.
                (self.prev_epoch, self.commit) = (prev_epoch, commit);
                self.append(Vec::new());
            }
            if commit <= self.last {
                return self.finish();
            }
            self.empty_answers += 1;
            if self.empty_answers > EMPTY_ANSWERS_MAX {
                return self.fail_source("it reports more records but returns none", now_ms);
            }
            // The source has more records, but they have left its log. Start another pass to fetch
            // them as slots.
            return self.open(now_ms);
        };
        self.empty_answers = 0;
        let in_order = (self.last.get() + 1..).zip(&records).all(|(lsn, r)| r.lsn.get() == lsn);
        let epochs = records.iter().map(|record| record.epoch);
        let ascending = epochs.clone().zip(epochs.skip(1)).all(|(a, b)| a <= b)
            && records[0].epoch >= prev_epoch
            && end.epoch <= self.job.catch_up.epoch;
        if !in_order || !ascending {
            return self.fail_source("its records are out of order", now_ms);
        }
        self.progress.total.records += records.len() as u64;
        self.progress.lacks(self.last, commit);
        self.records = records.into();
        (self.prev_epoch, self.commit) = (prev_epoch, commit);
    }

    /// Appends as many fetched records as `credits` allow. Call this whenever credits may have
    /// grown.
    pub(crate) fn offer(&mut self, mut credits: Credits, now_ms: u64) {
        if self.state != CatchUpState::Recording || self.records.is_empty() || self.calls > 0 {
            return;
        }
        let (mut batch, mut to_reserve) = (Vec::new(), None);
        while let Some(record) = self.records.front() {
            let cost = Credits::of(&record.op);
            if cost.wal_bytes > credits.wal_bytes {
                break;
            }
            let slots = if std::mem::take(&mut self.reserved) { 0 } else { cost.slots };
            if slots > credits.slots {
                to_reserve = record.range();
                break;
            }
            credits.wal_bytes -= cost.wal_bytes;
            credits.slots -= slots;
            batch.extend(self.records.pop_front());
        }
        if !batch.is_empty() {
            self.append(batch);
        }
        // Reserve after appending. Otherwise the reservation would take slots that the batch needs.
        if let Some(range) = to_reserve {
            self.call(DiskStoreCall::Reserve(range));
        }
        if self.records.is_empty() {
            self.ask_records(now_ms);
        } else if self.calls == 0 && self.last >= self.job.catch_up.settle {
            // Space may be freed only when more records commit, and that may need this replica's
            // vote. The engine retains the records above `settle`, so it can take over here.
            self.records.clear();
            self.finish();
        }
    }

    pub(super) fn append(&mut self, records: Vec<Record>) {
        let (prev_lsn, prev_epoch) = (self.last, self.prev_epoch);
        if let Some(end) = records.last() {
            (self.last, self.prev_epoch) = (end.lsn, end.epoch);
        }
        let append = Append {
            stripe: self.job.stripe,
            history: self.job.history,
            epoch: self.job.catch_up.epoch,
            generation: self.job.generation,
            session: self.job.catch_up.session,
            prev_epoch,
            prev_lsn,
            records,
            // The commit LSN holds only for the records matched so far (see
            // `CatchUpResponse::Records`).
            commit_lsn: self.commit.min(self.last),
        };
        self.out.push(PullerAction::DiskStore(DiskStoreCall::Append(append)));
    }

    /// Handles the result of reserving space for the next record.
    pub(crate) fn reserved(&mut self, granted: bool, now_ms: u64) {
        if !self.returned(now_ms) {
            return;
        }
        self.reserved = granted;
        if !granted {
            self.end(Err(CatchUpError::Full));
        }
    }
}
