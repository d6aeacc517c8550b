//! Queues entries for the WAL and tracks them until they are durable.
//!
//! Records and control entries pass through one FIFO queue, the *outbox*. It is emptied in the same
//! turn unless the ring is short of space or the WAL is switching rings.

use crate::disk_store::{
    apply::log_migration::LogMigration,
    control::ControlOp,
    health::DiskStoreHealth,
    meta::EntryMeta,
    output::OutputQueues,
    record::{LogOp, WalLocation, record_crcs, record_meta, record_payload},
    replica::{VolIx, carry_charge},
    replicas::ReplicaTable,
    write::journal::Journal,
    write::space::SlotReservations,
};
use holdfast_io::{Buf, IoQueue};
use holdfast_types::Lsn;
use holdfast_wal::{AppendError, Entry, EntryId, EntryLocation, Position, Wal};
use std::collections::VecDeque;

/// An item in the outbox.
#[derive(Debug)]
pub(crate) enum OutboxItem {
    /// A record, with the amount it was charged against the unapplied limit.
    Record {
        volume: VolIx,
        lsn: Lsn,
        charge: u64,
    },
    Control(ControlOp),
}

/// An entry of the WAL that is not durable yet.
#[derive(Debug)]
pub(crate) enum PendingWalEntry {
    Record {
        volume: VolIx,
        lsn: Lsn,
        committed: Lsn,
    },
    /// A carried-forward copy of a durable record. It replaces the original entry `of`.
    Carried {
        volume: VolIx,
        lsn: Lsn,
        of: EntryId,
        payload_at: Option<Position>,
        committed: Lsn,
    },
    /// A commit note, logged for an apply pass.
    Note {
        volume: VolIx,
        committed: Lsn,
    },
    Control(ControlOp),
}

/// The outbox, and the WAL entries that are not yet durable.
#[derive(Debug, Default)]
pub(crate) struct WalQueue {
    /// A scratch buffer for encoding entry metadata.
    meta: Vec<u8>,
    outbox: VecDeque<OutboxItem>,
    /// The entries that are appended to the WAL but not yet durable.
    pending: VecDeque<(EntryId, PendingWalEntry)>,
    locations: Vec<EntryLocation>,
    framed_upto: EntryId,
    /// Number of records and control entries logged since the last apply pass cut the WAL.
    entries_since_cut: u64,
    /// Whether the ring was too full to empty the outbox.
    blocked: bool,
}

impl WalQueue {
    /// Creates the state for a recovered WAL with `entries` entries, the last of which is `last`.
    pub(crate) fn after_recovery(last: EntryId, entries: u64) -> Self {
        Self { framed_upto: last, entries_since_cut: entries, ..Self::default() }
    }

    pub(crate) fn send(&mut self, outgoing: OutboxItem) {
        self.outbox.push_back(outgoing);
    }

    pub(crate) fn has_outgoing(&self) -> bool {
        !self.outbox.is_empty()
    }

    /// Whether the ring was too full to empty the outbox.
    pub(crate) fn is_blocked(&self) -> bool {
        self.blocked
    }

    /// Entries of the log that are not durable yet.
    pub(crate) fn under_way(&self) -> usize {
        self.pending.len()
    }

    /// Returns the last entry that is not yet durable, or zero if there is none.
    pub(crate) fn last_under_way(&self) -> EntryId {
        self.pending.back().map_or(EntryId::ZERO, |(entry, _)| *entry)
    }

    pub(crate) fn is_empty(&self) -> bool {
        !self.has_outgoing() && self.pending.is_empty()
    }

    /// Returns the last entry that has been placed in a frame.
    pub(crate) fn framed_upto(&self) -> EntryId {
        self.framed_upto
    }

    pub(crate) fn entries_since_cut(&self) -> u64 {
        self.entries_since_cut
    }

