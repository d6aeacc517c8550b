//! The encoding of WAL entry metadata (`EntryMeta`). Each entry has one, which is opaque to the WAL.
//!
//! ```text
//! byte  0      version of this encoding (1)
//!       1      kind, see KIND_*
//!       2      flags: bit 0 carried (a copy of an earlier entry that a checkpoint moved forward)
//!       3      transform of the payload: 0 stored as it is, 1 encrypted (kinds 1 and 2, which
//!              then end with the authentication metadata of each block, and 18)
//!       4..20  replica id
//! records (kinds 1 to 8):
//!      20..28  LSN
//!      28..36  epoch
//!      36..44  committed: all up to this LSN was known to be committed and matched
//!              when the entry was made
//!   1 Write    44..52 first block, 52..60 blocks; the payload follows in the frame
//!   2 Fresh    44..52 first block, 52..60 blocks, then one u64 for each slot of the
//!              range: the slot of the data area that holds it
//!   3 Discard  44..52 first block, 52..60 blocks
//!   4 EpochStart
//!   5 Resize   44..52 blocks
//!   6 Snapshot 44..60 snapshot id, 60..68 length of the label, then the label
//!   7 SnapshotDelete, 8 Revert   44..60 snapshot id
//! control entries:
//!  16 Promise  20..28 epoch
//!  17 Truncate 20..28 epoch, 28..36 last LSN that stays
//!  18 Create   20..36 volume, 36..52 history, 52..60 blocks
//!  19 Delete   20..36 volume
//!  20 Note     20..28 committed: as in records
//!  21 History  20..28 epoch, 28..44 history
//! ```
//!
//! All numbers are little-endian. The frame's checksum covers the metadata, so metadata that does
//! not decode comes from a newer release or a bug. Entries identify the *replica*, not the volume.
//! A volume that is deleted and recreated gets a new replica id, so entries of the old replica are
//! never mistaken for the new one's, wherever a checkpoint cut the WAL.

use holdfast_types::{
    BlockNo, BlockRange, DISCARD_SLOTS_MAX, Epoch, HistoryId, Lsn, RECORD_BLOCKS_MAX, ReplicaId,
    SLOT_BLOCKS, SnapshotId, StripeId,
};
use holdfast_wire::{
    BLOCK_AUTH_BYTES, BlockAuth, BlockAuths,
    snapshot::{SNAPSHOT_LABEL_BYTES_MAX, SnapshotOp},
};
use smallvec::SmallVec;
use std::fmt;

/// Version of the encoding written here.
pub const META_VERSION: u8 = 1;

const KIND_WRITE: u8 = 1;
const KIND_FRESH: u8 = 2;
const KIND_DISCARD: u8 = 3;
const KIND_EPOCH_START: u8 = 4;
const KIND_RESIZE: u8 = 5;
const KIND_SNAPSHOT: u8 = 6;
const KIND_SNAPSHOT_DELETE: u8 = 7;
const KIND_REVERT: u8 = 8;
const KIND_PROMISE: u8 = 16;
const KIND_TRUNCATE: u8 = 17;
const KIND_CREATE: u8 = 18;
const KIND_DELETE: u8 = 19;
const KIND_NOTE: u8 = 20;
const KIND_HISTORY: u8 = 21;

const FLAG_CARRIED: u8 = 1;
const TRANSFORM_ENCRYPTED: u8 = 1;

/// Slots that one record writes at most.
pub(super) const RECORD_SLOTS_MAX: usize = RECORD_BLOCKS_MAX / SLOT_BLOCKS;

/// Physical slots of a fresh write, in address order.
pub type FreshSlots = SmallVec<u64, RECORD_SLOTS_MAX>;

/// The decoded metadata of a WAL entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EntryMeta {
    /// The replica that the entry belongs to.
    pub replica: ReplicaId,
    /// Whether the entry is a carried-forward copy of an earlier one.
    pub carried: bool,
    /// The type and fields of the entry.
    pub body: EntryBody,
    /// The authentication metadata of each block of an encrypted write.
    pub auth: BlockAuths,
}

