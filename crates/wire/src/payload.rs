//! Receives a frame's payload directly into the buffers that go on to the disk or the client. Each
//! piece of the payload gets one buffer, and every block is verified.

use crate::frame::{FrameError, Kind};
use holdfast_io::{Buf, BufMut, BufPool};
use holdfast_types::{
    BLOCK_BYTES, RECORD_BLOCKS_MAX, block_crc,
    mutant::{self, Mutant},
};
use std::collections::VecDeque;

/// The maximum number of blocks in one piece, which fills the largest buffer of the pool's arena.
pub(crate) const PIECE_BLOCKS_MAX: usize = RECORD_BLOCKS_MAX;

/// The payload pieces of the current frame. The receiver is reused for every frame.
#[derive(Debug, Default)]
pub(crate) struct PayloadReceiver {
    /// Expected checksums, block by block.
    crcs: Vec<u32>,
    /// The number of blocks in each piece.
    blocks: Vec<u16>,
    filling: VecDeque<BufMut>,
    /// The size of the buffers that this frame has got so far.
    allocated: usize,
    /// Bytes received.
    filled: usize,
    /// The first incomplete piece, and the bytes that it has received.
    cursor: (usize, usize),
}

impl PayloadReceiver {
    /// Registers an expected piece with these checksums, and returns an empty placeholder for it.
    #[inline]
    pub(crate) fn expect(&mut self, crcs: &[u32]) -> Buf {
        assert!((1..=PIECE_BLOCKS_MAX).contains(&crcs.len()));
        self.crcs.extend_from_slice(crcs);
        self.blocks.push(crcs.len() as u16);
        Buf::zeroes(0)
    }

    /// Returns the payload size that the body has announced.
    pub(crate) fn bytes(&self) -> usize {
        self.crcs.len() * BLOCK_BYTES
    }

    /// Allocates buffers for at least the next `bytes` of the payload. The rest follows as the data
    /// arrives, so a slow or dead sender occupies little more than it has sent.
    #[inline]
    pub(crate) fn allocate(&mut self, pool: &BufPool, bytes: usize) {
        while self.allocated < self.filled + bytes
            && let Some(blocks) = self.blocks.get(self.filling.len())
        {
            let piece_bytes = usize::from(*blocks) * BLOCK_BYTES;
            self.filling.push_back(pool.alloc(piece_bytes));
            self.allocated += piece_bytes;
        }
    }

    /// Resets the receiver for the next frame.
    pub(crate) fn clear(&mut self) {
        self.crcs.clear();
        self.blocks.clear();
        self.filling.clear();
        (self.allocated, self.filled, self.cursor) = (0, 0, (0, 0));
    }

    pub(crate) fn missing(&self) -> usize {
        self.bytes() - self.filled
    }

    /// Returns the unfilled parts of the buffers, in order.
    pub(crate) fn rest(&mut self) -> impl Iterator<Item = &mut [u8]> {
        let (first, mut skip) = self.cursor;
        self.filling.range_mut(first..).map(move |piece| &mut piece[std::mem::take(&mut skip)..])
    }

    /// Records that `bytes` more bytes have been written to the buffers.
    pub(crate) fn received(&mut self, bytes: usize) {
        assert!(bytes <= self.missing(), "more bytes were received than were missing");
        self.filled += bytes;
        let (at, held) = &mut self.cursor;
        *held += bytes;
        while let Some(piece) = self.filling.get(*at).filter(|piece| piece.len() <= *held) {
            (*at, *held) = (*at + 1, *held - piece.len());
        }
    }

    /// Compares every block with its checksum.
    pub(crate) fn verify(&self, kind: Kind) -> Result<(), FrameError> {
        assert_eq!(self.missing(), 0);
        if mutant::active(Mutant::PeerChecksumIgnored) {
            return Ok(());
        }
        let blocks = self.filling.iter().flat_map(|piece| piece.chunks_exact(BLOCK_BYTES));
        let bad = blocks.zip(&self.crcs).position(|(block, crc)| block_crc(block) != *crc);
        bad.map_or(Ok(()), |block| Err(FrameError::Payload { kind, block }))
    }

    /// Removes and returns the next piece, which must be complete.
    pub(crate) fn next(&mut self) -> Buf {
        let Some(piece) = self.filling.pop_front() else {
            unreachable!("a message has as many payload pieces as it announced");
        };
        piece.freeze()
    }
}
