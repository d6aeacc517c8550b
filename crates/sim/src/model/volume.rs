//! One volume as its engine knows it.

use super::WriteId;
use holdfast_types::{BlockNo, BlockRange, Epoch, EpochSpan, HistoryId, Lsn, ReplicaId, StripeId};
use std::collections::BTreeMap;

/// Whether a volume must be there after a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Existence {
    /// The creation is not acknowledged yet, so the replica may or may not exist.
    Creating,
    /// The replica must exist.
    Here,
    /// The deletion is not acknowledged yet, so the replica must be either complete or absent.
    Deleting,
}

/// The operation of a record that was sent to the replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SentOp {
    /// Stores this write's content.
    Write(BlockRange, WriteId),
    /// Discards these blocks.
    Discard(BlockRange),
    /// Begins an epoch.
    EpochStart,
    /// Grows the volume to this many blocks.
    Resize(u64),
}

/// A record that was sent.
#[derive(Clone, Copy, Debug)]
pub struct LogEntry {
    /// The epoch in which the record was sent.
    pub epoch: Epoch,
    /// The operation that the record performs.
    pub sent: SentOp,
}

/// A write prunes a block's old versions once it has this many.
const VERSIONS_KEPT: usize = 8;

/// The reference model of one volume, from the point of view of its engine.
#[derive(Clone, Debug)]
pub struct VolumeModel {
    /// The id under which the disk store knows the volume.
    pub id: StripeId,
    /// The id of the volume's replica on the simulated disk.
    pub replica: ReplicaId,
    /// The history id with which the replica is created.
    pub history: HistoryId,
    /// Whether the volume must exist after a crash.
    pub existence: Existence,
    /// Highest epoch ever granted.
    pub granted: Epoch,
    /// Highest epoch whose promise was answered.
    pub promised: Epoch,
    /// Last record sent.
    pub sent: Lsn,
    /// The last LSN that was acknowledged, and is therefore committed.
    pub acked: Lsn,
    /// The last commit LSN that was sent to the replica.
    pub announced_commit: Lsn,
    /// The last LSN that the replica has reported in an acknowledgement or a promise.
    pub answered: Lsn,
    log: BTreeMap<Lsn, LogEntry>,
    versions: Vec<Vec<(Lsn, WriteId)>>,
    sizes: Vec<(Lsn, u64)>,
}

impl VolumeModel {
    /// A volume that is about to be created with `blocks` blocks.
    #[must_use]
    pub fn new(id: StripeId, replica: ReplicaId, history: HistoryId, blocks: u64) -> Self {
        Self {
            id,
            replica,
            history,
            existence: Existence::Creating,
            granted: Epoch::ZERO,
            promised: Epoch::ZERO,
            sent: Lsn::ZERO,
            acked: Lsn::ZERO,
            announced_commit: Lsn::ZERO,
            answered: Lsn::ZERO,
            log: BTreeMap::new(),
            versions: vec![Vec::new(); blocks as usize],
            sizes: vec![(Lsn::ZERO, blocks)],
        }
    }

    /// Size in blocks after the last record sent.
    #[must_use]
    pub fn blocks(&self) -> u64 {
        self.sizes.last().map_or(0, |size| size.1)
    }

    /// Size in blocks after record `at`.
    #[must_use]
    pub fn blocks_at(&self, at: Lsn) -> u64 {
        self.sizes.iter().rev().find(|size| size.0 <= at).map_or(0, |size| size.1)
    }

    /// Epoch of record `at`; zero before the first.
    #[must_use]
    pub fn epoch_at(&self, at: Lsn) -> Epoch {
        self.log.get(&at).map_or(Epoch::ZERO, |entry| entry.epoch)
    }

    /// The records above `above`, in order.
    pub fn entries_above(&self, above: Lsn) -> impl Iterator<Item = (Lsn, &LogEntry)> {
        self.log.range(above.next()..).map(|(lsn, entry)| (*lsn, entry))
    }

    /// First LSN of each epoch up to record `last`.
    #[must_use]
    pub fn epochs_up_to(&self, last: Lsn) -> Vec<EpochSpan> {
        let mut spans: Vec<EpochSpan> = Vec::new();
        for (lsn, entry) in self.log.range(..=last) {
            if spans.last().is_none_or(|span| span.epoch < entry.epoch) {
                spans.push(EpochSpan { epoch: entry.epoch, first: *lsn });
            }
        }
        spans
    }