    /// Returns how many of `entries_since_cut` would be below a cut made now.
    pub(crate) fn entries_below_cut(&self) -> u64 {
        // Exclude the entries that are not in a frame yet, because they will be above the cut.
        let above = self.pending.iter().rev().take_while(|(entry, _)| *entry > self.framed_upto);
        let counts = |pending: &PendingWalEntry| {
            matches!(pending, PendingWalEntry::Record { .. } | PendingWalEntry::Control(_))
        };
        let above = above.filter(|(_, pending)| counts(pending));
        self.entries_since_cut - above.count() as u64
    }

    /// Discounts `entries` entries, which now precede the start of the WAL.
    pub(crate) fn forget_entries(&mut self, entries: u64) {
        self.entries_since_cut -= entries;
    }

    /// Logs a commit note or a carried-forward record for an apply pass. The entry bypasses the
    /// outbox and may use the ring's reserved space.
    pub(crate) fn log_for_apply_pass(
        &mut self,
        wal: &mut Wal,
        meta: &EntryMeta,
        crcs: &[u32],
        payload: Option<Buf>,
        pending: PendingWalEntry,
    ) -> Result<EntryId, AppendError> {
        let meta = meta.encode(&mut self.meta);
        let entry = wal.append_reserved(Entry { meta, crcs, payload, external: false })?;
        self.pending.push_back((entry, pending));
        Ok(entry)
    }

    /// Flushes the WAL and records the position of each newly framed payload.
    pub(crate) fn flush(
        &mut self,
        wal: &mut Wal,
        replicas: &mut ReplicaTable,
        queue: &mut IoQueue,
    ) {
        wal.flush(queue, &mut self.locations);
        for placed in self.locations.drain(..) {
            let found = self.pending.binary_search_by_key(&placed.entry, |(entry, _)| *entry);
            let Ok(found) = found else { unreachable!("{} is not pending", placed.entry) };
            self.framed_upto = placed.entry;
            match &mut self.pending[found].1 {
                PendingWalEntry::Record { volume, lsn, .. } => {
                    if let Some(volume) = replicas.get_mut(*volume)
                        && let Some(record) = volume.log.record_mut(*lsn)
                        && let Some(logged) = &mut record.logged
                        && logged.entry == placed.entry
                    {
                        logged.payload_at = Some(placed.payload_at);
                    }
                }
                PendingWalEntry::Carried { payload_at, .. } => {
                    *payload_at = Some(placed.payload_at)
                }
                PendingWalEntry::Note { .. } | PendingWalEntry::Control(_) => {}
            }
        }
    }

    /// Removes the oldest pending entry if it is at or below `durable`.
    pub(crate) fn pop_durable(&mut self, durable: EntryId) -> Option<(EntryId, PendingWalEntry)> {
        self.pending.pop_front_if(|(entry, _)| *entry <= durable)
    }

    /// Drops everything queued or pending after a disk failure. Returns the dropped control
    /// operations in order, so that they can be rejected.
    #[must_use]
    pub(crate) fn abandon(&mut self) -> Vec<ControlOp> {
        let mut controls = Vec::new();
        for (_, pending) in self.pending.drain(..) {
            if let PendingWalEntry::Control(control) = pending {
                controls.push(control);
            }
        }
        for outgoing in self.outbox.drain(..) {
            if let OutboxItem::Control(control) = outgoing {
                controls.push(control);
            }
        }
        controls
    }
}

/// Empties the outbox into the WAL.
pub(crate) struct WalSubmitter<'a> {
    pub(crate) journal: &'a mut Journal,
    pub(crate) replicas: &'a mut ReplicaTable,
    pub(crate) space: &'a mut SlotReservations,
    pub(crate) out: &'a mut OutputQueues,
    pub(crate) log_migration: &'a LogMigration,
    pub(crate) health: &'a DiskStoreHealth,
}

