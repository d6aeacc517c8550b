//! The log writer. It batches waiting entries into frames (group commit), keeps a bounded number of
//! writes in flight, and tracks which entries are durable.

use crate::{
    AppendError, Entry, EntryId, EntryLocation, Position, Ring,
    frame::{self, FrameKind, Header},
    index::Indexer,
    layout::{BLOCK, HEADROOM_MARKS_DIVISOR, HEADROOM_SEGMENTS},
    recycle::RingSpace,
};
use holdfast_io::{Buf, BufPool, Completion, DiskError, IoQueue, Op, OpResult, Token};
use holdfast_types::mutant::{self, Mutant};
use std::collections::VecDeque;

/// Top byte of the tokens of all operations of the log.
pub const TOKEN_OWNER: u8 = 0x57;
const TOKEN_OWNER_SHIFT: u32 = 56;
/// The I/O token for index writes. All other tokens carry a frame's serial number.
const TOKEN_INDEX: Token = Token((TOKEN_OWNER as u64) << TOKEN_OWNER_SHIFT | 1 << 55);

/// The default limit on frames in flight, which [`Wal::set_window`] overrides. It is large enough
/// to overlap a flush with the next write, and small enough that batches grow under load.
pub const WINDOW_DEFAULT: usize = 4;

/// On a disk that needs flushes, a frame starts while others are in flight only if this much is
/// waiting, measured by [`Entry::ring_bytes`]. A smaller frame would be written long before its
/// flush could begin, and would force later entries into a separate frame.
const CONCURRENT_FRAME_BYTES_MIN: u64 = 256 << 10;

/// Encoded headers of entries already framed are dropped from the front of the
/// staging buffer once they take this much.
const STAGED_SLACK_BYTES: usize = 64 * 1024;

/// An open log.
pub struct Wal {
    ring: Ring,
    pool: BufPool,
    space: RingSpace,
    condition: WalHealth,
    window: usize,
    flushes: bool,
    /// Whether small entries are batched because the caller has other writes in flight.
    yields: bool,
    /// Whether small entries are batched because the disk is at its cap on requests.
    saves_requests: bool,

    /// Where the next frame goes.
    head: Position,
    /// The checksum of the last frame before `head`.
    chain: u32,
    incarnation: u64,
    /// The durable mark in the most recently built frame.
    carried_mark: Position,

    /// Entries not yet in a frame, oldest first.
    waiting: VecDeque<QueuedEntry>,
    /// Ring space reserved for the waiting entries, assuming one frame each.
    waiting_bytes: u64,
    /// The encoded headers of the waiting entries, starting at `staged_at`.
    staged: Vec<u8>,
    staged_at: usize,
    last_appended: EntryId,
    last_framed: EntryId,

    /// The frames that are built but not yet durable, oldest first.
    flights: VecDeque<FrameWrite>,
    /// The serial number of the first frame in `flights`.
    first_serial: u64,
    /// Number of frames whose write has not completed.
    writing: usize,
    /// External entries not yet released, ascending.
    unreleased: VecDeque<EntryId>,
    /// Empty buffer lists, kept to avoid allocation.
    spare: Vec<Vec<Buf>>,
    indexer: Indexer,

    durable: EntryId,
    durable_mark: Position,
    recorded_mark: Position,
    requested_mark: Position,
}

/// Whether the log accepts appends.
enum WalHealth {
    Sound,
    Damaged,
    Failed(DiskError),
}

struct QueuedEntry {
    header_bytes: usize,
    payload: Option<Buf>,
}

impl QueuedEntry {
    fn payload_bytes(&self) -> u64 {
        self.payload.as_ref().map_or(0, |payload| payload.len() as u64)
    }
}

struct FrameWrite {
    /// The position of the next frame.
    end: Position,
    mark: Position,
    /// The last entry in this frame or an earlier one.
    last: EntryId,
    written: bool,
}

