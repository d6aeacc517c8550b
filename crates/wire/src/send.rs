//! Frames on their way out: headers and bodies copied into one ring of bytes, payload
//! by reference, many frames in one gathered write. Allocates nothing once it has
//! grown to what a turn sends.

use crate::{
    frame::{Frame, FrameError, Header},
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
    /// The body being put together, and its payload.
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
        payload.clear();
        message::put(frame, body, |piece| payload.push(piece.clone()));
        let payload_bytes: usize = payload.iter().map(|piece| piece.len()).sum();
        let header = Header::make(frame.kind(), body, payload_bytes);
        let Ok(header) = header else {
            payload.clear();
            return header.map(|_| ());
        };
        self.outbox.push(&header);
        self.outbox.push(&self.body);
        self.payload.drain(..).for_each(|piece| self.outbox.push_shared(piece));
        Ok(())
    }

    /// Bytes that wait.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.outbox.bytes()
    }

    /// Whether none do.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.outbox.is_empty()
    }

    /// What one write should send, in order, and how many bytes that is.
    #[must_use]
    pub fn gather(&self) -> (WriteSlices<'_>, usize) {
        self.outbox.gather()
    }

    /// Takes `sent` bytes off the front.
    ///
    /// # Panics
    /// If that is more than there is.
    pub fn advance(&mut self, sent: usize) {
        self.outbox.advance(sent, |never| match never {});
    }
}