/// The type and fields of a WAL entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EntryBody {
    /// A log record of the volume.
    Record {
        /// The record's log sequence number.
        lsn: Lsn,
        /// The epoch it was first written under.
        epoch: Epoch,
        /// The highest LSN that was known to be committed when the entry was created.
        committed: Lsn,
        /// The record's operation.
        op: MetaOp,
    },
    /// The replica promises `epoch`.
    Promise {
        /// The lowest epoch that the replica accepts from now on.
        epoch: Epoch,
    },
    /// Records above `last` are dropped.
    Truncate {
        /// The engine's epoch.
        epoch: Epoch,
        /// The last record that stays.
        last: Lsn,
    },
    /// Creates the replica.
    Create {
        /// The volume that the replica belongs to.
        stripe: StripeId,
        /// The volume's history.
        history: HistoryId,
        /// Size in blocks.
        blocks: u64,
        /// Whether the volume is encrypted.
        encrypted: bool,
    },
    /// Deletes the replica.
    Delete {
        /// The volume that the replica belonged to.
        stripe: StripeId,
    },
    /// Records the commit LSN before an apply pass relies on it.
    Note {
        /// The highest LSN that was known to be committed when the entry was created.
        committed: Lsn,
    },
    /// Starts a new history from this replica, and promises `epoch`.
    History {
        /// The lowest epoch that the replica accepts from now on.
        epoch: Epoch,
        /// The id of the new history.
        history: HistoryId,
    },
}

/// What a record does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MetaOp {
    /// Stores blocks; the data is the entry's payload.
    Write {
        /// The blocks written.
        range: BlockRange,
    },
    /// Stores whole slots; the data is in slots of the data area.
    Fresh {
        /// The blocks written, aligned to slots.
        range: BlockRange,
        /// The data area's slots, one for each slot of `range`.
        slots: FreshSlots,
    },
    /// Makes blocks read as zeroes.
    Discard {
        /// The blocks discarded.
        range: BlockRange,
    },
    /// First record of an epoch.
    EpochStart,
    /// The volume's size from here on.
    Resize {
        /// The new size in blocks.
        blocks: u64,
    },
    /// Creates or deletes a snapshot, or reverts to one.
    Snapshot(SnapshotOp),
}

/// An error from decoding entry metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EntryMetaError {
    /// A newer release wrote the entry.
    #[error("entry has version {0}, this version of holdfast understands up to {META_VERSION}")]
    Version(u8),
    /// The entry's kind is unknown.
    #[error("entry has unknown kind {0}")]
    Kind(u8),
    /// The payload's transform is unknown.
    #[error("entry has unknown payload transform {0}")]
    Transform(u8),
    /// The metadata is too short or too long for its kind.
    #[error("entry's description has {0} bytes, which does not fit its kind")]
    Length(usize),
    /// The block range is invalid.
    #[error("entry's description holds an impossible range")]
    Range,
}

impl EntryMeta {
    /// Creates metadata for an original entry without authentication metadata.
    pub(super) fn new(replica: ReplicaId, body: EntryBody) -> Self {
        Self { replica, carried: false, body, auth: BlockAuths::NONE }
    }

    fn transform(&self) -> u8 {
        let creates = matches!(self.body, EntryBody::Create { encrypted: true, .. });
        if creates || !self.auth.is_empty() { TRANSFORM_ENCRYPTED } else { 0 }
    }