/// The state from which the log continues after recovery.
pub(crate) struct ResumeState {
    pub(crate) needed: Position,
    pub(crate) head: Position,
    pub(crate) chain: u32,
    pub(crate) incarnation: u64,
    pub(crate) last: EntryId,
    pub(crate) recorded_mark: Position,
    pub(crate) damaged: bool,
}

impl Wal {
    /// Opens the log at the point where recovery ended.
    pub(crate) fn resume(ring: Ring, pool: BufPool, at: &ResumeState, indexer: Indexer) -> Self {
        Self {
            ring,
            pool,
            space: RingSpace::new(ring.config, at.needed),
            condition: if at.damaged { WalHealth::Damaged } else { WalHealth::Sound },
            window: WINDOW_DEFAULT,
            flushes: false,
            yields: false,
            saves_requests: false,
            head: at.head,
            chain: at.chain,
            incarnation: at.incarnation,
            carried_mark: at.recorded_mark,
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            staged: Vec::new(),
            staged_at: 0,
            last_appended: at.last,
            last_framed: at.last,
            flights: VecDeque::new(),
            first_serial: 0,
            writing: 0,
            unreleased: VecDeque::new(),
            spare: Vec::new(),
            indexer,
            durable: at.last,
            durable_mark: at.head,
            recorded_mark: at.recorded_mark,
            requested_mark: Position::ZERO,
        }
    }

    /// Sets the limit on frames in flight. The default is [`WINDOW_DEFAULT`].
    ///
    /// # Panics
    /// If `frames` is 0.
    pub fn set_window(&mut self, frames: usize) {
        assert!(frames > 0, "the window must allow at least one frame");
        self.window = frames;
    }

    /// Sets whether writes to the ring wait for device flushes ([`holdfast_io::Disk::flushes`]).
    pub fn set_flushing(&mut self, flushes: bool) {
        self.flushes = flushes;
    }

    /// Returns the value of [`Self::set_flushing`].
    #[must_use]
    pub fn is_flushing(&self) -> bool {
        self.flushes
    }

    /// Sets whether the caller has other writes in flight. If so, small entries are batched as if a
    /// frame were in flight. This has no effect unless the log [is flushing](Self::is_flushing).
    pub fn set_yielding(&mut self, yields: bool) {
        self.yields = yields;
    }

    /// Sets whether small entries wait for the frame in flight on a disk without flushes too. That
    /// adds latency, and leaves more of a capped disk's requests for other work.
    pub fn set_saving_requests(&mut self, saves_requests: bool) {
        self.saves_requests = saves_requests;
    }

    /// Queues an entry, which a later [`Self::flush`] writes.
    ///
    /// # Panics
    /// If the entry breaks one of the bounds that [`Entry`] states.
    pub fn append(&mut self, entry: Entry<'_>) -> Result<EntryId, AppendError> {
        self.take(entry, self.headroom())
    }

    /// Like [`Self::append`], but may use the space reserved for control entries and
    /// carried-forward records.
    ///
    /// # Panics
    /// As [`Self::append`].
    pub fn append_reserved(&mut self, entry: Entry<'_>) -> Result<EntryId, AppendError> {
        self.take(entry, self.headroom_marks())
    }

    fn take(&mut self, entry: Entry<'_>, headroom: u64) -> Result<EntryId, AppendError> {
        entry.check();
        match self.condition {
            WalHealth::Sound => {}
            WalHealth::Damaged => return Err(AppendError::Damaged),
            WalHealth::Failed(_) => return Err(AppendError::Failed),
        }
        let ring_bytes = Entry::ring_bytes(entry.payload_bytes() as u64);
        if ring_bytes > self.free_above(headroom) {
            return Err(AppendError::Full);
        }
        let id = self.last_appended.next();
        self.last_appended = id;
        let before = self.staged.len();
        entry.encode(&mut self.staged);
        if entry.external {
            self.unreleased.push_back(id);
        }
        let header_bytes = self.staged.len() - before;
        self.waiting.push_back(QueuedEntry { header_bytes, payload: entry.payload });
        self.waiting_bytes += ring_bytes;
        Ok(id)
    }

