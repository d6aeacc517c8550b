//! Deltas: the blocks in which a slot differs from its chunk (ADR 0054).
//!
//! ```text
//! delta   hash of the resulting slot 16 │ mask u16 │ for each bit: place in the chunk u8 │ reference
//! ```

use crate::{BLOCK, crypto::Hash, error::Invalid, pack::ChunkRef};
use bytes::{Buf as _, BufMut as _};
use holdfast_types::{BlockMask, SLOT_BLOCKS};
use std::ops::Range;

/// A slot with more changed blocks is stored whole again. That costs at most twice their size, and
/// bounds what a restore downloads in vain.
pub(crate) const DELTA_BLOCKS_MAX: u32 = 7;

/// One block of a delta. Its chunk holds up to sixteen blocks of nearby slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DeltaBlock {
    pub(crate) in_slot: u8,
    pub(crate) in_chunk: u8,
    pub(crate) chunk: ChunkRef,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Delta {
    /// The hash that the slot would have as one chunk.
    pub(crate) hash: Hash,
    /// The blocks, in address order.
    pub(crate) blocks: Vec<DeltaBlock>,
}

impl Delta {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.put_slice(&self.hash);
        out.put_u16_le(mask_of(&self.blocks));
        for block in &self.blocks {
            out.put_u8(block.in_chunk);
            block.chunk.encode(out);
        }
    }

    pub(crate) fn decode(bytes: &mut &[u8]) -> Result<Self, Invalid> {
        let (hash, mask) = (bytes.try_get_u128_le()?.to_le_bytes(), bytes.try_get_u16_le()?);
        let mut blocks = Vec::with_capacity(mask.count_ones() as usize);
        for in_slot in blocks_in(mask) {
            let in_chunk = bytes.try_get_u8()?;
            blocks.push(DeltaBlock { in_slot, in_chunk, chunk: ChunkRef::decode(bytes)? });
        }
        Ok(Self { hash, blocks })
    }
}

pub(crate) fn mask_of(blocks: &[DeltaBlock]) -> BlockMask {
    blocks.iter().fold(0, |mask, block| mask | 1 << block.in_slot)
}

pub(crate) fn blocks_in(mask: BlockMask) -> impl Iterator<Item = u8> {
    (0..SLOT_BLOCKS as u8).filter(move |block| mask & 1 << block != 0)
}

/// The bytes of a block within its slot or its chunk.
pub(crate) fn bytes_of(block: u8) -> Range<usize> {
    let start = usize::from(block) * BLOCK as usize;
    start..start + BLOCK as usize
}
