//! The buffers of a gathered write and of a scattered read, cut where records end.

use std::io::{IoSlice, IoSliceMut};

/// What is left of a gathered write.
pub(super) struct GatherCursor<'a> {
    piece: &'a [u8],
    pieces: &'a [IoSlice<'a>],
    bytes: usize,
    last_taken: Option<u8>,
}

impl<'a> GatherCursor<'a> {
    pub(super) fn new(pieces: &'a [IoSlice<'a>]) -> Self {
        let bytes = pieces.iter().map(|piece| piece.len()).sum();
        Self { piece: &[], pieces, bytes, last_taken: None }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn last_taken(&self) -> Option<u8> {
        self.last_taken
    }

    /// The next bytes that lie together. Some are left.
    pub(super) fn take(&mut self, bytes_max: usize) -> &'a [u8] {
        while self.piece.is_empty() {
            (self.piece, self.pieces) = (&self.pieces[0], &self.pieces[1..]);
        }
        let taken;
        (taken, self.piece) = self.piece.split_at(bytes_max.min(self.piece.len()));
        self.bytes -= taken.len();
        self.last_taken = taken.last().copied();
        taken
    }
}

/// What is free of a scattered read.
pub(super) struct ScatterCursor<'a, 'b> {
    pieces: &'a mut [IoSliceMut<'b>],
    /// So much of the first piece is filled, never all of it.
    at: usize,
    filled: usize,
}

impl<'a, 'b> ScatterCursor<'a, 'b> {
    pub(super) fn new(pieces: &'a mut [IoSliceMut<'b>]) -> Self {
        let mut room = Self { pieces, at: 0, filled: 0 };
        room.advance(0);
        room
    }

    pub(super) fn is_full(&self) -> bool {
        self.pieces.is_empty()
    }

    pub(super) fn filled(&self) -> usize {
        self.filled
    }

    /// Lays `bytes` beside what is free, as far as both go, and shows them in pairs of equal length.
    /// Returns how far that is.
    pub(super) fn beside(
        &mut self,
        bytes: &mut [u8],
        mut each: impl FnMut(&mut [u8], &mut [u8]),
    ) -> usize {
        let (mut done, mut at) = (0, self.at);
        for piece in &mut *self.pieces {
            let len = (piece.len() - at).min(bytes.len() - done);
            each(&mut bytes[done..][..len], &mut piece[at..][..len]);
            (done, at) = (done + len, 0);
            if done == bytes.len() {
                break;
            }
        }
        done
    }

    /// So much more is the reader's.
    pub(super) fn advance(&mut self, bytes: usize) {
        self.filled += bytes;
        self.at += bytes;
        while let Some(first) = self.pieces.first().filter(|first| first.len() <= self.at) {
            self.at -= first.len();
            self.pieces.split_off_first_mut();
        }
    }
}
