//! A source and a sink disk store, with a driver that makes the calls of the catch-up protocol one
//! at a time.

use super::{
    super::{DiskStoreOptions, Event, FillError, ReadError, SlotDigest},
    disk::Rng,
    rig::{MIB, TestStore, Writer, range, write_op},
};
use holdfast_io::BufPool;
use holdfast_testkit::records::append;
use holdfast_types::{BlockNo, Epoch, Lsn, SlotNo, StripeId};
use holdfast_wire::{
    Append, Record, RecordOp, Refusal, StreamSession,
    catchup::{SlotCopy, SourceState},
};
use std::collections::BTreeMap;

pub(super) const VOLUME: StripeId = StripeId::from_u128(5);

type Slots = (Vec<SlotCopy>, Option<SlotNo>, Lsn);
type Records = (Vec<Record>, Epoch, Lsn);

/// The reason why a catch-up ended early.
#[derive(Debug)]
pub(super) enum Ended {
    /// The sink's power was cut.
    Cut,
    Fill(FillError),
}

impl From<FillError> for Ended {
    fn from(error: FillError) -> Self {
        Self::Fill(error)
    }
}

impl TestStore {
    pub(super) fn open_source(
        &mut self,
        above: Lsn,
        settle: Lsn,
    ) -> Result<SourceState, ReadError> {
        let tag = self.tag();
        self.disk_store.source_open(tag, VOLUME, above, settle);
        self.wait(result_of!(SourceOpened, tag))
    }

    pub(super) fn slots(&mut self, from: SlotNo, above: Lsn) -> Result<Slots, ReadError> {
        let tag = self.tag();
        self.disk_store.source_changes(tag, VOLUME, None, from, above);
        self.wait(result_of!(SourceSlots, tag))
    }

    pub(super) fn records(&mut self, from: Lsn) -> Result<Records, ReadError> {
        let tag = self.tag();
        self.disk_store.source_records(tag, VOLUME, from);
        self.wait(result_of!(SourceRecords, tag))
    }

    pub(super) fn digest(
        &mut self,
        at: Lsn,
        from: u64,
        count: u64,
    ) -> Result<Vec<SlotDigest>, ReadError> {
        let tag = self.tag();
        self.disk_store.digest(tag, VOLUME, at, SlotNo::new(from), count);
        self.wait(result_of!(Digest, tag))
    }

    /// Returns the digests of all slots of a volume with `blocks` blocks.
    pub(super) fn whole_digest(&mut self, at: Lsn, blocks: u64) -> Vec<SlotDigest> {
        let step = super::super::DIGEST_SLOTS_MAX;
        let starts = (0..blocks.div_ceil(16)).step_by(step as usize);
        starts.flat_map(|from| self.digest(at, from, step).unwrap()).collect()
    }

    /// Runs turns until `pick` finds its event. Cuts the power instead if `cut` counts down to
    /// zero.
    fn answer<T>(
        &mut self,
        cut: &mut Option<u64>,
        pick: impl Fn(&Event) -> Option<T>,
    ) -> Result<T, Ended> {
        for _ in 0..100_000 {
            if let Some(at) = self.events.iter().position(|event| pick(event).is_some()) {
                return Ok(pick(&self.events.remove(at)).unwrap());
            }
            self.count_down(cut)?;
            self.turn();
        }
        panic!("no answer; {:?}", self.events);
    }

    fn count_down(&mut self, cut: &mut Option<u64>) -> Result<(), Ended> {
        if *cut == Some(0) {
            self.crash();
            return Err(Ended::Cut);
        }
        *cut = cut.map(|left| left - 1);
        Ok(())
    }

    pub(super) fn fill(
        &mut self,
        cut: &mut Option<u64>,
        slots: Vec<SlotCopy>,
        applied: Lsn,
    ) -> Result<(), Ended> {
        let tag = self.tag();
        self.disk_store.fill(tag, VOLUME, slots, applied);
        Ok(self.answer(cut, result_of!(Filled, tag))??)
    }

    pub(super) fn fill_done(
        &mut self,
        cut: &mut Option<u64>,
        opened: &SourceState,
    ) -> Result<(), Ended> {
        let tag = self.tag();
        self.disk_store.fill_done(tag, VOLUME, opened.clone());
        Ok(self.answer(cut, result_of!(FillDone, tag))??)
    }

    fn settle_all(&mut self, cut: &mut Option<u64>) -> Result<Lsn, Ended> {
        let tag = self.tag();
        self.disk_store.settle_all(tag, VOLUME);
        Ok(self.answer(cut, result_of!(SettledAll, tag))?.map_err(FillError::Refused)?)
    }

