//! State machines for commands that need a sequence of device requests. Each completion yields the
//! next request.

use super::{
    cdb::{Blocks, ByteCheck, WriteSameFlags},
    inquiry::UNMAP_RANGES_MAX,
    mapped::StatusQuery,
    sense::Sense,
};
use holdfast_block::{BlockError, Extent, Op, Payload, Reply, Segments};
use holdfast_io::{Buf, BufPool};
use holdfast_types::{ATOMIC_UNIT_BYTES, STRIPE_UNIT_BYTES};
use std::collections::VecDeque;

/// The maximum bytes that a WRITE SAME covers, which a slow disk writes within a second. Initiators
/// free larger ranges with UNMAP.
pub(super) const SAME_BYTES_MAX: u32 = 16 << 20;
/// The size of the device requests into which VERIFY and WRITE SAME are split.
pub(super) const CHUNK_BYTES: u64 = 1 << 20;
/// The limit on attempts of an ORWRITE that races with other writes.
const OR_ATTEMPTS_MAX: u32 = 100;

/// The next step of a command.
#[derive(Debug)]
pub(super) enum WorkStep {
    /// Submit this request to the device.
    Ask(Op),
    /// The command succeeded.
    Done,
    /// The command succeeded, and reports these extents as parameter data.
    Status(StatusQuery, Vec<Extent>),
    /// The command failed with this sense data.
    Fail(Sense),
    /// The command failed with this device error.
    Broken(BlockError),
}

/// The state of a multi-step command in flight.
pub(super) enum MultiStepCommand {
    Verify(Verify),
    WriteAndVerify(Payload, Verify),
    Same(SameWrite),
    Unmap(VecDeque<(u64, u64)>),
    OrWrite(OrWrite),
    Status(StatusQuery),
}

/// Reads blocks, and compares them with the initiator's data.
pub(super) struct Verify {
    /// The start of the byte range `at..end` that remains to be verified.
    at: u64,
    end: u64,
    /// The number of bytes compared so far.
    compared: u64,
    with: Segments,
    /// `with` is a single block, which is compared with every block in the range.
    repeats: bool,
}

/// Writes one block repeatedly over a range.
pub(super) struct SameWrite {
    at: u64,
    end: u64,
    /// The block to write, or `None` if it is all zeroes.
    block: Option<Buf>,
    unmap: bool,
    pool: BufPool,
}

/// An ORWRITE, implemented as a read followed by a compare-and-write. Two stripes cannot commit as
/// one, so a striped volume takes these steps for each unit in turn. No concurrent change is lost,
/// and an initiator can safely repeat a command that has failed halfway.
pub(super) struct OrWrite {
    span: BlockSpan,
    /// The first byte that remains to be changed.
    at: u64,
    is_striped: bool,
    bits: Segments,
    attempts: u32,
    pool: BufPool,
}

/// A range of logical blocks with their size, for conversion to byte offsets.
#[derive(Clone, Copy, Debug)]
pub(super) struct BlockSpan {
    pub(super) blocks: Blocks,
    pub(super) block_bytes: u64,
}

impl BlockSpan {
    pub(super) fn offset(&self) -> u64 {
        self.blocks.lba * self.block_bytes
    }

    pub(super) fn len(&self) -> u64 {
        self.blocks.count * self.block_bytes
    }

    fn end(&self) -> u64 {
        self.offset() + self.len()
    }
}

impl Verify {
    fn new(span: BlockSpan, with: Segments, repeats: bool) -> Self {
        Self { at: span.offset(), end: span.end(), compared: 0, with, repeats }
    }

    fn read(&self) -> WorkStep {
        match (self.end - self.at).min(CHUNK_BYTES) {
            0 => WorkStep::Done,
            len => WorkStep::Ask(Op::Read { offset: self.at, len: len as u32 }),
        }
    }

    /// Compares the blocks that were just read, and requests the next ones.
    fn compare(&mut self, stored: &Segments) -> WorkStep {
        let sent: usize = self.with.iter().map(|piece| piece.len()).sum();
        for piece in stored {
            let mut found = &piece[..];
            while !found.is_empty() && sent > 0 {
                let index = if self.repeats { self.compared % sent as u64 } else { self.compared };
                let wanted = from(&self.with, index as usize);
                let both = found.len().min(wanted.len());
                if found[..both] != wanted[..both] {
                    let same = found.iter().zip(wanted).take_while(|(a, b)| a == b).count();
                    return WorkStep::Fail(Sense::miscompare(index as u32 + same as u32));
                }
                self.compared += both as u64;
                found = &found[both..];
            }
            self.at += piece.len() as u64;
        }
        self.read()
    }
}

