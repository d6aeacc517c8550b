//! Builds the records and appends that an engine would send.

use holdfast_io::{Buf, BufPool};
use holdfast_types::{
    BLOCK_BYTES, BlockNo, BlockRange, Epoch, Generation, HistoryId, Lsn, NodeId, StripeId,
    block_crc,
};
use holdfast_wire::{Append, Fence, Record, RecordOp, StreamSession};

/// The history that the fences and appends carry.
pub const HISTORY: HistoryId = HistoryId::from_u128(0x77);

/// Returns `count` blocks from block `start`.
pub fn range(start: u64, count: u64) -> BlockRange {
    BlockRange::new(BlockNo::new(start), count)
}

/// Returns a write of blocks that are filled with one byte.
pub fn filled_write(pool: &BufPool, range: BlockRange, fill: u8) -> RecordOp {
    let mut data = pool.alloc(range.bytes() as usize);
    data.fill(fill);
    let crcs = data.chunks_exact(BLOCK_BYTES).map(block_crc).collect();
    RecordOp::Write { range, data: data.freeze(), crcs }
}

/// Returns the byte that each block is filled with, and panics on a torn block.
pub fn fills(segments: &[Buf]) -> Vec<u8> {
    let blocks = segments.iter().flat_map(|segment| segment.chunks_exact(BLOCK_BYTES));
    let is_whole = |block: &&[u8]| assert!(**block == [block[0]; BLOCK_BYTES], "a torn block");
    blocks.inspect(is_whole).map(|block| block[0]).collect()
}

/// Returns a fence from node 1.
pub fn fence(stripe: StripeId, epoch: u64) -> Fence {
    let (epoch, node) = (Epoch::new(epoch), NodeId::from_u128(1));
    Fence { stripe, history: HISTORY, epoch, node, encrypted: false }
}

/// Returns an append that follows the record with the LSN and epoch `prev`, and commits that record.
pub fn append(stripe: StripeId, epoch: u64, prev: (u64, u64), ops: Vec<RecordOp>) -> Append {
    let epoch = Epoch::new(epoch);
    let record = |(lsn, op)| Record { lsn: Lsn::new(lsn), epoch, op };
    Append {
        stripe,
        history: HISTORY,
        epoch,
        generation: Generation::new(1),
        session: StreamSession(1),
        prev_epoch: Epoch::new(prev.1),
        prev_lsn: Lsn::new(prev.0),
        records: (prev.0 + 1..).zip(ops).map(record).collect(),
        commit_lsn: Lsn::new(prev.0),
    }
}
