//! Every record that any engine of a volume ever made, whoever holds it, and
//! which of them are committed: the one true history that logs are held against.
//!
//! An engine makes records under its own epoch only, one behind the other, the
//! first of them behind a record of an earlier epoch. So a record, named by its
//! LSN and epoch, determines all before it.

use super::{WriteId, content::SECTOR_BYTES};
use holdfast_types::{BLOCK_BYTES, BlockNo, BlockRange, Epoch, EpochSpan, Lsn, block_crc};
use holdfast_wire::{Append, Record, RecordOp};
use std::collections::BTreeMap;

/// What a record does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecordEffect {
    /// Stores blocks with these checksums.
    Write(BlockNo, Vec<u32>),
    /// Discards these blocks.
    Discard(BlockRange),
    /// Begins its epoch.
    EpochStart,
    /// The volume has this many blocks.
    Resize(u64),
}

impl RecordEffect {
    fn of(record: &Record) -> Self {
        match &record.op {
            RecordOp::Write { range, data, crcs } => {
                let mut stamps = crcs.auth().iter();
                let digest = |crc| stamps.next().map_or(crc, |stamp| stamp.digest(crc));
                Self::Write(
                    range.start,
                    data.chunks(BLOCK_BYTES).map(block_crc).map(digest).collect(),
                )
            }
            RecordOp::Discard { range } => Self::Discard(*range),
            RecordOp::EpochStart => Self::EpochStart,
            RecordOp::Resize { blocks } => Self::Resize(*blocks),
        }
    }
}

/// A record by name; all before it is meant too.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecordId {
    /// Its number; zero: before the first.
    pub lsn: Lsn,
    /// Its epoch.
    pub epoch: Epoch,
}

#[derive(Clone, Debug)]
struct EpochRecords {
    first: Lsn,
    /// The epoch of the record before its first.
    behind: Epoch,
    records: Vec<RecordEffect>,
}

impl EpochRecords {
    fn last(&self) -> Lsn {
        Lsn::new(self.first.get() + self.records.len() as u64 - 1)
    }

    fn get(&self, lsn: Lsn) -> Option<&RecordEffect> {
        let index = lsn.get().checked_sub(self.first.get())?;
        self.records.get(index as usize)
    }
}

/// The reference history of a volume: every record that any engine created, and which are
/// committed.
#[derive(Clone, Debug)]
pub struct ReferenceLog {
    epochs: BTreeMap<Epoch, EpochRecords>,
    committed: RecordId,
    /// Checksums of what is stored; `None`: nothing.
    blocks: Vec<Option<u32>>,
    /// How many there were at first.
    first_blocks: usize,
    /// The last record of each write, by the engine that made it: a relay sends what has no answer to the next one, too.
    records_of: BTreeMap<(WriteId, Epoch), Lsn>,
}

impl ReferenceLog {
    /// A volume that was just created, of so many blocks.
    #[must_use]
    pub fn new(blocks: u64) -> Self {
        Self {
            epochs: BTreeMap::new(),
            committed: RecordId::default(),
            blocks: vec![None; blocks as usize],
            first_blocks: blocks as usize,
            records_of: BTreeMap::new(),
        }
    }

    /// An engine sends records.
    ///
    /// # Errors
    /// One of them is not what it was before, or not behind what it was.
    pub fn sent(&mut self, append: &Append) -> Result<(), String> {
        let mut behind = RecordId { lsn: append.prev_lsn, epoch: append.prev_epoch };
        for record in &append.records {
            self.take(record, behind)?;
            behind = RecordId { lsn: record.lsn, epoch: record.epoch };
        }
        Ok(())
    }

    fn take(&mut self, record: &Record, behind: RecordId) -> Result<(), String> {
        let (lsn, epoch) = (record.lsn, record.epoch);
        if lsn != behind.lsn.next() || epoch < behind.epoch {
            return Err(format!("record {lsn} of epoch {epoch} is sent behind {behind:?}"));
        }
        let made = RecordEffect::of(record);
        let reign = self.epochs.entry(epoch).or_insert_with(|| EpochRecords {
            first: lsn,
            behind: behind.epoch,
            records: Vec::new(),
        });
        if (lsn == reign.first && reign.behind != behind.epoch)
            || (lsn > reign.first && behind.epoch != epoch)
        {
            return Err(format!("record {lsn} of epoch {epoch} has come behind {behind:?}"));
        }
        let next = reign.first.get() + reign.records.len() as u64;
        if lsn.get() == next {
            reign.records.push(made);
            if let RecordOp::Write { data, crcs, .. } = &record.op
                && crcs.auth().is_empty()
            {
                for block in data.chunks(BLOCK_BYTES) {
                    self.note_writes(block, RecordId { lsn, epoch });
                }
            }
            return Ok(());
        }
        match reign.get(lsn) {
            Some(before) if *before == made => Ok(()),
            before => Err(format!("record {lsn} of epoch {epoch} is {made:?}, was {before:?}")),
        }
    }

