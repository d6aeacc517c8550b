//! Moves records and control entries from the outbox into the WAL.

use crate::disk_store::{
    apply::log_migration::LogMigration,
    state::{
        health::DiskStoreHealth,
        journal::Journal,
        output::OutputQueues,
        record::{LogOp, WalLocation, record_crcs, record_meta, record_payload},
        replica::{ReplicaNo, carry_charge},
        replicas::ReplicaTable,
        space::SlotReservations,
        wal_queue::{OutboxItem, OutboxWait, PendingWalEntry},
    },
};
use holdfast_types::Lsn;
use holdfast_wal::{AppendError, Entry, EntryId};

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
    /// Moves entries from the outbox into the WAL until the ring is full, or the records have
    /// reached a charge of `room`.
    pub(crate) fn empty_outbox(&mut self, mut room: u64) {
        self.journal.wal_queue.wait = None;
        if self.log_migration.is_leaving() {
            return;
        }
        while let Some(next) = self.journal.wal_queue.outbox.front() {
            let logged = match next {
                OutboxItem::Record { .. } if room == 0 => {
                    self.journal.wal_queue.wait = Some(OutboxWait::Paced);
                    return;
                }
                OutboxItem::Record { replica_no, lsn, charge, .. } => {
                    room = room.saturating_sub(*charge);
                    let (replica_no, lsn) = (*replica_no, *lsn);
                    self.log_record(replica_no, lsn)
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
                    self.journal.wal_queue.wait = Some(OutboxWait::RingFull);
                    return;
                }
            }
        }
        self.journal.wal_queue.has_control = false;
    }

    fn was_logged(&mut self, sent: OutboxItem, entry: Option<EntryId>) {
        if let OutboxItem::Record { replica_no, charge, .. } = &sent {
            self.replicas.left_outbox(*replica_no, *charge);
        }
        match (sent, entry) {
            (OutboxItem::Record { replica_no, lsn, payload_bytes, .. }, Some(entry)) => {
                let committed = self
                    .replicas
                    .get(replica_no)
                    .map_or(Lsn::ZERO, |replica| replica.log.settled());
                self.journal.wal_queue.pending.push_back((
                    entry,
                    PendingWalEntry::Record { replica_no, lsn, committed, payload_bytes },
                ));
            }
            (OutboxItem::Control(control), Some(entry)) => {
                control.logged(entry, self.replicas, self.space);
                self.journal
                    .wal_queue
                    .pending
                    .push_back((entry, PendingWalEntry::Control(control)));
            }
            // The record or its replica was removed before the record reached the WAL.
            (OutboxItem::Record { payload_bytes, .. }, None) => {
                self.journal.wal_queue.unwritten.release(payload_bytes);
            }
            (OutboxItem::Control(control), None) => {
                self.out.emit(control.superseded_reply(self.replicas, self.health));
            }
        }
        self.journal.wal_queue.entries_since_cut += 1;
    }

    /// Appends a record to the WAL. Returns `Ok(None)` if the record or its replica no longer
    /// exists.
    fn log_record(
        &mut self,
        replica_no: ReplicaNo,
        lsn: Lsn,
    ) -> Result<Option<EntryId>, AppendError> {
        let to_carry = self.replicas.totals().carry;
        let Some(replica) = self.replicas.get_mut(replica_no) else { return Ok(None) };
        let (settled, replica_id) = (replica.log.settled(), replica.id);
        let Some(record) = replica.log.record_mut(lsn) else { return Ok(None) };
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
        let meta = record_meta(replica_id, lsn, settled, record, false);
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