/// Returns the non-empty contiguous slice that starts at offset `skip`.
fn from(segments: &Segments, mut skip: usize) -> &[u8] {
    for piece in segments {
        if skip < piece.len() {
            return &piece[skip..];
        }
        skip -= piece.len();
    }
    unreachable!("the device returned more than it was asked for")
}

impl SameWrite {
    fn write(&mut self) -> WorkStep {
        let (offset, left) = (self.at, self.end - self.at);
        if left == 0 {
            return WorkStep::Done;
        }
        let Some(block) = &self.block else {
            self.at = self.end;
            let keep_allocated = !self.unmap;
            return WorkStep::Ask(Op::WriteZeroes { offset, len: left, keep_allocated });
        };
        // Chunks end at multiples of their size, so that none ends inside an atomic unit (I21).
        let len = left.min(CHUNK_BYTES - offset % CHUNK_BYTES);
        let mut data = Payload::alloc(&self.pool, offset, len as usize);
        // Every piece is a multiple of the block size, so no remainder is skipped.
        for copy in data.parts_mut().flat_map(|part| part.chunks_exact_mut(block.len())) {
            copy.copy_from_slice(block);
        }
        self.at += len;
        WorkStep::Ask(Op::Write { offset, data })
    }
}

impl OrWrite {
    /// The end of the range that the next compare-and-write covers.
    fn step_end(&self) -> u64 {
        match self.is_striped {
            true => self.span.end().min((self.at + 1).next_multiple_of(STRIPE_UNIT_BYTES)),
            false => self.span.end(),
        }
    }

    fn read(&self) -> WorkStep {
        match self.step_end() - self.at {
            0 => WorkStep::Done,
            len => WorkStep::Ask(Op::Read { offset: self.at, len: len as u32 }),
        }
    }

    fn set(&self, stored: Segments) -> WorkStep {
        let len = stored.iter().map(|piece| piece.len()).sum();
        let mut data = Payload::alloc(&self.pool, self.at, len);
        let old = stored.iter().flat_map(|piece| piece.iter());
        let done = (self.at - self.span.offset()) as usize;
        let set = self.bits.iter().flat_map(|piece| piece.iter()).skip(done);
        let new = data.parts_mut().flat_map(|part| part.iter_mut());
        new.zip(old.zip(set)).for_each(|(new, (old, set))| *new = old | set);
        WorkStep::Ask(Op::CompareAndWrite { offset: self.at, compare: stored, data })
    }
}

impl MultiStepCommand {
    pub(super) fn verify(span: BlockSpan, check: ByteCheck, data: Option<Payload>) -> Self {
        let with = data.map(Payload::into_segments).unwrap_or_default();
        Self::Verify(Verify::new(span, with, check == ByteCheck::One))
    }

    pub(super) fn write_and_verify(
        span: BlockSpan,
        check: ByteCheck,
        mut data: Payload,
        pool: &BufPool,
    ) -> Self {
        let mut with = Segments::new();
        if check == ByteCheck::All {
            // The device takes over the write buffers, so the comparison needs its own copy.
            for part in data.parts_mut().filter(|part| !part.is_empty()) {
                with.push(copied(pool, part));
            }
        }
        Self::WriteAndVerify(data, Verify::new(span, with, false))
    }

    pub(super) fn same(
        span: BlockSpan,
        same: WriteSameFlags,
        data: Option<Payload>,
        pool: &BufPool,
    ) -> Self {
        let block = data.and_then(|data| data.into_segments().into_iter().next());
        Self::Same(SameWrite {
            at: span.offset(),
            end: span.end(),
            // Unmapped blocks read as zeroes, so any other pattern must be written even if the
            // UNMAP bit is set (SBC-4, 4.7.3.4.4).
            block: block.filter(|block| block.iter().any(|byte| *byte != 0)),
            unmap: same.unmap,
            pool: pool.clone(),
        })
    }

    pub(super) fn or_write(
        span: BlockSpan,
        data: Payload,
        is_striped: bool,
        pool: &BufPool,
    ) -> Self {
        let (at, bits) = (span.offset(), data.into_segments());
        Self::OrWrite(OrWrite { span, at, is_striped, bits, attempts: 0, pool: pool.clone() })
    }