impl WalSubmitter<'_> {
    /// Moves entries from the outbox into the WAL until the ring is full.
    pub(crate) fn empty_outbox(&mut self) {
        self.journal.wal_queue.blocked = false;
        if self.log_migration.is_leaving() {
            return;
        }
        while let Some(next) = self.journal.wal_queue.outbox.front() {
            let logged = match next {
                OutboxItem::Record { volume, lsn, .. } => {
                    let (volume, lsn) = (*volume, *lsn);
                    self.log_record(volume, lsn)
                }
                OutboxItem::Control(control) => {
                    let meta = control.meta(self.replicas);
                    meta.map_or(Ok(None), |meta| {
                        let (meta, crcs) = (meta.encode(&mut self.journal.wal_queue.meta), &[]);
                        let entry = Entry { meta, crcs, payload: None, external: false };
                        self.journal.wal.append_reserved(entry).map(Some)
                    })
                }
            };
            match logged {
                Ok(entry) => {
                    let Some(sent) = self.journal.wal_queue.outbox.pop_front() else { return };
                    self.was_logged(sent, entry);
                }
                // A WAL failure is handled with the completion that caused it.
                Err(AppendError::Failed | AppendError::Damaged) => return,
                Err(AppendError::Full) => {
                    self.journal.wal_queue.blocked = true;
                    return;
                }
            }
        }
    }

    fn was_logged(&mut self, sent: OutboxItem, entry: Option<EntryId>) {
        if let OutboxItem::Record { charge, .. } = &sent {
            self.replicas.left_outbox(*charge);
        }
        match (sent, entry) {
            (OutboxItem::Record { volume, lsn, .. }, Some(entry)) => {
                let committed = self.replicas.get(volume).map_or(Lsn::ZERO, |v| v.log.settled());
                self.journal
                    .wal_queue
                    .pending
                    .push_back((entry, PendingWalEntry::Record { volume, lsn, committed }));
            }
            (OutboxItem::Control(control), Some(entry)) => {
                control.logged(entry, self.replicas, self.space);
                self.journal
                    .wal_queue
                    .pending
                    .push_back((entry, PendingWalEntry::Control(control)));
            }
            // The record or its replica was removed before the record reached the WAL.
            (OutboxItem::Record { .. }, None) => {}
            (OutboxItem::Control(control), None) => {
                self.out.emit(control.superseded_reply(self.replicas, self.health));
            }
        }
        self.journal.wal_queue.entries_since_cut += 1;
    }

    /// Appends a record to the WAL. Returns `Ok(None)` if the record or its replica no longer
    /// exists.
    fn log_record(&mut self, at: VolIx, lsn: Lsn) -> Result<Option<EntryId>, AppendError> {
        let to_carry = self.replicas.totals().carry;
        let Some(volume) = self.replicas.get_mut(at) else { return Ok(None) };
        let (settled, replica) = (volume.log.settled(), volume.replica);
        let Some(record) = volume.log.record_mut(lsn) else { return Ok(None) };
        let carry = carry_charge(record);
        // An epoch-start record may use the ring's reserve, because only it can settle all earlier
        // records. After crashes during carry-forward, the ring stays full until that record is
        // logged.
        let settles = matches!(record.op, LogOp::EpochStart);
        // Unsettled records must fit in the ring a second time. Otherwise they could not be carried
        // forward, and the ring would stay full.
        if !settles && self.journal.wal.free_reserved_bytes() < to_carry + 2 * carry {
            return Err(AppendError::Full);
        }
        let writing = match &record.op {
            LogOp::Fresh { writing, .. } => *writing,
            _ => None,
        };
        let meta = record_meta(replica, lsn, settled, record, false);
        let meta = meta.encode(&mut self.journal.wal_queue.meta);
        let entry = Entry {
            meta,
            crcs: record_crcs(record),
            payload: record_payload(record),
            // Data that is already durable needs neither a release nor verification during
            // recovery.
            external: writing.is_some(),
        };
        let entry = match settles {
            true => self.journal.wal.append_reserved(entry),
            false => self.journal.wal.append(entry),
        }?;
        record.logged = Some(WalLocation { entry, payload_at: None });
        if let Some(write) = writing {
            self.journal.fresh.logged(write as usize, entry);
        }
        if lsn > settled {
            self.replicas.logged_unsettled(carry);
        }
        Ok(Some(entry))
    }
}
