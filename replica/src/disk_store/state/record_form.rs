//! The checks of a record that need no state of its replica but the volume's size.

use holdfast_types::{BlockRange, DISCARD_SLOTS_MAX, RECORD_BLOCKS_MAX, SLOT_BLOCKS};
use holdfast_wire::{
    Record, RecordOp,
    snapshot::{SNAPSHOT_LABEL_BYTES_MAX, SnapshotOp},
};

/// Whether a record is well formed. `blocks` is the volume's size, and a resize updates it.
pub(crate) fn is_well_formed(record: &Record, blocks: &mut u64) -> bool {
    match &record.op {
        RecordOp::Write { range, data, crcs } => {
            range.count > 0
                && range.count <= RECORD_BLOCKS_MAX as u64
                && data.len() as u64 == range.bytes()
                && crcs.len() as u64 == range.count
                && ends_within(*range, *blocks)
        }
        RecordOp::Discard { range } => {
            range.count > 0
                && range.count <= DISCARD_SLOTS_MAX * SLOT_BLOCKS as u64
                && ends_within(*range, *blocks)
        }
        RecordOp::Snapshot(SnapshotOp::Create { label, .. }) => {
            label.len() <= SNAPSHOT_LABEL_BYTES_MAX
        }
        RecordOp::EpochStart | RecordOp::Snapshot(_) => true,
        RecordOp::Resize { blocks: new } => {
            // Reject shrinking. It would leave data beyond the volume's end, which would reappear
            // when it grows.
            let grows = *new >= *blocks;
            *blocks = (*blocks).max(*new);
            grows
        }
    }
}

fn ends_within(range: BlockRange, blocks: u64) -> bool {
    range.start.get().checked_add(range.count).is_some_and(|end| end <= blocks)
}