    /// Ring space available to [`Self::append`], measured as in [`Entry::ring_bytes`].
    #[must_use]
    #[inline]
    pub fn free_bytes(&self) -> u64 {
        self.free_above(self.headroom())
    }

    /// As [`Self::free_bytes`], for [`Self::append_reserved`].
    #[must_use]
    #[inline]
    pub fn free_reserved_bytes(&self) -> u64 {
        self.free_above(self.headroom_marks())
    }

    #[inline]
    fn headroom(&self) -> u64 {
        HEADROOM_SEGMENTS * self.ring.config.segment()
    }

    #[inline]
    fn headroom_marks(&self) -> u64 {
        self.ring.config.segment() / HEADROOM_MARKS_DIVISOR
    }

    #[inline]
    fn free_above(&self, headroom: u64) -> u64 {
        self.space.usable(self.head).saturating_sub(self.waiting_bytes + headroom)
    }

    /// Builds frames from the waiting entries as far as the window allows, and queues their writes.
    /// Appends each entry's location to `placed`, in order.
    pub fn flush(&mut self, queue: &mut IoQueue, placed: &mut Vec<EntryLocation>) {
        if !matches!(self.condition, WalHealth::Sound) {
            return;
        }
        while self.writing < self.window && !self.waiting.is_empty() && !self.should_batch() {
            let count = self.entries_that_fit();
            match count {
                0 => self.write_empty(FrameKind::Seal, queue),
                _ => self.write_entries(count, queue, placed),
            }
        }
        let mark_due = self.requested_mark > self.carried_mark.max(self.recorded_mark)
            && self.requested_mark <= self.durable_mark
            && self.waiting.is_empty();
        if mark_due && self.writing < self.window && self.head < self.space.limit() {
            self.write_empty(FrameKind::Mark, queue);
        }
        let Self { indexer, pool, spare, .. } = self;
        indexer.write(self.durable_mark, TOKEN_INDEX, pool, spare, queue);
    }

    /// Whether the waiting entries should be batched until the frames in flight are written. An
    /// external entry is never delayed this way, because that would delay its data too.
    fn should_batch(&self) -> bool {
        let shares_flush = self.flushes && (self.writing > 0 || self.yields);
        (shares_flush || self.saves_requests && self.writing > 0)
            && self.waiting_bytes < CONCURRENT_FRAME_BYTES_MIN
            && self.unreleased.back().is_none_or(|external| *external <= self.last_framed)
    }

    /// Bytes from the head to the end of its segment.
    fn segment_rest(&self) -> u64 {
        self.ring.config.next_segment(self.head).since(self.head)
    }

    /// Returns how many waiting entries fit in the next frame, given the frame limits and the space
    /// left in the segment. Zero means that the segment must be sealed.
    fn entries_that_fit(&self) -> usize {
        let rest = self.segment_rest();
        let mut header = frame::FIXED_BYTES;
        let mut payload = 0;
        let mut bufs = 1;
        for (count, entry) in self.waiting.iter().enumerate() {
            header += entry.header_bytes;
            payload += entry.payload_bytes();
            bufs += usize::from(entry.payload.is_some());
            let full = header > frame::HEADER_BYTES_MAX
                || payload > frame::PAYLOAD_BYTES_MAX
                || bufs > frame::BUFS_MAX
                || (header as u64).next_multiple_of(BLOCK) + payload > rest;
            if full {
                return count;
            }
        }
        self.waiting.len()
    }

