//! Queues entries for the WAL and tracks them until they are durable.
//!
//! Records and control entries pass through one queue, the *outbox*. It is emptied in the same
//! turn unless the ring is short of space, writers are paced, or the WAL is switching rings. Only paced
//! records of different volumes can overtake each other.

use crate::disk_store::{
    meta::EntryMeta,
    state::{
        control_op::ControlOp, replica::ReplicaNo, replicas::ReplicaTable,
        unwritten::UnwrittenPayload,
    },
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
        replica_no: ReplicaNo,
        lsn: Lsn,
        charge: u64,
        payload_bytes: u32,
    },
    Control(ControlOp),
}

/// An entry of the WAL that is not durable yet.
#[derive(Debug)]
pub(crate) enum PendingWalEntry {
    Record {
        replica_no: ReplicaNo,
        lsn: Lsn,
        committed: Lsn,
        payload_bytes: u32,
    },
    /// A carried-forward copy of a durable record. It replaces the original entry `of`.
    Carried {
        replica_no: ReplicaNo,
        lsn: Lsn,
        of: EntryId,
        payload_at: Option<Position>,
        committed: Lsn,
    },
    /// A commit note, logged for an apply pass.
    Note {
        replica_no: ReplicaNo,
        committed: Lsn,
    },
    Control(ControlOp),
}

/// Why the last attempt did not empty the outbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OutboxWait {
    RingFull,
    /// The next record waits for the apply pass to progress.
    Paced,
}

/// The outbox, and the WAL entries that are not yet durable.
#[derive(Debug, Default)]
pub(crate) struct WalQueue {
    /// A scratch buffer for encoding entry metadata.
    pub(crate) meta: Vec<u8>,
    pub(crate) outbox: VecDeque<OutboxItem>,
    /// The entries that are appended to the WAL but not yet durable.
    pub(crate) pending: VecDeque<(EntryId, PendingWalEntry)>,
    pub(crate) unwritten: UnwrittenPayload,
    locations: Vec<EntryLocation>,
    framed_upto: EntryId,
    /// Number of records and control entries logged since the last apply pass cut the WAL.
    pub(crate) entries_since_cut: u64,
    pub(crate) wait: Option<OutboxWait>,
    /// Whether a control entry has been queued since the outbox was last empty.
    pub(crate) has_control: bool,
}

impl WalQueue {
    /// Creates the state for a recovered WAL with `entries` entries, the last of which is `last`.
    pub(crate) fn after_recovery(last: EntryId, entries: u64) -> Self {
        Self { framed_upto: last, entries_since_cut: entries, ..Self::default() }
    }

    pub(crate) fn send(&mut self, outgoing: OutboxItem) {
        self.has_control |= matches!(outgoing, OutboxItem::Control(_));
        self.outbox.push_back(outgoing);
    }

    pub(crate) fn has_outgoing(&self) -> bool {
        !self.outbox.is_empty()
    }

    /// Whether the ring was too full to empty the outbox.
    pub(crate) fn is_blocked(&self) -> bool {
        self.wait == Some(OutboxWait::RingFull)
    }

    pub(crate) fn is_paced(&self) -> bool {
        self.wait == Some(OutboxWait::Paced)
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
        let Some(first) = self.locations.first() else { return };
        let first = self.pending.partition_point(|(entry, _)| *entry < first.entry);
        for (at, placed) in (first..).zip(self.locations.drain(..)) {
            let (entry, pending) = &mut self.pending[at];
            assert!(*entry == placed.entry, "a framed entry is not pending");
            self.framed_upto = placed.entry;
            match pending {
                PendingWalEntry::Record { replica_no, lsn, .. } => {
                    if let Some(replica) = replicas.get_mut(*replica_no)
                        && let Some(record) = replica.log.record_mut(*lsn)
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
        self.unwritten.clear();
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
