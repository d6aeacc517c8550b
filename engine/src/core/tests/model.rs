//! A model replica with a durable log, versioned reads and catch-up from peers. It asserts that
//! engines follow the protocol.

use holdfast_io::BufPool;
use holdfast_replica::{ReadError, ReadSegments};
use holdfast_types::{BLOCK_BYTES, BlockNo, BlockRange, Epoch, EpochSpan, Lsn, StripeId};
use holdfast_wire::{
    Ack, Append, Fence, Promise, Record, RecordOp, Refusal, StreamSession, Truncate,
};

/// The time for which a replica honours a lease that it grants.
pub(super) const LEASE_MS: u64 = 150;

/// A catch-up in progress.
pub(super) struct Pull {
    pub(super) session: StreamSession,
    pub(super) epoch: Epoch,
    pub(super) settle: Lsn,
    pub(super) sources: Vec<usize>,
}

pub(super) struct Model {
    pool: BufPool,
    blocks: u64,
    /// All records, from which reads derive block versions. A catch-up can fetch only those after
    /// `kept` as records.
    pub(super) log: Vec<Record>,
    kept: Lsn,
    pub(super) promised: Epoch,
    pub(super) applied: Lsn,
    pub(super) fetched: Lsn,
    settled: Lsn,
    commit: Lsn,
    /// The stream session of the promised epoch, and its matched LSN.
    stream: Option<(StreamSession, Lsn)>,
    pub(super) pull: Option<Pull>,
    /// The expiry time of the lease for the promised epoch's engine.
    pub(super) lease_until_ms: u64,
    /// The expiry time of the leases for earlier engines.
    owed_until_ms: u64,
}

impl Model {
    pub(super) fn new(pool: BufPool, blocks: u64) -> Self {
        Self {
            pool,
            blocks,
            log: vec![],
            kept: Lsn::ZERO,
            promised: Epoch::ZERO,
            applied: Lsn::ZERO,
            fetched: Lsn::ZERO,
            settled: Lsn::ZERO,
            commit: Lsn::ZERO,
            stream: None,
            pull: None,
            lease_until_ms: 0,
            owed_until_ms: 0,
        }
    }

    pub(super) fn last(&self) -> (Epoch, Lsn) {
        self.log.last().map_or((Epoch::ZERO, Lsn::ZERO), |record| (record.epoch, record.lsn))
    }

    pub(super) fn epoch_at(&self, lsn: Lsn) -> Option<Epoch> {
        match lsn.get() {
            0 => Some(Epoch::ZERO),
            n => self.log.get(n as usize - 1).map(|record| record.epoch),
        }
    }

    /// Simulates a restart, which keeps only durable state.
    pub(super) fn restart(&mut self, now_ms: u64) {
        self.stream = None;
        self.pull = None;
        self.commit = self.settled;
        self.owed_until_ms = now_ms + LEASE_MS;
    }

    /// Grants a lease from `now_ms` if `epoch` is the promised one, and returns whether it did.
    pub(super) fn grant(&mut self, epoch: Epoch, now_ms: u64) -> bool {
        let grants = self.promised == epoch;
        if grants {
            self.lease_until_ms = now_ms + LEASE_MS;
        }
        grants
    }

    pub(super) fn release(&mut self, epoch: Epoch) {
        if self.promised == epoch {
            self.lease_until_ms = 0;
        }
    }

    pub(super) fn fence(&mut self, fence: &Fence, now_ms: u64) -> Result<Promise, Refusal> {
        if fence.epoch < self.promised {
            return Err(Refusal::Fenced { promised: self.promised });
        }
        if fence.epoch > self.promised {
            self.promised = fence.epoch;
            self.stream = None;
            self.owed_until_ms = self.owed_until_ms.max(self.lease_until_ms);
            self.lease_until_ms = 0;
        }
        self.pull = None;
        let mut epochs: Vec<EpochSpan> = Vec::new();
        for record in &self.log {
            if epochs.last().is_none_or(|span| span.epoch < record.epoch) {
                epochs.push(EpochSpan { epoch: record.epoch, first: record.lsn });
            }
        }
        let (last_epoch, last_lsn) = self.last();
        Ok(Promise {
            stripe: StripeId::from_u128(1),
            epoch: fence.epoch,
            last_epoch,
            last_lsn,
            epochs,
            applied_lsn: self.applied,
            fetched_lsn: self.fetched.max(self.applied),
            blocks: self.blocks,
            lease_owed_ms: self.owed_until_ms.saturating_sub(now_ms),
            suspect: false,
        })
    }

    pub(super) fn truncate(&mut self, truncate: &Truncate, in_force: bool) -> Result<(), Refusal> {
        if truncate.epoch != self.promised {
            return Err(Refusal::Fenced { promised: self.promised });
        }
        if truncate.last < self.settled {
            // A superseded engine may request this if the replica has caught up from a newer
            // engine's members.
            assert!(!in_force, "settled records are never truncated (I7)");
            let (last_epoch, last) = self.last();
            return Err(Refusal::Mismatch { last, last_epoch });
        }
        self.log.truncate(truncate.last.get() as usize);
        if let Some((_, matched)) = &mut self.stream {
            *matched = (*matched).min(truncate.last);
        }
        Ok(())
    }