    fn write_entries(
        &mut self,
        count: usize,
        queue: &mut IoQueue,
        placed: &mut Vec<EntryLocation>,
    ) {
        let (mut staged, mut payload_bytes) = (0, 0);
        for entry in self.waiting.iter().take(count) {
            staged += entry.header_bytes;
            payload_bytes += entry.payload_bytes();
        }
        let used = frame::FIXED_BYTES + staged;
        let mut block = self.pool.alloc(used);
        block[frame::FIXED_BYTES..used]
            .copy_from_slice(&self.staged[self.staged_at..self.staged_at + staged]);
        block[used..].fill(0);
        self.staged_at += staged;
        if self.staged_at == self.staged.len() || self.staged_at >= STAGED_SLACK_BYTES {
            self.staged.drain(..self.staged_at);
            self.staged_at = 0;
        }
        let header = Header {
            header_bytes: block.len() as u32,
            payload_blocks: (payload_bytes / BLOCK) as u32,
            entries: count as u32,
            ..self.next_header(FrameKind::Entries)
        };
        self.chain = header.seal(&self.ring, &mut block);
        self.indexer.note(self.head, &block[..used]);

        let mut bufs = self.spare.pop().unwrap_or_default();
        let mut payload_at = self.head.plus(block.len() as u64);
        bufs.push(block.freeze());
        for entry in self.waiting.drain(..count) {
            self.last_framed = self.last_framed.next();
            placed.push(EntryLocation { entry: self.last_framed, frame: self.head, payload_at });
            let bytes = entry.payload_bytes();
            self.waiting_bytes -= Entry::ring_bytes(bytes);
            payload_at = payload_at.plus(bytes);
            if let Some(payload) = entry.payload {
                bufs.push(payload);
            }
        }
        self.launch(&header, bufs, queue);
    }

    fn write_empty(&mut self, kind: FrameKind, queue: &mut IoQueue) {
        let mut block = self.pool.alloc_zeroed(BLOCK as usize);
        let header = self.next_header(kind);
        self.chain = header.seal(&self.ring, &mut block);
        self.indexer.note(self.head, &block[..frame::FIXED_BYTES]);
        let mut bufs = self.spare.pop().unwrap_or_default();
        bufs.push(block.freeze());
        self.launch(&header, bufs, queue);
    }

    /// The header of an empty frame at the head.
    fn next_header(&self, kind: FrameKind) -> Header {
        Header {
            mark: self.durable_mark,
            incarnation: self.incarnation,
            previous: self.chain,
            ..Header::empty(kind, self.head)
        }
    }

    /// Queues the write of a frame at the head, and advances the head past it.
    fn launch(&mut self, header: &Header, bufs: Vec<Buf>, queue: &mut IoQueue) {
        let end = header.next(&self.ring, self.head);
        assert!(end <= self.space.limit(), "a frame runs into space that is still needed");
        let serial = self.first_serial + self.flights.len() as u64;
        queue.push(
            Token(u64::from(TOKEN_OWNER) << TOKEN_OWNER_SHIFT | serial),
            Op::Write {
                file: self.ring.file,
                offset: self.ring.offset(self.head),
                bufs,
                durable: !mutant::active(Mutant::AckBeforeFlush),
            },
        );
        self.flights.push_back(FrameWrite {
            end,
            mark: header.mark,
            last: self.last_framed,
            written: false,
        });
        self.writing += 1;
        self.carried_mark = header.mark;
        self.head = end;
    }

    /// Whether `token` belongs to an operation of the log.
    #[must_use]
    pub fn owns(token: Token) -> bool {
        (token.0 >> TOKEN_OWNER_SHIFT) as u8 == TOKEN_OWNER
    }

