//! One replica on the disk: its identity, its log and the index of the log.

use super::{
    cache::Share,
    index::SlotIndex,
    log::{Step, VolumeLog},
    record::LogRecord,
};
use holdfast_types::{
    Epoch, HistoryId, Lsn, ReplicaId, VolumeId,
    mutant::{self, Mutant},
};
use holdfast_wal::EntryId;
use holdfast_wire::Ack;
use std::sync::Arc;

/// Names a replica while the shelf is open. Never used again, so that what is
/// still in flight for a deleted replica finds nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct VolIx(pub(super) u32);

/// A replica.
#[derive(Debug)]
pub(super) struct Replica {
    pub(super) id: VolumeId,
    pub(super) replica: ReplicaId,
    pub(super) history: HistoryId,
    /// Its blocks have stamps.
    pub(super) encrypted: bool,
    pub(super) log: VolumeLog,
    pub(super) index: SlotIndex,
    pub(super) suspect: bool,
    /// A page of its map was damaged, and it was given up for that (see `lost_map`).
    pub(super) map_lost: bool,
    /// No promise that it has forgotten is higher than the one it knows: always so,
    /// but for a suspect replica until it was told (see `rejoin`).
    pub(super) floored: bool,
    /// The highest epoch that an engine was promised since the disk was opened.
    pub(super) heard: Epoch,
    /// Its creation is on stable storage.
    pub(super) created: bool,
    /// To be deleted: answers nothing any more.
    pub(super) closing: bool,
    /// The deletion is in the WAL.
    pub(super) deleted: Option<EntryId>,
    /// Slots of the map may be as of up to here, fetched from a source.
    pub(super) fetched: Lsn,
    /// Kept for whoever runs the disk ([`super::Shelf::set_memo`]).
    pub(super) memo: Arc<[u8]>,
    /// What its unapplied records take.
    pub(super) share: Share,
    /// When its hold ends.
    pub(super) held_until_ms: Option<u64>,
    /// The acknowledgement said last.
    pub(super) acked: Option<Ack>,
    /// Waits in the shelf's list of volumes to acknowledge.
    pub(super) ack_due: bool,
}

impl Replica {
    pub(super) fn new(
        id: VolumeId,
        replica: ReplicaId,
        history: HistoryId,
        log: VolumeLog,
        created: bool,
    ) -> Self {
        Self {
            id,
            replica,
            history,
            encrypted: false,
            log,
            index: SlotIndex::default(),
            suspect: false,
            map_lost: false,
            floored: true,
            heard: Epoch::ZERO,
            created,
            closing: false,
            deleted: None,
            fetched: Lsn::ZERO,
            memo: Arc::default(),
            share: Share::default(),
            held_until_ms: None,
            acked: None,
            ack_due: false,
        }
    }

    /// Whether what the index and the map say together is right for a reader at
    /// `at`: a fetched slot may be newer than that, and what came between is then
    /// not in the index but in the slot.
    pub(super) fn is_exact_at(&self, at: Lsn) -> bool {
        self.fetched <= at || self.fetched <= self.log.applied()
    }

    /// The newest record that a reader at `at` is shown.
    pub(super) fn seen(&self, at: Lsn) -> Lsn {
        match mutant::active(Mutant::UncommittedRead) {
            true => self.log.last(),
            false => at.max(self.log.floor()),
        }
    }

    pub(super) fn end_hold(&mut self) {
        self.log.step(Step::Hold(None));
        self.held_until_ms = None;
    }

    pub(super) fn report(&self) -> super::VolumeReport {
        super::VolumeReport {
            volume: self.id,
            replica: self.replica,
            history: self.history,
            blocks: self.log.blocks(),
            encrypted: self.encrypted,
            promised: self.log.promised(),
            last_lsn: self.log.last(),
            durable_lsn: self.log.durable(),
            commit_lsn: self.log.commit().min(self.log.last()),
            applied_lsn: self.log.applied(),
            fetched_lsn: self.fetched,
            epochs: self.log.epochs().to_vec(),
            suspect: self.suspect,
            map_lost: self.map_lost,
            floored: self.floored,
            heard: self.heard,
            memo: self.memo.clone(),
        }
    }

    /// The acknowledgement that is due, if it says anything new.
    pub(super) fn next_ack(&mut self) -> Option<Ack> {
        let stream = self.log.stream()?;
        let ack = Ack {
            volume: self.id,
            epoch: self.log.promised(),
            session: stream.session,
            durable_lsn: self.log.durable().min(stream.matched),
        };
        if self.acked == Some(ack) {
            return None;
        }
        self.acked = Some(ack);
        Some(ack)
    }
}

/// The WAL space that a record takes again when it is carried forward.
pub(super) fn carry_charge(record: &LogRecord) -> u64 {
    record.op.ring_bytes()
}

/// A record that has been put into the WAL at least once.
pub(super) fn is_logged(record: &LogRecord) -> bool {
    record.logged.is_some()
}

/// Whether the record's entry, or the copy that replaced it, is one of those up to `upto`.
pub(super) fn is_logged_upto(record: &LogRecord, upto: EntryId) -> bool {
    record.logged.is_some_and(|logged| logged.entry <= upto)
}
