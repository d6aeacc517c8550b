//! The reference against which replica logs are checked: every record that any engine of a volume
//! has created, and which of them are committed.
//!
//! An engine creates consecutive records in its own epoch, and the first follows a record of an
//! earlier epoch. A record's LSN and epoch therefore determine all its predecessors.

use super::{
    Image, ModelSnapshot, SnapshotChange, WriteId, content::SECTOR_BYTES, image::SectorWrites,
};
use crate::invariants::Anomaly;
use holdfast_types::{
    BLOCK_BYTES, BlockNo, BlockRange, Epoch, EpochSpan, Lsn, SnapshotId, block_crc,
};
use holdfast_wire::{
    Append, Record, RecordOp,
    snapshot::{CLONE_EPOCH, SnapshotOp},
};
use std::{collections::BTreeMap, rc::Rc};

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
    /// Creates or deletes a snapshot, or reverts to one.
    Snapshot(SnapshotOp),
}

impl RecordEffect {
    fn of(record: &Record) -> Self {
        match &record.op {
            RecordOp::Write { range, data, crcs } => {
                let mut block_auths = crcs.auth().iter();
                let digest =
                    |crc| block_auths.next().map_or(crc, |block_auth| block_auth.digest(crc));
                Self::Write(
                    range.start,
                    data.chunks(BLOCK_BYTES).map(block_crc).map(digest).collect(),
                )
            }
            RecordOp::Discard { range } => Self::Discard(*range),
            RecordOp::EpochStart => Self::EpochStart,
            RecordOp::Resize { blocks } => Self::Resize(*blocks),
            RecordOp::Snapshot(op) => Self::Snapshot(op.clone()),
        }
    }
}

/// Identifies a record, and thereby the log that ends with it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecordId {
    /// The record's LSN, or zero for an empty log.
    pub lsn: Lsn,
    /// The epoch of the engine that created the record.
    pub epoch: Epoch,
}

#[derive(Clone, Debug)]
struct EpochRecords {
    first: Lsn,
    /// The epoch of the record that precedes this epoch's first record.
    prev: Epoch,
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

/// The result of all committed records.
#[derive(Clone, Debug, Default)]
struct CommittedState {
    head: Image,
    /// Every snapshot that was created, including the deleted ones.
    snapshots: BTreeMap<SnapshotId, ModelSnapshot>,
    /// The snapshot that was last created or reverted to.
    parent: Option<SnapshotId>,
    /// The LSN and the target of the last revert.
    reverted: Option<(Lsn, SnapshotId)>,
}

impl CommittedState {
    fn apply(&mut self, lsn: Lsn, op: &SnapshotOp) -> Option<SnapshotChange> {
        match *op {
            SnapshotOp::Create { id, ref label } => {
                let (image, parent) = (Rc::new(self.head.clone()), self.parent.replace(id));
                let new = ModelSnapshot { lsn, image, label: label.clone(), parent, deleted: None };
                Some(match self.snapshots.insert(id, new) {
                    None => SnapshotChange::Created,
                    Some(_) => SnapshotChange::Illegal(format!("{id} is created again at {lsn}")),
                })
            }
            SnapshotOp::Delete { id } => {
                self.snapshots.get_mut(&id).filter(|it| it.deleted.is_none())?.deleted = Some(lsn);
                let was_revert_target = self.reverted.is_some_and(|(_, target)| target == id);
                Some(SnapshotChange::Deleted { id, was_revert_target })
            }
            SnapshotOp::Revert { id } => {
                let Some(target) = self.snapshots.get(&id).filter(|it| it.deleted.is_none()) else {
                    return Some(SnapshotChange::Illegal(format!("{lsn} reverts to missing {id}")));
                };
                let parent_of = |id: &SnapshotId| self.snapshots.get(id)?.parent;
                let is_forward = !std::iter::successors(self.parent, parent_of).any(|it| it == id);
                self.head = Image::clone(&target.image).resized(self.head.blocks.len() as u64);
                (self.parent, self.reverted) = (Some(id), Some((lsn, id)));
                Some(SnapshotChange::Reverted { is_forward })
            }
        }
    }
}

/// The reference history of a volume: every record that any engine created, and which are
/// committed.
#[derive(Clone, Debug)]
pub struct ReferenceLog {
    epochs: BTreeMap<Epoch, EpochRecords>,
    committed: RecordId,
    state: CommittedState,
    /// The content before the first record.
    first: Image,
    /// The writes in the blocks of each record.
    writes_in: BTreeMap<(Epoch, Lsn), Vec<SectorWrites>>,
    /// The last record of each write in each epoch. A write can appear in several epochs, because a
    /// relay resends unanswered writes to the next engine.
    records_of: BTreeMap<(WriteId, Epoch), Lsn>,
}

impl ReferenceLog {
    /// Returns the log of a new volume of `blocks` blocks.
    #[must_use]
    pub fn new(blocks: u64) -> Self {
        Self::starting_with(Image::default().resized(blocks))
    }