    /// Handles a completed write. Call [`Self::flush`] afterwards.
    ///
    /// # Panics
    /// If the operation does not belong to the log or has already completed.
    pub fn complete(&mut self, completion: Completion) {
        assert!(Self::owns(completion.token), "not an operation of the log");
        if completion.token == TOKEN_INDEX {
            return self.index_written(completion);
        }
        let serial = completion.token.0 & !(u64::MAX << TOKEN_OWNER_SHIFT);
        let Some(index) = serial.checked_sub(self.first_serial) else {
            panic!("a log write completed twice")
        };
        let Some(flight) = self.flights.get_mut(index as usize) else {
            panic!("a log write completed that was never started")
        };
        assert!(!flight.written, "a log write completed twice");
        self.writing -= 1;
        match completion.result {
            Ok(OpResult::Written(mut bufs)) => {
                flight.written = true;
                bufs.clear();
                self.spare.push(bufs);
                self.advance();
            }
            Ok(OpResult::Read(_) | OpResult::Done | OpResult::Ignored) => {
                panic!("the log only writes")
            }
            Err(error) => self.fail(error),
        }
    }

    fn index_written(&mut self, completion: Completion) {
        self.indexer.written();
        match completion.result {
            Ok(OpResult::Written(mut bufs)) => {
                bufs.clear();
                self.spare.push(bufs);
            }
            Ok(OpResult::Read(_) | OpResult::Done | OpResult::Ignored) => {
                panic!("the log only writes")
            }
            Err(error) => self.fail(error),
        }
    }

    /// Latches the first error. The write is never retried, because a device's success reports
    /// cannot be trusted after a failed write.
    fn fail(&mut self, error: DiskError) {
        if !matches!(self.condition, WalHealth::Failed(_)) {
            self.condition = WalHealth::Failed(error);
        }
    }

    /// Returns a write that invalidates the index of the segment containing file offset `offset`,
    /// where a checksum mismatch was found. The next recovery then reads the segment itself and
    /// sees the damage. Submit the write even if the log has failed.
    ///
    /// Returns `None` if the ring has no indexes, the offset is outside the ring, or an index write
    /// is in flight.
    #[must_use]
    pub fn distrust(&self, offset: u64) -> Option<(Token, Op)> {
        let at = offset.checked_sub(self.ring.base)?;
        let is_elsewhere = at >= self.ring.config.ring_bytes();
        if !self.ring.indexed || is_elsewhere || self.indexer.is_writing() {
            return None;
        }
        let (file, offset) = (self.ring.file, self.ring.index_offset(Position::new(at)));
        let bufs = vec![Buf::zeroes(BLOCK as usize)];
        Some((TOKEN_INDEX, Op::Write { file, offset, bufs, durable: true }))
    }

    /// Reports that the external data of `entry` is durable.
    ///
    /// # Panics
    /// If the entry is not external or was released before.
    pub fn release(&mut self, entry: EntryId) {
        let Ok(index) = self.unreleased.binary_search(&entry) else {
            panic!("entry {entry} waits for no external data")
        };
        self.unreleased.remove(index);
        self.advance();
    }

    /// Advances the durable marks, in order, over frames that are on stable storage together with
    /// their external data. A frame's own mark counts as recorded only at this point, because
    /// recovery may still discard a frame that is written but not yet durable.
    fn advance(&mut self) {
        while let Some(flight) = self.flights.front() {
            let held = self.unreleased.front().is_some_and(|entry| *entry <= flight.last);
            if held || !flight.written {
                break;
            }
            self.durable = flight.last;
            self.durable_mark = flight.end;
            self.recorded_mark = self.recorded_mark.max(flight.mark);
            self.flights.pop_front();
            self.first_serial += 1;
        }
    }

    /// Returns the last entry of the durable prefix of the log.
    #[must_use]
    pub fn durable(&self) -> EntryId {
        self.durable
    }

    /// Returns the first write error, if any. After one, the log rejects all appends.
    #[must_use]
    pub fn failure(&self) -> Option<&DiskError> {
        match &self.condition {
            WalHealth::Failed(error) => Some(error),
            WalHealth::Sound | WalHealth::Damaged => None,
        }
    }

    /// Returns the log's ring. [`Ring::offset`] locates a payload in the file.
    #[must_use]
    pub fn ring(&self) -> &Ring {
        &self.ring
    }
}

mod starts;
#[cfg(test)]
mod tests;
