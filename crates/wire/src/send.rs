//! Queues outgoing frames. Headers and bodies are copied into a ring buffer and payload is held by
//! reference, so one vectored write sends many frames. The queue stops allocating once it has grown
//! to the size of a turn's output.

use crate::{
    frame::{Frame, FrameError, HEADER_BYTES, Header},
    message,
};
use holdfast_io::{
    Buf,
    net::{Outbox, WriteSlices},
};

/// The frames that wait to be sent on one connection.
#[derive(Debug, Default)]
pub struct SendQueue {
    outbox: Outbox,
    /// Scratch space for the body and the payload of the frame that is being encoded.
    body: Vec<u8>,
    payload: Vec<Buf>,
}

impl SendQueue {
    /// Adds a frame. Its payload is shared, not copied.
    ///
    /// # Errors
    /// The message is larger than a frame of its kind may be; nothing is queued.
    pub fn push(&mut self, frame: &Frame) -> Result<(), FrameError> {
        let Self { body, payload, .. } = self;
        body.clear();
        body.extend_from_slice(&[0; HEADER_BYTES]);
        payload.clear();
        message::put(frame, body, |piece| payload.push(piece.clone()));
        let payload_bytes: usize = payload.iter().map(|piece| piece.len()).sum();
        let header = Header::make(frame.kind(), &body[HEADER_BYTES..], payload_bytes);
        let Ok(header) = header else {
            payload.clear();
            return header.map(|_| ());
        };
        body[..HEADER_BYTES].copy_from_slice(&header);
        self.outbox.push(&self.body);
        self.payload.drain(..).for_each(|piece| self.outbox.push_shared(piece));
        Ok(())
    }

    /// Returns the number of queued bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.outbox.bytes()
    }

    /// Returns whether all queued bytes have been sent.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.outbox.is_empty()
    }

    /// Returns the slices for the next vectored write, and their total length.
    #[must_use]
    #[inline]
    pub fn gather(&self) -> (WriteSlices<'_>, usize) {
        self.outbox.gather()
    }

    /// Removes `sent` bytes from the front of the queue.
    ///
    /// # Panics
    /// If `sent` exceeds the number of queued bytes.
    pub fn advance(&mut self, sent: usize) {
        self.outbox.advance(sent, |never| never);
    }
}