    /// Notes a record that is about to be sent; versions that no read at or
    /// above `oldest_read` can ask for may be forgotten.
    pub fn send(&mut self, epoch: Epoch, sent: SentOp, oldest_read: Lsn) -> Lsn {
        self.sent = self.sent.next();
        let lsn = self.sent;
        self.log.insert(lsn, LogEntry { epoch, sent });
        let floor = oldest_read.min(self.announced_commit);
        match sent {
            SentOp::Write(range, id) => self.push_versions(range, lsn, id, floor),
            SentOp::Discard(range) => self.push_versions(range, lsn, WriteId::ZEROES, floor),
            SentOp::Resize(blocks) => {
                self.sizes.push((lsn, blocks));
                self.versions.resize(blocks as usize, Vec::new());
            }
            SentOp::EpochStart => {}
        }
        lsn
    }

    fn push_versions(&mut self, range: BlockRange, lsn: Lsn, id: WriteId, floor: Lsn) {
        let (start, end) = (range.start.get() as usize, range.end().get() as usize);
        for versions in &mut self.versions[start..end] {
            if versions.len() >= VERSIONS_KEPT {
                let needed = versions.iter().rposition(|version| version.0 <= floor).unwrap_or(0);
                versions.drain(..needed);
            }
            versions.push((lsn, id));
        }
    }

    /// Removes the records above `last`.
    pub fn truncate(&mut self, last: Lsn) {
        assert!(self.acked <= last, "an acknowledged record is never truncated");
        for (_, entry) in self.log.split_off(&last.next()) {
            let (SentOp::Write(range, _) | SentOp::Discard(range)) = entry.sent else { continue };
            for block in range.start.get()..range.end().get() {
                let versions = &mut self.versions[block as usize];
                while versions.last().is_some_and(|version| version.0 > last) {
                    versions.pop();
                }
            }
        }
        self.sizes.retain(|size| size.0 <= last);
        let blocks = self.blocks() as usize;
        self.versions.truncate(blocks);
        self.sent = last;
    }

    /// Returns the versions that a read of `block` at LSN `at` may return, if the replica can have
    /// applied up to `applied` when it replies.
    pub fn readable(
        &self,
        block: BlockNo,
        at: Lsn,
        applied: Lsn,
    ) -> impl Iterator<Item = WriteId> + '_ {
        let versions = self.versions.get(block.get() as usize).map_or(&[][..], |v| &v[..]);
        let oldest = versions.iter().rposition(|version| version.0 <= at);
        let newer = oldest.map_or(0, |index| index + 1);
        let base = oldest.map_or(WriteId::ZEROES, |index| versions[index].1);
        let newer = versions[newer..].iter().take_while(move |version| version.0 <= applied);
        std::iter::once(base).chain(newer.map(|version| version.1))
    }

    /// Returns the record that wrote `id` to `block`, unless that version has been pruned.
    #[must_use]
    pub fn record_of(&self, block: BlockNo, id: WriteId) -> Option<Lsn> {
        let versions = self.versions.get(block.get() as usize)?;
        versions.iter().find(|version| version.1 == id).map(|version| version.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn volume() -> VolumeModel {
        let id = StripeId::from_u128(1);
        VolumeModel::new(id, ReplicaId::from_u128(2), HistoryId::from_u128(3), 8)
    }

    fn readable(volume: &VolumeModel, at: u64, applied: u64) -> Vec<u64> {
        let block = BlockNo::new(1);
        volume.readable(block, Lsn::new(at), Lsn::new(applied)).map(|id| id.0).collect()
    }

    #[test]
    fn a_read_may_see_its_own_version_or_what_was_applied_since() {
        let mut volume = volume();
        let range = BlockRange::new(BlockNo::new(0), 4);
        for id in 1..=3 {
            volume.send(Epoch::new(1), SentOp::Write(range, WriteId(id)), Lsn::ZERO);
        }
        assert_eq!(readable(&volume, 0, 0), [0]);
        assert_eq!(readable(&volume, 2, 2), [2]);
        assert_eq!(readable(&volume, 1, 3), [1, 2, 3]);
        volume.truncate(Lsn::new(2));
        assert_eq!(readable(&volume, 1, 3), [1, 2]);
        assert_eq!(volume.sent, Lsn::new(2));
    }

    #[test]
    fn old_versions_are_forgotten_only_below_every_read() {
        let mut volume = volume();
        let range = BlockRange::new(BlockNo::new(0), 4);
        for id in 1..=20 {
            volume.announced_commit = Lsn::new(id);
            volume.send(Epoch::new(1), SentOp::Write(range, WriteId(id)), Lsn::new(5));
        }
        assert_eq!(readable(&volume, 5, 6), [5, 6]);
    }
}