    /// Which writes a record's block is of. A block of several is a part written into what
    /// was there, so the others were recorded before. Whoever has the key says it of encrypted ones.
    pub fn note_writes(&mut self, block: &[u8], at: RecordId) {
        let first = WriteId::named_in(block).0;
        let ids = || block.chunks(SECTOR_BYTES).map(|sector| WriteId::named_in(sector).0);
        match ids().all(|id| id == first) {
            true => {
                self.records_of.insert((first, at.epoch), at.lsn);
            }
            false => {
                for id in ids() {
                    self.records_of.entry((id, at.epoch)).or_insert(at.lsn);
                }
            }
        }
    }

    /// Whether a record was ever made.
    #[must_use]
    pub fn knows(&self, point: RecordId) -> bool {
        point == RecordId::default()
            || self.epochs.get(&point.epoch).is_some_and(|reign| reign.get(point.lsn).is_some())
    }

    /// The epoch of record `lsn` in the log that ends at `end`.
    #[must_use]
    pub fn epoch_at(&self, end: RecordId, lsn: Lsn) -> Option<Epoch> {
        if lsn > end.lsn {
            return None;
        }
        let mut epoch = end.epoch;
        loop {
            if lsn == Lsn::ZERO {
                return Some(Epoch::ZERO);
            }
            let reign = self.epochs.get(&epoch)?;
            if lsn >= reign.first {
                return Some(epoch);
            }
            epoch = reign.behind;
        }
    }

    /// Whether the log that ends at `end` holds `point`.
    #[must_use]
    pub fn holds(&self, end: RecordId, point: RecordId) -> bool {
        self.epoch_at(end, point.lsn) == Some(point.epoch)
    }

    /// First LSN of each epoch of the log that ends at `end`.
    #[must_use]
    pub fn spans(&self, end: RecordId) -> Vec<EpochSpan> {
        let mut spans = Vec::new();
        let mut epoch = end.epoch;
        while let Some(reign) = self.epochs.get(&epoch) {
            spans.push(EpochSpan { epoch, first: reign.first });
            epoch = reign.behind;
        }
        spans.reverse();
        spans
    }

    /// The last record of an engine's, if it has made any.
    #[must_use]
    pub fn last_of(&self, epoch: Epoch) -> Option<RecordId> {
        self.epochs.get(&epoch).map(|reign| RecordId { lsn: reign.last(), epoch })
    }

    /// The first record of an engine's, if it has made any.
    #[must_use]
    pub fn first_of(&self, epoch: Epoch) -> Option<Lsn> {
        self.epochs.get(&epoch).map(|reign| reign.first)
    }

    /// All that is known to be committed.
    #[must_use]
    pub fn committed(&self) -> RecordId {
        self.committed
    }

    /// The log that ends at `end` is committed; it holds all that was.
    pub fn commit(&mut self, end: RecordId) {
        assert!(self.holds(end, self.committed), "the caller checks");
        for lsn in self.committed.lsn.get() + 1..=end.lsn.get() {
            let lsn = Lsn::new(lsn);
            let Some(epoch) = self.epoch_at(end, lsn) else { break };
            let made = self.epochs.get(&epoch).and_then(|reign| reign.get(lsn));
            match made {
                Some(RecordEffect::Write(start, crcs)) => {
                    let blocks = &mut self.blocks[start.get() as usize..];
                    for (block, crc) in blocks.iter_mut().zip(crcs) {
                        *block = Some(*crc);
                    }
                }
                Some(RecordEffect::Discard(range)) => {
                    let range = range.start.get() as usize..range.end().get() as usize;
                    self.blocks[range].fill(None);
                }
                Some(RecordEffect::Resize(blocks)) => {
                    self.blocks.resize(*blocks as usize, None);
                }
                Some(RecordEffect::EpochStart) | None => {}
            }
        }
        self.committed = end;
    }

    /// The last committed record that the log ending at `end` holds.
    #[must_use]
    pub fn committed_in(&self, end: RecordId) -> RecordId {
        let mut lsn = self.committed.lsn.min(end.lsn);
        while self.epoch_at(self.committed, lsn) != self.epoch_at(end, lsn) {
            lsn = Lsn::new(lsn.get() - 1);
        }
        RecordId { lsn, epoch: self.epoch_at(end, lsn).unwrap_or_default() }
    }

    /// Data was declared lost: of what was committed no more stays than the log that ends at `end` has.
    pub fn give_up_beyond(&mut self, end: RecordId) {
        let stays = self.committed_in(end);
        self.committed = RecordId::default();
        self.blocks = vec![None; self.first_blocks];
        self.commit(stays);
    }

    /// Checksums of what every block holds, as of all that is committed; `None`: nothing.
    #[must_use]
    pub fn blocks(&self) -> &[Option<u32>] {
        &self.blocks
    }

    /// The last record of a write, if the engine of `epoch` has sent one.
    #[must_use]
    pub fn record_of(&self, id: WriteId, epoch: Epoch) -> Option<RecordId> {
        self.records_of.get(&(id, epoch)).map(|&lsn| RecordId { lsn, epoch })
    }

