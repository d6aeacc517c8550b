//! Buffers ciphertext between the socket and rustls, which would otherwise read as little as 4 KiB
//! per system call.
//!
//! A connection borrows the memory from its thread only while it has unprocessed bytes. An idle
//! connection therefore holds none, and busy connections reuse memory that is in the CPU cache.

use super::RECEIVE_BYTES;
use std::{
    cell::RefCell,
    io::{self, Read},
    mem,
};

/// The number of unused buffers that a thread keeps for connections that are busy at the same time.
const SPARES_MAX: usize = 16;

thread_local! {
    static SPARES: RefCell<Vec<Box<[u8]>>> = const { RefCell::new(Vec::new()) };
}

#[derive(Default)]
pub(super) struct ReceiveBuffer {
    memory: Box<[u8]>,
    start: usize,
    end: usize,
}

impl ReceiveBuffer {
    pub(super) fn is_empty(&self) -> bool {
        self.start == self.end
    }

    /// Refills the empty buffer with one read of at most [`RECEIVE_BYTES`], and returns its length.
    pub(super) fn refill(&mut self, socket: &mut impl Read) -> io::Result<usize> {
        assert!(self.is_empty(), "a refill would overwrite unprocessed bytes");
        if self.memory.is_empty() {
            let spare = SPARES.try_with(|spares| spares.borrow_mut().pop()).ok().flatten();
            self.memory = spare.unwrap_or_else(|| vec![0; RECEIVE_BYTES].into());
        }
        (self.start, self.end) = (0, socket.read(&mut self.memory)?);
        Ok(self.end)
    }

    /// Returns the memory to the thread if the buffer is empty.
    pub(super) fn release_if_empty(&mut self) {
        if self.is_empty() && !self.memory.is_empty() {
            let memory = mem::take(self).memory;
            // This fails only while the thread exits, and then the memory is freed.
            let _ = SPARES.try_with(|spares| {
                let mut spares = spares.borrow_mut();
                if spares.len() < SPARES_MAX {
                    spares.push(memory);
                }
            });
        }
    }
}

impl Read for ReceiveBuffer {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let read = (&self.memory[self.start..self.end]).read(buf)?;
        self.start += read;
        Ok(read)
    }
}
