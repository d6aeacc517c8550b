//! Where records lie between the cipher and the socket. The memory is the thread's; a connection
//! has it only while something is in it. So an idle one has none, and busy ones take turns at
//! memory that is in the processor's cache.

use super::record::RECORD_BYTES_MAX;
use std::{cell::RefCell, mem};

/// What one system call moves: 256 KiB of payload with its headers.
const SPOOL_BYTES: usize = 17 * RECORD_BYTES_MAX;
/// Unused spools that a thread keeps: for connections that are amid a record at the same time.
const SPARES_MAX: usize = 16;

thread_local! {
    static SPARES: RefCell<Vec<Box<[u8]>>> = const { RefCell::new(Vec::new()) };
}

/// A queue of bytes in one piece.
#[derive(Default)]
pub(super) struct RecordBuffer {
    memory: Box<[u8]>,
    start: usize,
    end: usize,
}

impl RecordBuffer {
    pub(super) fn is_empty(&self) -> bool {
        self.start == self.end
    }

    pub(super) fn bytes(&mut self) -> &mut [u8] {
        &mut self.memory[self.start..self.end]
    }

    /// All that is free, behind [`Self::bytes`].
    pub(super) fn unfilled(&mut self) -> &mut [u8] {
        if self.memory.is_empty() {
            let spare = SPARES.try_with(|spares| spares.borrow_mut().pop()).ok().flatten();
            self.memory = spare.unwrap_or_else(|| vec![0; SPOOL_BYTES].into());
        }
        if self.start > 0 {
            self.memory.copy_within(self.start..self.end, 0);
            (self.start, self.end) = (0, self.end - self.start);
        }
        &mut self.memory[self.end..]
    }

    /// So much of the room has been filled.
    pub(super) fn filled(&mut self, bytes: usize) {
        self.end += bytes;
    }

    /// Takes so much off the front.
    pub(super) fn consume(&mut self, bytes: usize) {
        self.start += bytes;
    }

    /// Gives the memory back, if nothing is in it.
    pub(super) fn rest(&mut self) {
        if self.is_empty() && !self.memory.is_empty() {
            let memory = mem::take(self).memory;
            // A thread that is ending keeps none.
            let _ = SPARES.try_with(|spares| {
                let mut spares = spares.borrow_mut();
                if spares.len() < SPARES_MAX {
                    spares.push(memory);
                }
            });
        }
    }
}
