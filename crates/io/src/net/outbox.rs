//! The send queue of a socket. Small messages are copied into a ring, buffers are queued by
//! reference, and one vectored write sends many of both. It does not allocate in the steady state.

use crate::buf::Buf;
use smallvec::SmallVec;
use std::{collections::VecDeque, io::IoSlice};

/// The maximum number of slices in one vectored write. A batch of thirty 4 KiB read replies has
/// sixty.
const PIECES_MAX: usize = 128;

/// The slices of one vectored write.
pub type WriteSlices<'a> = SmallVec<IoSlice<'a>, PIECES_MAX>;

#[derive(Debug)]
enum OutboxPart<M> {
    /// This many bytes from the front of the ring.
    Inline(usize),
    /// A buffer that is queued by reference.
    Shared(Buf),
    /// A marker that reaches the front once all earlier bytes have been sent.
    Mark(M),
}

/// The send queue of one connection, with markers between the bytes.
#[derive(Debug)]
pub struct Outbox<M = !> {
    ring: VecDeque<u8>,
    parts: VecDeque<OutboxPart<M>>,
    bytes: usize,
}

impl<M> Default for Outbox<M> {
    fn default() -> Self {
        Self { ring: VecDeque::new(), parts: VecDeque::new(), bytes: 0 }
    }
}

impl<M> Outbox<M> {
    /// Returns whether neither bytes nor marks are queued.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    /// Returns the number of queued bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Queues a copy of `bytes`.
    pub fn push(&mut self, bytes: &[u8]) {
        self.ring.extend(bytes);
        self.bytes += bytes.len();
        match self.parts.back_mut() {
            Some(OutboxPart::Inline(len)) => *len += bytes.len(),
            _ => self.parts.push_back(OutboxPart::Inline(bytes.len())),
        }
    }

    /// Queues `bytes` without copying them.
    pub fn push_shared(&mut self, bytes: Buf) {
        if !bytes.is_empty() {
            self.bytes += bytes.len();
            self.parts.push_back(OutboxPart::Shared(bytes));
        }
    }

    /// Queues a marker, which [`Self::advance`] reports once all earlier bytes have been sent.
    pub fn push_mark(&mut self, mark: M) {
        self.parts.push_back(OutboxPart::Mark(mark));
    }

    /// Returns the slices for the next vectored write, and their total length. Copied bytes that
    /// only marks separate form one slice, or two where the ring wraps.
    #[must_use]
    pub fn gather(&self) -> (WriteSlices<'_>, usize) {
        let mut pieces = WriteSlices::new();
        let mut total = 0;
        let (mut ring_at, mut run) = (0, 0);
        for part in &self.parts {
            match part {
                OutboxPart::Inline(len) => run += len,
                OutboxPart::Shared(buf) => {
                    self.gather_ring(ring_at, run, &mut pieces);
                    ring_at += run;
                    total += run + buf.len();
                    run = 0;
                    pieces.push(IoSlice::new(buf));
                }
                OutboxPart::Mark(_) => {}
            }
            // The next part may add three pieces.
            if pieces.len() + 3 > PIECES_MAX {
                return (pieces, total);
            }
        }
        self.gather_ring(ring_at, run, &mut pieces);
        (pieces, total + run)
    }