    /// Encodes the metadata into `out`, replacing its contents.
    #[inline]
    pub(super) fn encode<'a>(&self, out: &'a mut Vec<u8>) -> &'a [u8] {
        let kind = match &self.body {
            EntryBody::Record { op: MetaOp::Write { .. }, .. } => KIND_WRITE,
            EntryBody::Record { op: MetaOp::Fresh { .. }, .. } => KIND_FRESH,
            EntryBody::Record { op: MetaOp::Discard { .. }, .. } => KIND_DISCARD,
            EntryBody::Record { op: MetaOp::EpochStart, .. } => KIND_EPOCH_START,
            EntryBody::Record { op: MetaOp::Resize { .. }, .. } => KIND_RESIZE,
            EntryBody::Record { op: MetaOp::Snapshot(op), .. } => match op {
                SnapshotOp::Create { .. } => KIND_SNAPSHOT,
                SnapshotOp::Delete { .. } => KIND_SNAPSHOT_DELETE,
                SnapshotOp::Revert { .. } => KIND_REVERT,
            },
            EntryBody::Promise { .. } => KIND_PROMISE,
            EntryBody::Truncate { .. } => KIND_TRUNCATE,
            EntryBody::Create { .. } => KIND_CREATE,
            EntryBody::Delete { .. } => KIND_DELETE,
            EntryBody::Note { .. } => KIND_NOTE,
            EntryBody::History { .. } => KIND_HISTORY,
        };
        let flags = if self.carried { FLAG_CARRIED } else { 0 };
        out.clear();
        out.extend_from_slice(&[META_VERSION, kind, flags, self.transform()]);
        out.extend_from_slice(&self.replica.to_bytes());
        let number = |out: &mut Vec<u8>, n: u64| out.extend_from_slice(&n.to_le_bytes());
        match &self.body {
            EntryBody::Record { lsn, epoch, committed, op } => {
                let numbers = [lsn.get(), epoch.get(), committed.get()];
                out.extend_from_slice(numbers.map(u64::to_le_bytes).as_flattened());
                match op {
                    MetaOp::Write { range } | MetaOp::Discard { range } => {
                        number(out, range.start.get());
                        number(out, range.count);
                    }
                    MetaOp::Fresh { range, slots } => {
                        number(out, range.start.get());
                        number(out, range.count);
                        for slot in slots {
                            number(out, *slot);
                        }
                    }
                    MetaOp::EpochStart => {}
                    MetaOp::Resize { blocks } => number(out, *blocks),
                    MetaOp::Snapshot(SnapshotOp::Create { id, label }) => {
                        out.extend_from_slice(&id.to_bytes());
                        number(out, label.len() as u64);
                        out.extend_from_slice(label);
                    }
                    MetaOp::Snapshot(SnapshotOp::Delete { id } | SnapshotOp::Revert { id }) => {
                        out.extend_from_slice(&id.to_bytes())
                    }
                }
            }
            EntryBody::Promise { epoch } => number(out, epoch.get()),
            EntryBody::Truncate { epoch, last } => {
                number(out, epoch.get());
                number(out, last.get());
            }
            EntryBody::Create { stripe, history, blocks, .. } => {
                out.extend_from_slice(&stripe.to_bytes());
                out.extend_from_slice(&history.to_bytes());
                number(out, *blocks);
            }
            EntryBody::Delete { stripe } => out.extend_from_slice(&stripe.to_bytes()),
            EntryBody::Note { committed } => number(out, committed.get()),
            EntryBody::History { epoch, history } => {
                number(out, epoch.get());
                out.extend_from_slice(&history.to_bytes());
            }
        }
        self.auth.put(out);
        out
    }

    /// Decodes stored metadata.
    pub fn decode(bytes: &[u8]) -> Result<Self, EntryMetaError> {
        let mut from = EntryMetaReader { bytes, at: 0 };
        let [version, kind, flags, transform] = from.take::<4>()?;
        if version != META_VERSION {
            return Err(EntryMetaError::Version(version));
        }
        let encrypted = match (transform, kind) {
            (0, _) => false,
            (TRANSFORM_ENCRYPTED, KIND_WRITE | KIND_FRESH | KIND_CREATE) => true,
            _ => return Err(EntryMetaError::Transform(transform)),
        };
        let replica = ReplicaId::from_bytes(from.take()?);
        let body = match kind {
            KIND_WRITE..=KIND_REVERT => EntryBody::Record {
                lsn: Lsn::new(from.number()?),
                epoch: Epoch::new(from.number()?),
                committed: Lsn::new(from.number()?),
                op: from.op(kind)?,
            },
            KIND_PROMISE => EntryBody::Promise { epoch: Epoch::new(from.number()?) },
            KIND_TRUNCATE => EntryBody::Truncate {
                epoch: Epoch::new(from.number()?),
                last: Lsn::new(from.number()?),
            },
            KIND_CREATE => EntryBody::Create {
                stripe: StripeId::from_bytes(from.take()?),
                history: HistoryId::from_bytes(from.take()?),
                blocks: from.number()?,
                encrypted,
            },
            KIND_DELETE => EntryBody::Delete { stripe: StripeId::from_bytes(from.take()?) },
            KIND_NOTE => EntryBody::Note { committed: Lsn::new(from.number()?) },
            KIND_HISTORY => EntryBody::History {
                epoch: Epoch::new(from.number()?),
                history: HistoryId::from_bytes(from.take()?),
            },
            other => return Err(EntryMetaError::Kind(other)),
        };
        let auth_blocks = match &body {
            EntryBody::Record {
                op: MetaOp::Write { range } | MetaOp::Fresh { range, .. }, ..
            } if encrypted => range.count as usize,
            _ => 0,
        };
        if from.at + auth_blocks * BLOCK_AUTH_BYTES != bytes.len() {
            return Err(EntryMetaError::Length(bytes.len()));
        }
        let auths = if auth_blocks > 0 {
            BlockAuth::all_in(&bytes[from.at..]).collect()
        } else {
            BlockAuths::NONE
        };
        Ok(Self { replica, carried: flags & FLAG_CARRIED != 0, body, auth: auths })
    }
}