    /// Returns the log of a clone, which starts at its origin's LSN.
    #[must_use]
    pub fn of_clone(origin: &ModelSnapshot, blocks: u64) -> Self {
        let mut log = Self::starting_with(Image::clone(&origin.image).resized(blocks));
        let records = vec![RecordEffect::EpochStart; origin.lsn.get() as usize];
        let inherited = EpochRecords { first: Lsn::new(1), prev: Epoch::ZERO, records };
        log.epochs.insert(CLONE_EPOCH, inherited);
        log.committed = RecordId { lsn: origin.lsn, epoch: CLONE_EPOCH };
        log
    }

    fn starting_with(first: Image) -> Self {
        Self {
            epochs: BTreeMap::new(),
            committed: RecordId::default(),
            state: CommittedState { head: first.clone(), ..CommittedState::default() },
            first,
            writes_in: BTreeMap::new(),
            records_of: BTreeMap::new(),
        }
    }

    /// Registers the records that an engine sends.
    ///
    /// # Errors
    /// A record's content or predecessor conflicts with what was sent before.
    pub fn sent(&mut self, append: &Append) -> Result<(), Anomaly> {
        let mut prev = RecordId { lsn: append.prev_lsn, epoch: append.prev_epoch };
        for record in &append.records {
            self.take(record, prev)?;
            prev = RecordId { lsn: record.lsn, epoch: record.epoch };
        }
        Ok(())
    }

    fn take(&mut self, record: &Record, prev: RecordId) -> Result<(), Anomaly> {
        let (lsn, epoch) = (record.lsn, record.epoch);
        if lsn != prev.lsn.next() || epoch < prev.epoch {
            return Err(Anomaly(format!("record {lsn} of epoch {epoch} cannot follow {prev:?}")));
        }
        let effect = RecordEffect::of(record);
        let epoch_records = self.epochs.entry(epoch).or_insert_with(|| EpochRecords {
            first: lsn,
            prev: prev.epoch,
            records: Vec::new(),
        });
        if (lsn == epoch_records.first && epoch_records.prev != prev.epoch)
            || (lsn > epoch_records.first && prev.epoch != epoch)
        {
            return Err(Anomaly(format!("record {lsn} of epoch {epoch} now follows {prev:?}")));
        }
        let next = epoch_records.first.get() + epoch_records.records.len() as u64;
        if lsn.get() == next {
            epoch_records.records.push(effect);
            if let RecordOp::Write { data, crcs, .. } = &record.op
                && crcs.auth().is_empty()
            {
                for block in data.chunks(BLOCK_BYTES) {
                    self.note_writes(block, RecordId { lsn, epoch });
                }
            }
            return Ok(());
        }
        match epoch_records.get(lsn) {
            Some(before) if *before == effect => Ok(()),
            before => {
                Err(Anomaly(format!("record {lsn} of epoch {epoch} is {effect:?}, was {before:?}")))
            }
        }
    }