    #[inline]
    fn gather_ring<'a>(&'a self, at: usize, len: usize, pieces: &mut WriteSlices<'a>) {
        if len == 0 {
            return;
        }
        let (first, second) = self.ring.as_slices();
        let end = at + len;
        if at < first.len() {
            pieces.push(IoSlice::new(&first[at..end.min(first.len())]));
        }
        if end > first.len() {
            let from = at.saturating_sub(first.len());
            pieces.push(IoSlice::new(&second[from..end - first.len()]));
        }
    }

    /// Removes `sent` bytes from the front, and calls `passed` for each mark that is reached.
    ///
    /// # Panics
    /// Panics if fewer than `sent` bytes are queued.
    pub fn advance(&mut self, mut sent: usize, mut passed: impl FnMut(M)) {
        assert!(sent <= self.bytes, "more bytes were sent than were queued");
        self.bytes -= sent;
        while let Some(part) = self.parts.front_mut() {
            match part {
                OutboxPart::Inline(len) => {
                    let taken = sent.min(*len);
                    self.ring.drain(..taken);
                    sent -= taken;
                    *len -= taken;
                    if *len > 0 {
                        return;
                    }
                }
                OutboxPart::Shared(buf) => {
                    if sent < buf.len() {
                        if sent > 0 {
                            *buf = buf.slice(sent..buf.len());
                        }
                        return;
                    }
                    sent -= buf.len();
                }
                OutboxPart::Mark(_) => {}
            }
            if let Some(OutboxPart::Mark(mark)) = self.parts.pop_front() {
                passed(mark);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::buf::BufPool;

    fn bytes_of(outbox: &Outbox<u16>) -> Vec<u8> {
        let (pieces, total) = outbox.gather();
        let bytes: Vec<u8> = pieces.iter().flat_map(|piece| piece.iter().copied()).collect();
        assert_eq!(bytes.len(), total);
        bytes
    }

    fn shared(byte: u8, len: usize) -> Buf {
        let mut buf = BufPool::new(0).alloc(len);
        buf.fill(byte);
        buf.freeze().slice(0..len)
    }

    /// However the stream is split into writes, it yields the same bytes, and each mark is reported
    /// exactly when the bytes before it have been sent.
    #[test]
    fn any_sequence_of_short_writes_sends_the_same_stream() {
        for step in 1..40 {
            let mut outbox = Outbox::<u16>::default();
            let mut expected = Vec::new();
            let mut ends = Vec::new();
            let (mut sent, mut answered) = (Vec::new(), Vec::new());
            for round in 0..20u8 {
                for tag in 0..3u16 {
                    let header = [round; 16];
                    outbox.push(&header);
                    expected.extend(header);
                    if tag != 1 {
                        let data = shared(0x80 | round, 7 + usize::from(tag));
                        expected.extend_from_slice(&data);
                        outbox.push_shared(data);
                    }
                    outbox.push_mark(tag);
                    ends.push((expected.len(), tag));
                }
                // Leave some of it queued, so that the ring wraps.
                for _ in 0..4 {
                    let front = bytes_of(&outbox);
                    let n = step.min(front.len());
                    sent.extend_from_slice(&front[..n]);
                    let at = sent.len();
                    outbox.advance(n, |tag| answered.push((at, tag)));
                }
            }
            while !outbox.is_empty() {
                let front = bytes_of(&outbox);
                let n = step.min(front.len());
                sent.extend_from_slice(&front[..n]);
                let at = sent.len();
                outbox.advance(n, |tag| answered.push((at, tag)));
            }
            assert_eq!(sent, expected);
            assert_eq!(answered.len(), ends.len());
            for (got, want) in answered.iter().zip(&ends) {
                assert_eq!(got.1, want.1);
                assert!(got.0 >= want.0 && got.0 < want.0 + step, "got {got:?}, expected {want:?}");
            }
        }
    }

    #[test]
    fn acknowledgements_without_data_are_one_piece() {
        let mut outbox = Outbox::<u16>::default();
        for tag in 0..200 {
            outbox.push(&[1; 16]);
            outbox.push_mark(tag);
        }
        let (pieces, total) = outbox.gather();
        assert_eq!((pieces.len(), total), (1, 3200));
    }

    #[test]
    fn a_write_has_a_bounded_number_of_pieces() {
        let mut outbox = Outbox::<u16>::default();
        let data = shared(3, 10);
        for tag in 0..200 {
            outbox.push(&[1; 16]);
            outbox.push_shared(data.clone());
            outbox.push_mark(tag);
        }
        assert!(outbox.gather().0.len() <= PIECES_MAX);
        assert!(!outbox.gather().0.spilled());
    }
}
