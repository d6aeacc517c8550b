//! The in-memory state of one replica: its identity, its log and the log's index.

use crate::disk_store::state::{
    cache::ReplicaTotals,
    index::SlotIndex,
    log::{LogTransition, ReplicaLog},
    record::LogRecord,
    sink::{SinkPass, SinkTimes},
    snapshot_ops::PendingOps,
};
use crate::store::Torn;
use holdfast_types::{
    Epoch, HistoryId, Lsn, ReplicaId, StripeId,
    mutant::{self, Mutant},
};
use holdfast_wal::EntryId;
use holdfast_wire::Ack;
use std::sync::Arc;

/// A log keeps room for this many times its records, so that a steady load never reallocates.
const SPARE_FACTOR: usize = 4;
/// A log always keeps room for this many records.
const SPARE_RECORDS_MIN: usize = 4096;

/// Identifies a replica while the disk is open. Numbers are never reused, so I/O that completes for
/// a deleted replica finds nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ReplicaNo(pub(crate) u32);

/// The in-memory state of a replica.
#[derive(Debug)]
pub(crate) struct Replica {
    pub(crate) stripe: StripeId,
    pub(crate) id: ReplicaId,
    pub(crate) history: HistoryId,
    /// Whether the replica's blocks have authentication metadata.
    pub(crate) encrypted: bool,
    pub(crate) log: ReplicaLog,
    pub(crate) index: SlotIndex,
    pub(crate) snapshot_ops: PendingOps,
    /// The map that a catch-up from a source with snapshots is filling.
    pub(crate) pass: SinkPass,
    pub(crate) sink_times: SinkTimes,
    pub(crate) suspect: bool,
    /// Whether the replica was abandoned because of a damaged map page (see `lost_map`).
    pub(crate) map_lost: bool,
    /// Whether the replica's promised epoch is at least as high as any promise that it may have
    /// lost. This is false only for a suspect replica that has not been given that bound (see
    /// `rejoin`).
    pub(crate) floored: bool,
    /// The highest epoch that an engine was promised since the disk was opened.
    pub(crate) heard: Epoch,
    /// Whether the replica's creation is on stable storage.
    pub(crate) created: bool,
    /// Whether the replica is being deleted and rejects all requests.
    pub(crate) closing: bool,
    /// The WAL entry of the replica's deletion, once that is logged.
    pub(crate) deleted: Option<EntryId>,
    /// Slots fetched from a source may be as new as this LSN.
    pub(crate) fetched: Lsn,
    /// A lower bound on the value of `fetched` in the last durable checkpoint.
    pub(crate) fetched_stored: Lsn,
    /// The LSN of the last revert that a catch-up has taken the head across. The log accepts no
    /// record until it has jumped that far.
    pub(crate) skips_to: Lsn,
    pub(crate) torn: Torn,
    /// The replica's label ([`crate::disk_store::DiskStore::set_replica_label`]).
    pub(crate) replica_label: Arc<[u8]>,
    /// The charge of the replica's unapplied records.
    pub(crate) totals: ReplicaTotals,
    /// The charge of its records in the outbox.
    pub(crate) outgoing: u64,
    /// The time at which the replica's hold expires.
    pub(crate) held_until_ms: Option<u64>,
    /// The last acknowledgement sent.
    pub(crate) acked: Option<Ack>,
    /// Whether the replica is queued for an acknowledgement.
    pub(crate) ack_due: bool,
}

impl Replica {
    pub(crate) fn new(
        stripe: StripeId,
        id: ReplicaId,
        history: HistoryId,
        log: ReplicaLog,
        created: bool,
    ) -> Self {
        Self {
            stripe,
            id,
            history,
            encrypted: false,
            log,
            index: SlotIndex::default(),
            snapshot_ops: PendingOps::default(),
            pass: SinkPass::None,
            sink_times: SinkTimes::default(),
            suspect: false,
            map_lost: false,
            floored: true,
            heard: Epoch::ZERO,
            created,
            closing: false,
            deleted: None,
            fetched: Lsn::ZERO,
            fetched_stored: Lsn::ZERO,
            skips_to: Lsn::ZERO,
            torn: Torn::No,
            replica_label: Arc::default(),
            totals: ReplicaTotals::default(),
            outgoing: 0,
            held_until_ms: None,
            acked: None,
            ack_due: false,
        }
    }