    /// Whether an engine before that of `epoch` has sent a record of the write.
    #[must_use]
    pub fn was_sent_before(&self, id: WriteId, epoch: Epoch) -> bool {
        self.records_of.range((id, Epoch::ZERO)..(id, epoch)).next().is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_types::{Generation, HistoryId, VolumeId};
    use holdfast_wire::StreamSession;

    fn append(epoch: u64, prev: (u64, u64), records: &[(u64, u64)]) -> Append {
        let record = |(lsn, epoch): &(u64, u64)| Record {
            lsn: Lsn::new(*lsn),
            epoch: Epoch::new(*epoch),
            op: RecordOp::Resize { blocks: 100 * epoch + lsn },
        };
        Append {
            volume: VolumeId::from_u128(1),
            history: HistoryId::from_u128(2),
            epoch: Epoch::new(epoch),
            generation: Generation::new(1),
            session: StreamSession(1),
            prev_epoch: Epoch::new(prev.1),
            prev_lsn: Lsn::new(prev.0),
            records: records.iter().map(record).collect(),
            commit_lsn: Lsn::ZERO,
        }
    }

    fn point(lsn: u64, epoch: u64) -> RecordId {
        RecordId { lsn: Lsn::new(lsn), epoch: Epoch::new(epoch) }
    }

    #[test]
    fn a_record_determines_all_before_it() {
        let mut reference_log = ReferenceLog::new(10);
        reference_log.sent(&append(1, (0, 0), &[(1, 1), (2, 1), (3, 1)])).unwrap();
        reference_log.sent(&append(3, (2, 1), &[(3, 3), (4, 3)])).unwrap();
        reference_log.sent(&append(3, (1, 1), &[(2, 1), (3, 3)])).unwrap();
        assert_eq!(reference_log.epoch_at(point(4, 3), Lsn::new(2)), Some(Epoch::new(1)));
        assert!(
            reference_log.holds(point(4, 3), point(2, 1))
                && !reference_log.holds(point(4, 3), point(3, 1))
        );
        assert!(!reference_log.holds(point(2, 1), point(3, 1)), "beyond its end");
        let spans: Vec<_> = reference_log
            .spans(point(4, 3))
            .iter()
            .map(|s| (s.epoch.get(), s.first.get()))
            .collect();
        assert_eq!(spans, [(1, 1), (3, 3)]);
        reference_log.commit(point(3, 3));
        assert_eq!(reference_log.blocks().len(), 303);
    }

    #[test]
    fn a_part_of_a_block_that_is_sent_again_has_a_record_with_each_engine() {
        let (old, new) = (WriteId(7), WriteId(8));
        let (mut block, mut part) = ([0; BLOCK_BYTES], [0; BLOCK_BYTES]);
        old.fill(BlockNo::new(0), &mut block);
        new.fill(BlockNo::new(0), &mut part);
        block[..SECTOR_BYTES].copy_from_slice(&part[..SECTOR_BYTES]);
        let mut reference_log = ReferenceLog::new(10);
        // The first engine's is never committed, and it goes on without knowing of the second.
        for at in [point(5, 2), point(6, 3), point(6, 2)] {
            reference_log.note_writes(&block, at);
        }
        let record = |epoch| reference_log.record_of(new, Epoch::new(epoch));
        assert_eq!([record(2), record(3), record(4)], [Some(point(5, 2)), Some(point(6, 3)), None]);
        assert!(reference_log.was_sent_before(new, Epoch::new(3)));
        assert!(!reference_log.was_sent_before(new, Epoch::new(2)));
    }

    #[test]
    fn what_is_given_up_is_what_one_log_does_not_share() {
        let mut reference_log = ReferenceLog::new(10);
        reference_log.sent(&append(1, (0, 0), &[(1, 1), (2, 1), (3, 1)])).unwrap();
        reference_log.sent(&append(2, (2, 1), &[(3, 2), (4, 2)])).unwrap();
        reference_log.commit(point(4, 2));
        assert_eq!(reference_log.blocks().len(), 204);
        // It has a record 3, but another one.
        reference_log.give_up_beyond(point(3, 1));
        assert_eq!(reference_log.committed(), point(2, 1));
        assert_eq!(reference_log.blocks().len(), 102);
        reference_log.sent(&append(5, (3, 1), &[(4, 5)])).unwrap();
        reference_log.commit(point(4, 5));
        reference_log.give_up_beyond(point(4, 5));
        assert_eq!(reference_log.committed(), point(4, 5), "nothing is lost");
    }

    #[test]
    fn a_record_never_changes_its_place_or_content() {
        let mut reference_log = ReferenceLog::new(10);
        reference_log.sent(&append(1, (0, 0), &[(1, 1), (2, 1)])).unwrap();
        reference_log.sent(&append(2, (2, 1), &[(3, 2)])).unwrap();
        assert!(reference_log.sent(&append(3, (1, 1), &[(2, 2)])).is_err(), "epoch 2 began at 3");
        assert!(
            reference_log.sent(&append(3, (2, 2), &[(3, 2)])).is_err(),
            "behind another record"
        );
        assert!(reference_log.sent(&append(3, (3, 2), &[(4, 1)])).is_err(), "epochs only grow");
        assert!(reference_log.sent(&append(3, (3, 2), &[(5, 3)])).is_err(), "a gap");
    }
}
