//! The writes that have not reached the inner disk, and that a simulated power loss discards. Each
//! file, or each raw device, keeps the newest version of every block.

use crate::buf::{ALIGN, Buf, BufPool};
use std::{collections::BTreeMap, ops::Range};

/// The maximum number of blocks in one write to the inner disk (1 MiB).
const RUN_BLOCKS_MAX: usize = 256;

/// A sequence number that orders writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Seq(pub(super) u64);

#[derive(Default)]
pub(super) struct WithheldWrites {
    blocks: BTreeMap<u64, (Seq, Buf)>,
}

impl WithheldWrites {
    /// Keeps a copy, so that the writer gets its buffers back unshared.
    pub(super) fn write(&mut self, pool: &BufPool, seq: Seq, mut offset: u64, bufs: &[Buf]) {
        for block in bufs.iter().flat_map(|buf| buf.chunks_exact(ALIGN)) {
            let mut copy = pool.alloc(ALIGN);
            copy.copy_from_slice(block);
            self.blocks.insert(offset, (seq, copy.freeze()));
            offset += ALIGN as u64;
        }
    }

    /// Returns the withheld blocks to overlay on a read of `range`, with offsets relative to it.
    pub(super) fn overlay(&self, range: Range<u64>) -> Vec<(usize, Buf)> {
        let start = range.start;
        self.blocks
            .range(range)
            .map(|(at, (_, buf))| ((at - start) as usize, buf.clone()))
            .collect()
    }

    /// Returns all blocks in address order, with adjacent ones merged into writes.
    pub(super) fn runs(&self) -> Vec<(u64, Vec<Buf>)> {
        let mut runs: Vec<(u64, Vec<Buf>)> = Vec::new();
        for (&at, (_, buf)) in &self.blocks {
            match runs.last_mut() {
                Some((start, bufs))
                    if *start + (bufs.len() * ALIGN) as u64 == at
                        && bufs.len() < RUN_BLOCKS_MAX =>
                {
                    bufs.push(buf.clone());
                }
                _ => runs.push((at, vec![buf.clone()])),
            }
        }
        runs
    }

    /// Drops the blocks in `range` that are older than `before`, because the inner disk now has the
    /// same or newer data.
    pub(super) fn drop_older(&mut self, range: Range<u64>, before: Seq) {
        let settled: Vec<u64> = self
            .blocks
            .range(range)
            .filter(|(_, (seq, _))| *seq < before)
            .map(|(&at, _)| at)
            .collect();
        for at in settled {
            self.blocks.remove(&at);
        }
    }

    /// Returns the end offset of the last withheld block.
    pub(super) fn end(&self) -> u64 {
        self.blocks.last_key_value().map_or(0, |(&at, _)| at + ALIGN as u64)
    }
}
