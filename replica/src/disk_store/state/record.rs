//! An unapplied record: its operation, its location in the WAL, and its charge against the limits.

use crate::disk_store::{
    meta::{EntryBody, EntryMeta, FreshSlots, MetaOp},
    state::index::SlotEffect,
};
use holdfast_io::Buf;
use holdfast_types::{BlockRange, Epoch, Lsn, ReplicaId};
use holdfast_wal::{Entry, EntryId, Position};
use holdfast_wire::{BlockAuths, BlockCrcs, Credits, RecordOp, snapshot::SnapshotOp};

/// Where a record's entry lies in the WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WalLocation {
    pub(crate) entry: EntryId,
    /// The position of the payload, or `None` until the entry is in a frame.
    pub(crate) payload_at: Option<Position>,
}

/// A record that is not applied yet.
#[derive(Debug)]
pub(crate) struct LogRecord {
    pub(crate) epoch: Epoch,
    pub(crate) op: LogOp,
    /// The record's WAL entry, or `None` while the record is queued for the WAL.
    pub(crate) logged: Option<WalLocation>,
}

/// The operation of a record.
#[derive(Debug)]
pub(crate) enum LogOp {
    /// A write whose payload is in the WAL.
    Write {
        range: BlockRange,
        crcs: BlockCrcs,
        /// The cached payload. It must stay in memory until the entry is durable.
        payload: Option<Buf>,
    },
    /// A write of whole slots, whose payload goes directly to the data area.
    Fresh {
        range: BlockRange,
        crcs: BlockCrcs,
        slots: FreshSlots,
        /// The payload, which stays in memory until it is written.
        payload: Option<Buf>,
        /// The key of the data write in `FreshWrites`, until that write completes.
        writing: Option<u32>,
    },
    Discard {
        range: BlockRange,
    },
    EpochStart,
    Resize {
        blocks: u64,
    },
    Snapshot(SnapshotOp),
}

impl LogOp {
    /// Returns the blocks that the operation changes.
    pub(crate) fn range(&self) -> Option<BlockRange> {
        match self {
            Self::Write { range, .. } | Self::Fresh { range, .. } | Self::Discard { range } => {
                Some(*range)
            }
            Self::EpochStart | Self::Resize { .. } | Self::Snapshot(_) => None,
        }
    }

    /// Returns the operation's effect on each slot in its range.
    pub(crate) fn effect(&self) -> Option<SlotEffect> {
        match self {
            Self::Write { .. } => Some(SlotEffect::Write),
            Self::Fresh { .. } => Some(SlotEffect::Fresh),
            Self::Discard { .. } => Some(SlotEffect::Discard),
            Self::EpochStart | Self::Resize { .. } | Self::Snapshot(_) => None,
        }
    }

    /// Whether the operation stores data, and so may need a physical slot.
    pub(crate) fn stores_data(&self) -> bool {
        matches!(self, Self::Write { .. } | Self::Fresh { .. })
    }

    /// Returns the worst-case ring space of the record, in a frame of its own.
    pub(crate) fn ring_bytes(&self) -> u64 {
        let payload = match self {
            Self::Write { range, .. } => range.bytes(),
            Self::Fresh { .. }
            | Self::Discard { .. }
            | Self::EpochStart
            | Self::Resize { .. }
            | Self::Snapshot(_) => 0,
        };
        Entry::ring_bytes(payload)
    }

    /// Returns the record's charge against the unapplied limit.
    pub(crate) fn charge(&self) -> u64 {
        match self {
            Self::Write { range, .. } => charge_of(range.bytes(), 0),
            Self::Discard { range } => charge_of(0, range.count),
            Self::Fresh { .. } | Self::EpochStart | Self::Resize { .. } | Self::Snapshot(_) => {
                charge_of(0, 0)
            }
        }
    }
}

/// Computes a record's charge against the unapplied limit: its ring space or, for a discard, an
/// amount that grows with the number of slots to apply.
fn charge_of(payload_bytes: u64, discarded: u64) -> u64 {
    match discarded {
        0 => Entry::ring_bytes(payload_bytes),
        blocks => Credits::discard_wal_bytes(blocks),
    }
}

/// Returns an upper bound on an incoming record's charge. A write to fresh slots is charged less.
pub(crate) fn charge_on_arrival(op: &RecordOp) -> u64 {
    match op {
        RecordOp::Write { range, .. } => charge_of(range.bytes(), 0),
        RecordOp::Discard { range } => charge_of(0, range.count),
        RecordOp::EpochStart | RecordOp::Resize { .. } | RecordOp::Snapshot(_) => charge_of(0, 0),
    }
}

/// Builds the WAL metadata for a record.
#[inline]
pub(crate) fn record_meta(
    replica: ReplicaId,
    lsn: Lsn,
    settled: Lsn,
    record: &LogRecord,
    carried: bool,
) -> EntryMeta {
    let op = match &record.op {
        LogOp::Write { range, .. } => MetaOp::Write { range: *range },
        LogOp::Fresh { range, slots, .. } => MetaOp::Fresh { range: *range, slots: slots.clone() },
        LogOp::Discard { range } => MetaOp::Discard { range: *range },
        LogOp::EpochStart => MetaOp::EpochStart,
        LogOp::Resize { blocks } => MetaOp::Resize { blocks: *blocks },
        LogOp::Snapshot(op) => MetaOp::Snapshot(op.clone()),
    };
    let auths = match &record.op {
        LogOp::Write { crcs, .. } | LogOp::Fresh { crcs, .. } => crcs.auth().clone(),
        LogOp::Discard { .. } | LogOp::EpochStart | LogOp::Resize { .. } | LogOp::Snapshot(_) => {
            BlockAuths::NONE
        }
    };
    EntryMeta {
        replica,
        carried,
        auth: auths,
        body: EntryBody::Record { lsn, epoch: record.epoch, committed: settled, op },
    }
}

/// The block checksums of a record's data.
pub(crate) fn record_crcs(record: &LogRecord) -> &[u32] {
    match &record.op {
        LogOp::Write { crcs, .. } | LogOp::Fresh { crcs, .. } => crcs,
        LogOp::Discard { .. } | LogOp::EpochStart | LogOp::Resize { .. } | LogOp::Snapshot(_) => {
            &[]
        }
    }
}

pub(crate) fn record_payload(record: &LogRecord) -> Option<Buf> {
    match &record.op {
        LogOp::Write { payload, .. } => payload.clone(),
        _ => None,
    }
}