    /// Parses the parameter list of an UNMAP (SBC-3, 5.28) for a volume of `blocks` blocks.
    pub(super) fn unmap(list: &[u8], blocks: u64, block_bytes: u64) -> Result<Self, Sense> {
        /// The lengths of the list header and of each descriptor.
        const HEADER: usize = 8;
        const DESCRIPTOR: usize = 16;
        if list.is_empty() {
            return Ok(Self::Unmap(VecDeque::new()));
        }
        let Some((header, rest)) = list.split_at_checked(HEADER) else {
            return Err(Sense::LIST_LENGTH);
        };
        let length = usize::from(u16::from_be_bytes([header[2], header[3]]));
        let descriptors = rest[..length.min(rest.len())].chunks_exact(DESCRIPTOR);
        if descriptors.len() > UNMAP_RANGES_MAX as usize {
            return Err(Sense::list(2));
        }
        let mut ranges = Vec::new();
        for descriptor in descriptors {
            let lba = u64::from_be_bytes(super::cdb::field(descriptor, 0));
            let count = u64::from(u32::from_be_bytes(super::cdb::field(descriptor, 8)));
            let end = lba.checked_add(count).filter(|end| *end <= blocks);
            let end = end.ok_or(Sense::LBA_OUT_OF_RANGE)?;
            if count > 0 {
                ranges.push((lba * block_bytes, end * block_bytes));
            }
        }
        // Merge adjacent ranges, so that store blocks that span two ranges are freed too.
        ranges.sort_unstable();
        let mut joined: VecDeque<(u64, u64)> = VecDeque::new();
        for (start, end) in ranges {
            match joined.back_mut() {
                Some(last) if start <= last.1 => last.1 = last.1.max(end),
                _ => joined.push_back((start, end)),
            }
        }
        Ok(Self::Unmap(joined))
    }

    /// Returns the command's first step.
    pub(super) fn begin(&mut self, span: BlockSpan) -> WorkStep {
        match self {
            Self::Verify(verify) => verify.read(),
            Self::WriteAndVerify(data, _) => {
                let none = Payload { pieces: Default::default(), lead: 0, len: 0 };
                let data = std::mem::replace(data, none);
                WorkStep::Ask(Op::Write { offset: span.offset(), data })
            }
            Self::Same(same) => same.write(),
            Self::Unmap(ranges) => unmap_next(ranges),
            Self::OrWrite(or) => or.read(),
            Self::Status(StatusQuery { asked, .. }) => WorkStep::Ask(Op::Status {
                offset: asked.start,
                len: asked.end - asked.start,
                one: false,
            }),
        }
    }

    /// Returns the step that follows the completion of the previous device request.
    pub(super) fn advance(&mut self, result: Result<Reply, BlockError>) -> WorkStep {
        let reply = match (&mut *self, result) {
            (Self::OrWrite(or), Err(BlockError::Miscompare { .. } | BlockError::Uncertain)) => {
                or.attempts += 1;
                return match or.attempts < OR_ATTEMPTS_MAX {
                    true => or.read(),
                    false => WorkStep::Fail(Sense::CLEARED_BY_SERVER),
                };
            }
            (_, Err(error)) => return WorkStep::Broken(error),
            (_, Ok(reply)) => reply,
        };
        match (self, reply) {
            (Self::Verify(verify) | Self::WriteAndVerify(_, verify), Reply::Data(data)) => {
                verify.compare(&data)
            }
            (Self::WriteAndVerify(_, verify), _) => verify.read(),
            (Self::Same(same), _) => same.write(),
            (Self::Unmap(ranges), _) => unmap_next(ranges),
            (Self::OrWrite(or), Reply::Data(data)) => or.set(data),
            (Self::OrWrite(or), _) => {
                or.at = or.step_end();
                or.read()
            }
            (Self::Status(query), Reply::Status(extents)) => {
                WorkStep::Status(query.clone(), extents)
            }
            (Self::Status(_) | Self::Verify(_), _) => WorkStep::Done,
        }
    }
}

/// Copies `bytes` into a pooled buffer.
pub(super) fn copied(pool: &BufPool, bytes: &[u8]) -> Buf {
    // The allocation is rounded up to whole blocks.
    let mut copy = pool.alloc(bytes.len());
    copy[..bytes.len()].copy_from_slice(bytes);
    copy.freeze().slice(0..bytes.len())
}

/// Zeroes the next range, including store blocks that it covers only in part, as `LBPRZ` requires.
fn unmap_next(ranges: &mut VecDeque<(u64, u64)>) -> WorkStep {
    match ranges.pop_front() {
        Some((offset, end)) => {
            let len = end - offset;
            WorkStep::Ask(Op::WriteZeroes { offset, len, keep_allocated: false })
        }
        None => WorkStep::Done,
    }
}

const _: () = assert!(CHUNK_BYTES.is_multiple_of(ATOMIC_UNIT_BYTES as u64));