    /// Returns the replica's applied, last and fetched LSNs.
    pub(super) fn marks(&self) -> (Lsn, Lsn, Lsn) {
        let volumes = self.disk_store.volumes();
        let volume = volumes.iter().find(|volume| volume.stripe == VOLUME).unwrap();
        (volume.applied_lsn, volume.last_lsn, volume.fetched_lsn)
    }
}

/// Two disk stores, with a driver that catches the sink up from the source.
pub(super) struct Pair {
    pub(super) source: TestStore,
    pub(super) sink: TestStore,
    pub(super) writer: Writer,
    pub(super) rng: Rng,
    blocks: u64,
    /// The committed value of each allocated block.
    pub(super) model: BTreeMap<u64, u64>,
    next_value: u64,
    /// The sink's stream.
    session: u64,
    pub(super) passes: u64,
    pub(super) fetched_slots: u64,
    pub(super) fetched_records: u64,
}

pub(super) fn small_options() -> DiskStoreOptions {
    DiskStoreOptions::new(MIB, 0, 0)
}

impl Pair {
    pub(super) fn new(seed: u64, blocks: u64) -> Self {
        Self::on(seed, blocks, 64 * MIB)
    }

    /// Creates a pair whose sink has `sink_bytes` of space besides its WAL.
    pub(super) fn on(seed: u64, blocks: u64, sink_bytes: u64) -> Self {
        let mut source = TestStore::with(seed, 96 * MIB, small_options());
        let mut sink = TestStore::with(seed + 1000, sink_bytes, small_options());
        source.create(VOLUME, blocks);
        sink.create(VOLUME, blocks);
        let writer = Writer::serve(&mut source, VOLUME, 1);
        sink.fence(VOLUME, 1).unwrap();
        Self {
            source,
            sink,
            writer,
            rng: Rng(seed),
            blocks,
            model: BTreeMap::new(),
            next_value: 1,
            session: 1,
            passes: 0,
            fetched_slots: 0,
            fetched_records: 0,
        }
    }

    /// Commits random records on the source.
    pub(super) fn write_some(&mut self, records: u64) {
        for _ in 0..records {
            // The regions span many map leaves, but are few enough for writes to overlap.
            let region = self.rng.below(40) * (self.blocks / 40);
            let start = match self.rng.one_in(2) {
                true => region.next_multiple_of(16),
                false => region + self.rng.below(20),
            };
            let count = match self.rng.below(4) {
                0 => 16 * (1 + self.rng.below(4)),
                1 => 1 + self.rng.below(64),
                _ => 1 + self.rng.below(6),
            };
            let count = count.min(self.blocks - start);
            let discard = self.rng.one_in(5);
            let wide = self.rng.one_in(3);
            let count = if discard && wide { (count * 8).min(self.blocks - start) } else { count };
            let value = self.next_value;
            self.next_value += count;
            let op = match discard {
                true => RecordOp::Discard { range: range(start, count) },
                false => write_op(&BufPool::new(0), start, count, value),
            };
            for i in 0..count {
                match discard {
                    true => self.model.remove(&(start + i)),
                    false => self.model.insert(start + i, value + i),
                };
            }
            self.writer.append(&mut self.source, vec![op]);
            // Commit often, because unsettled records must fit in the small ring twice.
            if self.rng.one_in(3) || self.writer.last >= self.writer.commit + 3 {
                self.writer.commit_all(&mut self.source);
            }
        }
        self.writer.commit_all(&mut self.source);
    }

    /// Commits random records on the source, and applies them.
    pub(super) fn apply_some(&mut self, records: u64) {
        self.write_some(records);
        self.source.drain();
    }

    /// Commits writes of one or two blocks in the regions that [`Self::write_some`] uses.
    pub(super) fn write_small(&mut self, records: u64) {
        for _ in 0..records {
            let start = self.rng.below(40) * (self.blocks / 40) + self.rng.below(18);
            let count = 1 + self.rng.below(2);
            for i in 0..count {
                self.model.insert(start + i, self.next_value + i);
            }
            self.writer.write(&mut self.source, start, count, self.next_value);
            self.next_value += count;
            self.writer.commit_all(&mut self.source);
        }
    }

    /// Attaches a new engine to both replicas, for example after the source has lost power.
    pub(super) fn reattach(&mut self) {
        let epoch = self.writer.epoch + 1;
        self.writer = Writer::serve(&mut self.source, VOLUME, epoch);
        self.sink.fence(VOLUME, epoch).unwrap();
    }

    /// Appends records at the sink, or advances its commit LSN.
    pub(super) fn log_at_sink(&mut self, prev: (Lsn, Epoch), records: Vec<Record>) {
        let empty = append(VOLUME, self.writer.epoch, (prev.0.get(), prev.1.get()), Vec::new());
        let (session, commit_lsn) = (StreamSession(self.session), Lsn::new(self.writer.commit));
        self.sink.disk_store.append(Append { session, records, commit_lsn, ..empty });
    }