    /// Whether the index and the map together give the right data at LSN `at`. They may not if a
    /// fetched slot is newer than `at`, because the slot then contains later writes.
    pub(crate) fn is_exact_at(&self, at: Lsn) -> bool {
        self.fetched <= at || self.fetched <= self.log.applied()
    }

    /// Whether the head is past a revert that the log has not reached.
    pub(crate) fn is_crossing(&self) -> bool {
        self.skips_to > self.log.applied()
    }

    /// Returns the LSN that the log must reach before the slots are known to agree with it.
    pub(crate) fn complete_at(&self) -> Lsn {
        let torn = match self.torn {
            Torn::No => Lsn::ZERO,
            Torn::Unknown => self.log.last().next(),
            Torn::Upto(lsn) => lsn,
        };
        self.fetched.max(self.skips_to).max(torn)
    }

    /// Returns the newest LSN that a read at `at` sees.
    pub(crate) fn seen(&self, at: Lsn) -> Lsn {
        match mutant::active(Mutant::UncommittedRead) {
            true => self.log.last(),
            false => at.max(self.log.floor()),
        }
    }

    /// Frees the memory of an earlier burst, because volumes that take turns would otherwise each keep
    /// the whole budget. Call this at a cut, when the log of a busy volume is long.
    pub(crate) fn release_spare_memory(&mut self) {
        let records = (self.log.last().get() - self.log.applied().get()) as usize;
        let kept = (SPARE_FACTOR * records).max(SPARE_RECORDS_MIN);
        if self.log.shrink_to(kept) {
            self.index.shrink_to(kept);
        }
    }

    pub(crate) fn end_hold(&mut self) {
        self.log.step(LogTransition::Hold(None));
        self.held_until_ms = None;
    }

    pub(crate) fn report(&self) -> crate::disk_store::VolumeReport {
        crate::disk_store::VolumeReport {
            stripe: self.stripe,
            replica: self.id,
            history: self.history,
            blocks: self.log.blocks(),
            encrypted: self.encrypted,
            promised: self.log.promised(),
            last_lsn: self.log.last(),
            durable_lsn: self.log.durable(),
            commit_lsn: self.log.commit().min(self.log.last()),
            applied_lsn: self.log.applied(),
            fetched_lsn: self.complete_at(),
            epochs: self.log.epochs().to_vec(),
            suspect: self.suspect,
            map_lost: self.map_lost,
            floored: self.floored,
            heard: self.heard,
            replica_label: self.replica_label.clone(),
        }
    }

    /// Returns the next acknowledgement, unless it would repeat the last one.
    pub(crate) fn next_ack(&mut self) -> Option<Ack> {
        let stream = self.log.stream()?;
        let ack = Ack {
            stripe: self.stripe,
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
pub(crate) fn carry_charge(record: &LogRecord) -> u64 {
    record.op.ring_bytes()
}

/// Whether the record has been appended to the WAL at least once.
pub(crate) fn is_logged(record: &LogRecord) -> bool {
    record.logged.is_some()
}

/// Whether the record's entry, or the copy that replaced it, is at or below `upto`.
pub(crate) fn is_logged_upto(record: &LogRecord, upto: EntryId) -> bool {
    record.logged.is_some_and(|logged| logged.entry <= upto)
}

/// The WAL entries whose records an apply pass may apply.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Reach {
    /// The last entry below the cut.
    pub(crate) upto: EntryId,
    /// The last entry that the pass's durable mark covers. It is above `upto` in a step.
    pub(crate) marked: EntryId,
}

impl Reach {
    /// Whether the pass covers the record at `lsn`. A copy above the cut counts too, or the records
    /// after it, which are below the cut, would all have to be carried forward.
    pub(crate) fn covers(self, log: &ReplicaLog, lsn: Lsn, record: &LogRecord) -> bool {
        is_logged_upto(record, if lsn <= log.carried { self.marked } else { self.upto })
    }
}