    /// Records which writes a block of the record `at` contains. A block with several writes comes
    /// from a read-modify-write, so all but one of them are already recorded. For an encrypted
    /// volume, the caller passes the decrypted block.
    pub fn note_writes(&mut self, block: &[u8], at: RecordId) {
        let first = WriteId::named_in(block).0;
        let sectors = std::array::from_fn(|nth| WriteId::named_in(&block[nth * SECTOR_BYTES..]).0);
        self.writes_in.entry((at.epoch, at.lsn)).or_default().push(sectors);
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

    /// Returns whether any engine has created this record.
    #[must_use]
    pub fn knows(&self, point: RecordId) -> bool {
        point == RecordId::default()
            || self
                .epochs
                .get(&point.epoch)
                .is_some_and(|epoch_records| epoch_records.get(point.lsn).is_some())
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
            let epoch_records = self.epochs.get(&epoch)?;
            if lsn >= epoch_records.first {
                return Some(epoch);
            }
            epoch = epoch_records.prev;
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
        while let Some(epoch_records) = self.epochs.get(&epoch) {
            spans.push(EpochSpan { epoch, first: epoch_records.first });
            epoch = epoch_records.prev;
        }
        spans.reverse();
        spans
    }

    /// Returns the last record of `epoch`, if it has any.
    #[must_use]
    pub fn last_of(&self, epoch: Epoch) -> Option<RecordId> {
        self.epochs.get(&epoch).map(|epoch_records| RecordId { lsn: epoch_records.last(), epoch })
    }

    /// Returns the first LSN of `epoch`, if it has any records.
    #[must_use]
    pub fn first_of(&self, epoch: Epoch) -> Option<Lsn> {
        self.epochs.get(&epoch).map(|epoch_records| epoch_records.first)
    }

    /// Returns the last record that is known to be committed.
    #[must_use]
    pub fn committed(&self) -> RecordId {
        self.committed
    }

    /// Commits the log that ends at `end`, which must hold all committed records. Returns the
    /// effects of the snapshot records among the new ones.
    pub fn commit(&mut self, end: RecordId) -> Vec<SnapshotChange> {
        assert!(self.holds(end, self.committed), "the new commit must contain the previous one");
        let mut changes = Vec::new();
        for lsn in self.committed.lsn.get() + 1..=end.lsn.get() {
            let lsn = Lsn::new(lsn);
            let Some(epoch) = self.epoch_at(end, lsn) else { break };
            let head = &mut self.state.head;
            match self.epochs.get(&epoch).and_then(|epoch_records| epoch_records.get(lsn)) {
                Some(RecordEffect::Write(start, crcs)) => {
                    let writes = self.writes_in.get(&(epoch, lsn)).into_iter().flatten();
                    let blocks = start.get() as usize..;
                    blocks.clone().zip(crcs).for_each(|(at, crc)| head.blocks[at] = Some(*crc));
                    blocks.zip(writes).for_each(|(at, sectors)| head.writes[at] = *sectors);
                }
                Some(RecordEffect::Discard(range)) => {
                    let range = range.start.get() as usize..range.end().get() as usize;
                    head.blocks[range.clone()].fill(None);
                    head.writes[range].fill(SectorWrites::default());
                }
                Some(RecordEffect::Resize(blocks)) => *head = std::mem::take(head).resized(*blocks),
                Some(RecordEffect::Snapshot(op)) => changes.extend(self.state.apply(lsn, op)),
                Some(RecordEffect::EpochStart) | None => {}
            }
        }
        self.committed = end;
        changes
    }

    /// Returns whether the engine of `epoch` has changed a block between two LSNs, both excluded.
    #[must_use]
    pub fn has_written_between(&self, epoch: Epoch, after: Lsn, before: Lsn) -> bool {
        let mut lsns = (after.get() + 1..before.get()).map(Lsn::new);
        lsns.any(|lsn| {
            let record = self.epochs.get(&epoch).and_then(|records| records.get(lsn));
            matches!(
                record,
                Some(
                    RecordEffect::Write(..)
                        | RecordEffect::Discard(_)
                        | RecordEffect::Snapshot(SnapshotOp::Revert { .. })
                )
            )
        })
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

    /// Declares data lost, keeping only the committed records that the log ending at `end`
    /// contains.
    pub fn lose_beyond(&mut self, end: RecordId) {
        let stays = self.committed_in(end);
        self.committed = RecordId::default();
        self.state = CommittedState { head: self.first.clone(), ..CommittedState::default() };
        self.commit(stays);
    }

    /// Returns the checksum of each block in the committed state, or `None` for a hole.
    #[must_use]
    pub fn blocks(&self) -> &[Option<u32>] {
        &self.state.head.blocks
    }

    /// Returns the committed content.
    #[must_use]
    pub fn head(&self) -> &Image {
        &self.state.head
    }

    /// Returns a snapshot whose creation is committed, even if it was deleted since.
    #[must_use]
    pub fn snapshot(&self, id: SnapshotId) -> Option<&ModelSnapshot> {
        self.state.snapshots.get(&id)
    }

    /// Returns the snapshots whose creation is committed and whose deletion is not.
    pub fn live_snapshots(&self) -> impl Iterator<Item = (SnapshotId, &ModelSnapshot)> {
        self.state.snapshots.iter().filter(|(_, it)| it.deleted.is_none()).map(|(id, it)| (*id, it))
    }

    /// Returns the LSN of the last committed revert, or zero.
    #[must_use]
    pub fn reverted_at(&self) -> Lsn {
        self.state.reverted.map_or(Lsn::ZERO, |(lsn, _)| lsn)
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
mod tests;