struct EntryMetaReader<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl EntryMetaReader<'_> {
    fn take<const N: usize>(&mut self) -> Result<[u8; N], EntryMetaError> {
        let piece = self.bytes.get(self.at..).and_then(|rest| rest.first_chunk::<N>());
        self.at += N;
        piece.copied().ok_or(EntryMetaError::Length(self.bytes.len()))
    }

    fn number(&mut self) -> Result<u64, EntryMetaError> {
        self.take().map(u64::from_le_bytes)
    }

    fn snapshot(&mut self) -> Result<SnapshotId, EntryMetaError> {
        self.take().map(SnapshotId::from_bytes)
    }

    fn label(&mut self) -> Result<&[u8], EntryMetaError> {
        let len =
            usize::try_from(self.number()?).ok().filter(|len| *len <= SNAPSHOT_LABEL_BYTES_MAX);
        let label = len.and_then(|len| self.bytes.get(self.at..self.at + len));
        let label = label.ok_or(EntryMetaError::Length(self.bytes.len()))?;
        self.at += label.len();
        Ok(label)
    }

    fn range(&mut self, blocks_max: u64) -> Result<BlockRange, EntryMetaError> {
        let (start, count) = (self.number()?, self.number()?);
        if count == 0 || count > blocks_max || start.checked_add(count).is_none() {
            return Err(EntryMetaError::Range);
        }
        Ok(BlockRange::new(BlockNo::new(start), count))
    }

    fn op(&mut self, kind: u8) -> Result<MetaOp, EntryMetaError> {
        Ok(match kind {
            KIND_WRITE => MetaOp::Write { range: self.range(RECORD_BLOCKS_MAX as u64)? },
            KIND_FRESH => {
                let range = self.range(RECORD_BLOCKS_MAX as u64)?;
                if !range.is_slot_aligned() {
                    return Err(EntryMetaError::Range);
                }
                let slots = (0..range.count / SLOT_BLOCKS as u64)
                    .map(|_| self.number())
                    .collect::<Result<FreshSlots, _>>()?;
                MetaOp::Fresh { range, slots }
            }
            KIND_DISCARD => {
                // The limit is in blocks, so an unaligned range of this length touches one more
                // slot.
                let range = self.range(DISCARD_SLOTS_MAX * SLOT_BLOCKS as u64)?;
                MetaOp::Discard { range }
            }
            KIND_EPOCH_START => MetaOp::EpochStart,
            KIND_RESIZE => MetaOp::Resize { blocks: self.number()? },
            KIND_SNAPSHOT => MetaOp::Snapshot(SnapshotOp::Create {
                id: self.snapshot()?,
                label: self.label()?.into(),
            }),
            KIND_SNAPSHOT_DELETE => MetaOp::Snapshot(SnapshotOp::Delete { id: self.snapshot()? }),
            KIND_REVERT => MetaOp::Snapshot(SnapshotOp::Revert { id: self.snapshot()? }),
            other => return Err(EntryMetaError::Kind(other)),
        })
    }
}

impl fmt::Display for EntryMeta {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "replica {} ", self.replica)?;
        if self.carried {
            write!(f, "carried ")?;
        }
        if self.transform() == TRANSFORM_ENCRYPTED {
            write!(f, "encrypted ")?;
        }
        let run = |r: &BlockRange| format!("blocks {}+{}", r.start, r.count);
        match &self.body {
            EntryBody::Record { lsn, epoch, committed, op } => {
                write!(f, "lsn {lsn} epoch {epoch} committed {committed} ")?;
                match op {
                    MetaOp::Write { range } => write!(f, "write {}", run(range)),
                    MetaOp::Fresh { range, slots } => {
                        write!(f, "write {} in fresh slots {slots:?}", run(range))
                    }
                    MetaOp::Discard { range } => write!(f, "discard {}", run(range)),
                    MetaOp::EpochStart => write!(f, "epoch start"),
                    MetaOp::Resize { blocks } => write!(f, "resize to {blocks} blocks"),
                    MetaOp::Snapshot(SnapshotOp::Create { id, .. }) => {
                        write!(f, "create snapshot {id}")
                    }
                    MetaOp::Snapshot(SnapshotOp::Delete { id }) => {
                        write!(f, "delete snapshot {id}")
                    }
                    MetaOp::Snapshot(SnapshotOp::Revert { id }) => {
                        write!(f, "revert to snapshot {id}")
                    }
                }
            }
            EntryBody::Promise { epoch } => write!(f, "promise epoch {epoch}"),
            EntryBody::Truncate { epoch, last } => write!(f, "epoch {epoch} truncate above {last}"),
            EntryBody::Create { stripe, history, blocks, .. } => {
                write!(f, "create volume {stripe} history {history} of {blocks} blocks")
            }
            EntryBody::Delete { stripe } => write!(f, "delete volume {stripe}"),
            EntryBody::Note { committed } => write!(f, "committed {committed}"),
            EntryBody::History { epoch, history } => {
                write!(f, "promise epoch {epoch} go on under history {history}")
            }
        }
    }
}

#[cfg(test)]
#[path = "meta_tests.rs"]
mod tests;
