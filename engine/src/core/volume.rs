//! The volume's identity and settings, and the engine's epoch. They are constant after the attach.

use super::{EngineConfig, MemberId, REQUEST_BYTES_MAX};
use holdfast_block::{BlockError, Op as BlockOp};
use holdfast_io::BufPool;
use holdfast_types::{BLOCK_BYTES, Epoch, HistoryId, NodeId, ProgressBounds, StripeId, block_crc};

pub(super) struct VolumeSettings {
    pub(super) id: StripeId,
    pub(super) history: HistoryId,
    pub(super) node: NodeId,
    pub(super) epoch: Epoch,
    pub(super) bounds: ProgressBounds<MemberId>,
    pub(super) pool: BufPool,
    pub(super) zero_crc: u32,
    logical_block_bytes: u64,
    read_only: bool,
}

impl VolumeSettings {
    pub(super) fn new(config: &EngineConfig) -> Self {
        Self {
            id: config.stripe,
            history: config.history,
            node: config.node,
            epoch: Epoch::ZERO,
            bounds: ProgressBounds::NONE,
            pool: config.pool.clone(),
            zero_crc: block_crc(&[0; BLOCK_BYTES]),
            logical_block_bytes: u64::from(config.logical_block_bytes),
            read_only: config.read_only,
        }
    }

    /// Validates a request's alignment, size and range for a volume of `blocks` blocks, and refuses
    /// writes if it is read-only.
    pub(super) fn check(&self, op: &BlockOp, blocks: u64) -> Result<(), BlockError> {
        let (offset, len, largest, writes) = match op {
            BlockOp::Flush | BlockOp::Identify(_) => return Ok(()),
            BlockOp::Read { offset, len } => {
                (*offset, u64::from(*len), u64::from(REQUEST_BYTES_MAX), false)
            }
            BlockOp::Status { len: 0, .. } => return Err(BlockError::Invalid),
            BlockOp::Status { offset, len, .. } => (*offset, *len, u64::MAX, false),
            BlockOp::Write { offset, data } => {
                (*offset, data.len as u64, u64::from(REQUEST_BYTES_MAX), true)
            }
            BlockOp::CompareAndWrite { offset, compare, data } => {
                let compared: usize = compare.iter().map(|piece| piece.len()).sum();
                if compared != data.len {
                    return Err(BlockError::Invalid);
                }
                (*offset, data.len as u64, u64::from(REQUEST_BYTES_MAX), true)
            }
            BlockOp::Discard { offset, len } | BlockOp::WriteZeroes { offset, len, .. } => {
                (*offset, *len, u64::MAX, true)
            }
        };
        if writes && self.read_only {
            return Err(BlockError::ReadOnly);
        }
        let size = blocks * BLOCK_BYTES as u64;
        let inside = offset.checked_add(len).is_some_and(|end| end <= size);
        let unit = self.logical_block_bytes;
        if !inside || len > largest || !offset.is_multiple_of(unit) || !len.is_multiple_of(unit) {
            return Err(BlockError::Invalid);
        }
        Ok(())
    }
}