    /// Catches the sink up, calling `meanwhile` between the steps. The sink loses power after `cut`
    /// turns, if that is set.
    pub(super) fn pull(
        &mut self,
        cut: &mut Option<u64>,
        mut meanwhile: impl FnMut(&mut Self),
    ) -> Result<(), Ended> {
        self.session += 1;
        let (_, last, _) = self.sink.marks();
        let report = &self.sink.disk_store.volumes()[0];
        let last_epoch = match report.epochs.iter().rev().find(|span| span.first <= last) {
            Some(span) => span.epoch,
            None => Epoch::ZERO,
        };
        self.log_at_sink((last, last_epoch), Vec::new());
        loop {
            let above = self.sink.settle_all(cut)?;
            meanwhile(self);
            let settle = Lsn::new(self.writer.commit);
            let opened = self.source.open_source(above, settle).unwrap();
            if opened.applied <= above {
                if self.pull_records(cut, above, &mut meanwhile)? {
                    return Ok(());
                }
                continue;
            }
            assert!(
                opened.applied >= settle,
                "the source applies committed records before it serves slots"
            );
            self.passes += 1;
            let mut from = Some(SlotNo::new(0));
            while let Some(start) = from {
                let (slots, next, applied) = self.source.slots(start, above).unwrap();
                assert!(slots.iter().all(|slot| slot.lsn > above && slot.lsn <= applied));
                self.fetched_slots += slots.len() as u64;
                let mut slots = slots.into_iter().peekable();
                while slots.peek().is_some() {
                    let part = 1 + self.rng.below(20) as usize;
                    self.sink.fill(cut, slots.by_ref().take(part).collect(), applied)?;
                    meanwhile(self);
                }
                from = next;
            }
            self.sink.fill_done(cut, &opened)?;
            assert_eq!(self.sink.marks().1, opened.applied);
        }
    }

    /// Fetches records from the source's log. Returns `false` if that log does not reach back far
    /// enough.
    fn pull_records(
        &mut self,
        cut: &mut Option<u64>,
        above: Lsn,
        meanwhile: &mut impl FnMut(&mut Self),
    ) -> Result<bool, Ended> {
        let mut above = above;
        loop {
            let (records, prev_epoch, commit) = self.source.records(above.next()).unwrap();
            let Some(last) = records.last().map(|record| record.lsn) else {
                return Ok(above >= commit && above.get() == self.writer.commit);
            };
            self.fetched_records += records.len() as u64;
            self.log_at_sink((above, prev_epoch), records);
            self.sink.answer(cut, |_| Some(())).ok();
            let sink = &mut self.sink;
            for _ in 0..100_000 {
                if sink.acked_lsn(VOLUME) >= last.get() {
                    break;
                }
                sink.count_down(cut)?;
                let refused = sink.events.iter().find_map(|event| match event {
                    Event::Refused { refusal, .. } => Some(*refusal),
                    _ => None,
                });
                assert_eq!(refused, None::<Refusal>);
                sink.turn();
            }
            assert!(sink.acked_lsn(VOLUME) >= last.get(), "never acknowledged");
            above = last;
            meanwhile(self);
        }
    }

    /// Checks that both replicas match each other and the model, before and after they apply their
    /// logs.
    pub(super) fn compare(&mut self) {
        let at = Lsn::new(self.writer.commit);
        self.sink.disk_store.advance_commit(VOLUME, at);
        for applied in [false, true] {
            if applied {
                self.source.drain();
                self.sink.drain();
            }
            let ours = self.source.whole_digest(at, self.blocks);
            let theirs = self.sink.whole_digest(at, self.blocks);
            assert_eq!(ours, theirs, "at {at}");
            let present: Vec<u64> = theirs
                .iter()
                .flat_map(|slot| {
                    let first = slot.slot.first_block().get();
                    (0..16).filter(|i| slot.mask & (1 << i) != 0).map(move |i| first + i)
                })
                .collect();
            assert_eq!(present, self.model.keys().copied().collect::<Vec<_>>());
        }
        let epoch = self.writer.epoch;
        for chunk in self.model.iter().collect::<Vec<_>>().chunk_by(|a, b| *a.0 + 1 == *b.0) {
            let chunk = &chunk[..chunk.len().min(64)];
            let (start, count) = (BlockNo::new(*chunk[0].0), chunk.len() as u64);
            let found = self.sink.read(VOLUME, epoch, at.get(), range(start.get(), count)).unwrap();
            assert!(found.iter().eq(chunk.iter().map(|(_, value)| *value)), "block {start}");
        }
    }
}