    pub(super) fn append(&mut self, append: &Append) -> Result<Ack, Refusal> {
        if append.epoch != self.promised {
            return Err(Refusal::Fenced { promised: self.promised });
        }
        let (last_epoch, last) = self.last();
        let mismatch = Refusal::Mismatch { last, last_epoch };
        let stale = self.stream.is_some_and(|(session, _)| append.session < session);
        if stale || self.epoch_at(append.prev_lsn) != Some(append.prev_epoch) {
            return Err(mismatch);
        }
        let known = |record: &Record| self.epoch_at(record.lsn);
        if append.records.iter().any(|r| known(r).is_some_and(|epoch| epoch != r.epoch)) {
            return Err(mismatch);
        }
        let mut end = append.prev_lsn;
        for record in &append.records {
            assert_eq!(record.lsn, end.next(), "no gaps");
            end = record.lsn;
            if record.lsn > self.last().1 {
                assert!(record.epoch >= self.last().0, "epochs grow");
                self.log.push(record.clone());
            }
        }
        let matched = self.stream.map_or(end, |(_, matched)| matched.max(end));
        self.stream = Some((append.session, matched));
        self.commit(append.commit_lsn);
        Ok(Ack {
            stripe: append.stripe,
            epoch: append.epoch,
            session: append.session,
            durable_lsn: matched.min(self.last().1),
        })
    }

    pub(super) fn commit(&mut self, lsn: Lsn) {
        self.commit = self.commit.max(lsn);
        let matched = self.stream.map_or(Lsn::ZERO, |(_, matched)| matched);
        self.settled = self.settled.max(self.commit.min(matched));
    }

    /// Applies up to `most` settled records. With `forget`, the applied records leave the log.
    pub(super) fn apply(&mut self, most: u64, forget: bool) {
        self.applied = Lsn::new(self.settled.get().min(self.applied.get() + most));
        if forget {
            self.kept = self.applied;
        }
    }

    /// Performs one round trip of a catch-up. Returns whether there may be more to fetch.
    pub(super) fn fetch_from(&mut self, source: &mut Self, pull: &Pull) -> bool {
        let (last_epoch, last) = self.last();
        let Pull { session, epoch, settle, .. } = *pull;
        // The source's commit LSN is valid for this log only as far as the two logs match. If the
        // replica kept a higher one, it would commit records that a superseded engine sends later.
        let alike = source.epoch_at(last) == Some(last_epoch);
        if epoch != self.promised || !alike {
            return false;
        }
        if source.kept > last {
            // The source's log does not reach back far enough, so fetch its applied slots.
            source.applied = source.applied.max(settle.min(source.settled));
            self.commit(source.settled.min(last));
            if self.settled < last || source.fetched > source.last().1 {
                return false;
            }
            if self.fetched < source.applied {
                self.fetched = source.applied;
                return true;
            }
            let held = source.applied.get().min(self.fetched.get());
            if held < self.fetched.get() {
                return false;
            }
            self.log = source.log[..held as usize].to_vec();
            (self.applied, self.kept) = (source.applied, source.applied);
            self.settled = self.settled.max(self.applied);
            self.commit = self.commit.max(self.applied);
            self.stream = Some((session, self.applied));
            return true;
        }
        // Fetch the records that the source knows to match its engine's log.
        let matched = source.stream.map_or(Lsn::ZERO, |(_, matched)| matched);
        let known = matched.max(source.settled);
        if known <= last {
            return false;
        }
        let end = known.get().min(last.get() + 5) as usize;
        if source.log[..end].iter().any(|record| record.epoch > epoch) {
            return false;
        }
        self.log.extend(source.log[last.get() as usize..end].iter().cloned());
        self.stream = Some((session, self.last().1));
        self.commit(source.settled.min(self.last().1));
        true
    }

    pub(super) fn read(
        &self,
        epoch: Epoch,
        at: Lsn,
        range: BlockRange,
    ) -> Result<ReadSegments, ReadError> {
        if epoch != self.promised {
            return Err(Refusal::Fenced { promised: self.promised }.into());
        }
        let matched = self.stream.map_or(Lsn::ZERO, |(_, matched)| matched);
        if self.settled.max(matched) < at {
            return Err(Refusal::Behind { wanted: at }.into());
        }
        assert!(
            self.fetched <= at.max(self.applied),
            "the store holds slots that are newer than the read"
        );
        let visible = at.max(self.applied).get() as usize;
        let blocks = range.start.get()..range.end().get();
        Ok(blocks.map(|block| self.version(visible, BlockNo::new(block))).collect())
    }

    fn version(&self, visible: usize, block: BlockNo) -> holdfast_io::Buf {
        let one = BlockRange::new(block, 1);
        for record in self.log[..visible].iter().rev() {
            match &record.op {
                RecordOp::Write { range, data, .. } if range.overlaps(one) => {
                    let at = (block.get() - range.start.get()) as usize * BLOCK_BYTES;
                    return data.slice(at..at + BLOCK_BYTES);
                }
                RecordOp::Discard { range } if range.overlaps(one) => break,
                _ => {}
            }
        }
        self.pool.alloc_zeroed(BLOCK_BYTES).freeze()
    }
}
