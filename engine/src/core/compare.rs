//! The comparison step of a compare-and-write. Its blocks have been read, and no other write can
//! change them until it commits or is aborted ([`conflict`](super::conflict)).

use super::{
    Requests,
    ops::{Compare, OpId, WriteBody},
    split,
};
use holdfast_block::BlockError;
use holdfast_io::Buf;
use holdfast_types::{BLOCK_BYTES, BlockNo};

impl Requests {
    /// Compares `current`, the current contents of all blocks that the write touches, with the
    /// expected data. On a match, it queues the write for sequencing.
    pub(super) fn compare(&mut self, id: OpId, current: &[Buf]) -> Result<(), BlockError> {
        let Some(write) = self.ops.write_mut(id) else { return Ok(()) };
        let Some(compare) = write.compare.as_deref() else { return Ok(()) };
        let lead = (write.offset - write.range.start.offset()) as usize;
        if let Some(at) = difference(compare, current, lead) {
            return Err(BlockError::Miscompare { at });
        }
        // Preserve the bytes of the first and last block that the write does not cover.
        let WriteBody::Filling(pieces) = &mut write.body else {
            unreachable!("a compare-and-write has data")
        };
        let end = lead + write.len as usize;
        let total = write.range.bytes() as usize;
        let mut at = 0;
        for segment in current {
            for (from, to) in [(0, lead), (end, total)] {
                let (from, to) = (from.max(at), to.min(at + segment.len()));
                if from >= to {
                    continue;
                }
                // Each of the two ranges lies within one block, and therefore within one buffer.
                let block = BlockNo::new(write.range.start.get() + (from / BLOCK_BYTES) as u64);
                let (piece, start) = split::locate_block(write.range.start, block);
                let start = start + from % BLOCK_BYTES;
                pieces[piece][start..start + to - from]
                    .copy_from_slice(&segment[from - at..to - at]);
            }
            at += segment.len();
        }
        write.reading = 0;
        self.make_ready(id);
        Ok(())
    }
}

/// Returns the offset of the first differing byte within the write, which starts `skip` bytes into
/// `current`.
fn difference(compare: &Compare, current: &[Buf], mut skip: usize) -> Option<u32> {
    let mut with = compare.with.iter().map(|piece| &piece[..]).filter(|piece| !piece.is_empty());
    let mut wanted: &[u8] = with.next()?;
    let mut at = 0;
    for segment in current {
        let start = skip.min(segment.len());
        skip -= start;
        let mut found = &segment[start..];
        while !found.is_empty() {
            let both = found.len().min(wanted.len());
            if found[..both] != wanted[..both] {
                let same = found.iter().zip(wanted).take_while(|(a, b)| a == b).count();
                return Some(at + same as u32);
            }
            at += both as u32;
            (found, wanted) = (&found[both..], &wanted[both..]);
            if wanted.is_empty() {
                wanted = with.next()?;
            }
        }
    }
    None
}
