//! The encoding of log records in a frame's body. Their data is the frame's payload.
//!
//! ```text
//! record:  op u8 │ epoch u64 │ …
//!   1 write        start u64 │ blocks u16 │ CRC-32 of each block
//!   2 discard      start u64 │ blocks u64
//!   3 epoch start
//!   4 resize       blocks u64
//!   5 encrypted    as a write │ BlockAuth of each block
//!   6 snapshot     id 16 │ label length u16 │ label
//!   7 delete       id 16
//!   8 revert       id 16
//! ```
//!
//! A record's LSN is not sent, because it is its predecessor's LSN plus one.

use crate::{
    BlockAuths, BlockCrcs, Record, RecordOp,
    body::{BLOCKS_MAX, BodyError, BodyReader, BodyWriter as _, COUNTER_MAX, check_range},
    payload::PayloadReceiver,
    snapshot::{SNAPSHOT_LABEL_BYTES_MAX, SnapshotOp},
};
use holdfast_io::Buf;
use holdfast_types::{BlockNo, BlockRange, DISCARD_SLOTS_MAX, Lsn, RECORD_BLOCKS_MAX, SLOT_BLOCKS};

const WRITE: u8 = 1;
const DISCARD: u8 = 2;
const EPOCH_START: u8 = 3;
const RESIZE: u8 = 4;
const ENCRYPTED_WRITE: u8 = 5;
const SNAPSHOT_CREATE: u8 = 6;
const SNAPSHOT_DELETE: u8 = 7;
const SNAPSHOT_REVERT: u8 = 8;

/// The minimum encoded size of a record.
const RECORD_BYTES_MIN: usize = 9;
/// The capacity of a record list is rounded up to a multiple of this, which is more than most
/// appends need.
const RECORDS_STEP: usize = 64;
/// The maximum number of blocks in a discard, which need not be aligned to slots.
const DISCARD_BLOCKS_MAX: u64 = DISCARD_SLOTS_MAX * SLOT_BLOCKS as u64;

/// Encodes the records without their data.
pub(crate) fn put(records: &[Record], into: &mut Vec<u8>) {
    into.bytes(&(records.len() as u32).to_le_bytes());
    for record in records {
        let op = match &record.op {
            RecordOp::Write { crcs, .. } if crcs.auth().is_empty() => WRITE,
            RecordOp::Write { .. } => ENCRYPTED_WRITE,
            RecordOp::Discard { .. } => DISCARD,
            RecordOp::EpochStart => EPOCH_START,
            RecordOp::Resize { .. } => RESIZE,
            RecordOp::Snapshot(SnapshotOp::Create { .. }) => SNAPSHOT_CREATE,
            RecordOp::Snapshot(SnapshotOp::Delete { .. }) => SNAPSHOT_DELETE,
            RecordOp::Snapshot(SnapshotOp::Revert { .. }) => SNAPSHOT_REVERT,
        };
        into.push(op);
        into.number(record.epoch.get());
        match &record.op {
            RecordOp::Write { range, crcs, data } => {
                let blocks = range.count as usize;
                assert!(
                    blocks <= RECORD_BLOCKS_MAX && crcs.len() == blocks,
                    "a record's checksums must match its range"
                );
                assert_eq!(
                    data.len() as u64,
                    range.bytes(),
                    "a record's data must match its range"
                );
                into.number(range.start.get());
                into.bytes(&(range.count as u16).to_le_bytes());
                crcs.iter().for_each(|crc| into.bytes(&crc.to_le_bytes()));
                crcs.auth().put(into);
            }
            RecordOp::Discard { range } => into.range(*range),
            RecordOp::EpochStart => {}
            RecordOp::Resize { blocks } => into.number(*blocks),
            RecordOp::Snapshot(SnapshotOp::Create { id, label }) => {
                assert!(label.len() <= SNAPSHOT_LABEL_BYTES_MAX, "the engine checks the label");
                into.bytes(&id.to_bytes());
                into.bytes(&(label.len() as u16).to_le_bytes());
                into.bytes(label);
            }
            RecordOp::Snapshot(SnapshotOp::Delete { id } | SnapshotOp::Revert { id }) => {
                into.bytes(&id.to_bytes())
            }
        }
    }
}

/// The data of `records`, in order.
pub(crate) fn data(records: &[Record]) -> impl Iterator<Item = &Buf> {
    records.iter().filter_map(|record| match &record.op {
        RecordOp::Write { data, .. } => Some(data),
        _ => None,
    })
}

/// Decodes the records that follow LSN `prev`, and registers their expected data in `payload`.
pub(crate) fn take(
    reader: &mut BodyReader<'_>,
    prev: Lsn,
    records: &mut Vec<Record>,
    payload: &mut PayloadReceiver,
) -> Result<(), BodyError> {
    let count = reader.count(RECORD_BYTES_MIN)?;
    if prev.get() + count as u64 >= COUNTER_MAX {
        return Err(format!("{count} records after LSN {prev}"));
    }
    // The list is reused, so round up to avoid reallocating for each slightly larger append.
    records.reserve(count.next_multiple_of(RECORDS_STEP));
    let mut lsn = prev;
    for _ in 0..count {
        lsn = lsn.next();
        let op = reader.u8()?;
        let epoch = reader.epoch()?;
        let op = match op {
            WRITE | ENCRYPTED_WRITE => {
                let range = BlockRange::new(BlockNo::new(reader.u64()?), reader.u16()?.into());
                check_range(range)?;
                if range.count > RECORD_BLOCKS_MAX as u64 {
                    return Err(format!("a record of {} blocks", range.count));
                }
                let mut crcs = BlockCrcs::new();
                for _ in 0..range.count {
                    crcs.push(reader.u32()?);
                }
                if op == ENCRYPTED_WRITE {
                    crcs = crcs.with_auth(BlockAuths::take(reader, range.count as usize)?);
                }
                let data = payload.expect(&crcs);
                RecordOp::Write { range, data, crcs }
            }
            DISCARD => {
                let range = reader.range()?;
                if range.count > DISCARD_BLOCKS_MAX {
                    return Err(format!("a discard of {} blocks", range.count));
                }
                RecordOp::Discard { range }
            }
            EPOCH_START => RecordOp::EpochStart,
            RESIZE => match reader.u64()? {
                blocks if blocks <= BLOCKS_MAX => RecordOp::Resize { blocks },
                blocks => return Err(format!("a volume of {blocks} blocks")),
            },
            SNAPSHOT_CREATE => {
                let (id, len) = (reader.snapshot()?, usize::from(reader.u16()?));
                if len > SNAPSHOT_LABEL_BYTES_MAX {
                    return Err(format!("a snapshot label of {len} bytes"));
                }
                RecordOp::Snapshot(SnapshotOp::Create { id, label: reader.bytes(len)?.into() })
            }
            SNAPSHOT_DELETE => RecordOp::Snapshot(SnapshotOp::Delete { id: reader.snapshot()? }),
            SNAPSHOT_REVERT => RecordOp::Snapshot(SnapshotOp::Revert { id: reader.snapshot()? }),
            other => return Err(format!("a record of kind {other}")),
        };
        records.push(Record { lsn, epoch, op });
    }
    Ok(())
}

/// Replaces the placeholders that [`take`] left with the received payload.
pub(crate) fn attach_payload(records: &mut [Record], payload: &mut PayloadReceiver) {
    for record in records {
        if let RecordOp::Write { data, .. } = &mut record.op {
            *data = payload.next();
        }
    }
}
