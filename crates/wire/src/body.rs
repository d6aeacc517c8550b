//! Encodes and decodes frame bodies with a fixed layout. Numbers are little-endian, and the decoder
//! checks every bound.

use holdfast_types::{BlockNo, BlockRange, Epoch, HistoryId, Lsn, SnapshotId, StripeId};

/// The exclusive limit on block numbers, which keeps byte offsets within 63 bits.
pub(crate) const BLOCKS_MAX: u64 = 1 << 51;
/// The exclusive limit on counters. No real counter reaches it, and adding to a smaller value
/// cannot overflow.
pub(crate) const COUNTER_MAX: u64 = 1 << 62;

/// A description of why a body is malformed.
pub(crate) type BodyError = String;

/// Decodes the fields of a body in order.
pub(crate) struct BodyReader<'a> {
    rest: &'a [u8],
}

impl<'a> BodyReader<'a> {
    pub(crate) fn new(body: &'a [u8]) -> Self {
        Self { rest: body }
    }

    fn take<const N: usize>(&mut self) -> Result<[u8; N], BodyError> {
        let Some((taken, rest)) = self.rest.split_first_chunk::<N>() else {
            return Err("it is truncated".to_owned());
        };
        self.rest = rest;
        Ok(*taken)
    }

    pub(crate) fn bytes(&mut self, count: usize) -> Result<&'a [u8], BodyError> {
        self.rest.split_off(..count).ok_or_else(|| "it is truncated".to_owned())
    }

    pub(crate) fn u8(&mut self) -> Result<u8, BodyError> {
        Ok(self.take::<1>()?[0])
    }

    pub(crate) fn u16(&mut self) -> Result<u16, BodyError> {
        self.take().map(u16::from_le_bytes)
    }

    pub(crate) fn u32(&mut self) -> Result<u32, BodyError> {
        self.take().map(u32::from_le_bytes)
    }

    pub(crate) fn u64(&mut self) -> Result<u64, BodyError> {
        self.take().map(u64::from_le_bytes)
    }

    /// Reads an LSN, an epoch or a generation, and checks its bound.
    pub(crate) fn counter(&mut self) -> Result<u64, BodyError> {
        let value = self.u64()?;
        if value >= COUNTER_MAX { Err(format!("a counter of {value}")) } else { Ok(value) }
    }

    #[inline]
    pub(crate) fn lsn(&mut self) -> Result<Lsn, BodyError> {
        self.counter().map(Lsn::new)
    }

    pub(crate) fn epoch(&mut self) -> Result<Epoch, BodyError> {
        self.counter().map(Epoch::new)
    }

    pub(crate) fn stripe(&mut self) -> Result<StripeId, BodyError> {
        self.take().map(StripeId::from_bytes)
    }

    pub(crate) fn snapshot(&mut self) -> Result<SnapshotId, BodyError> {
        self.take().map(SnapshotId::from_bytes)
    }

    pub(crate) fn history(&mut self) -> Result<HistoryId, BodyError> {
        self.take().map(HistoryId::from_bytes)
    }

    pub(crate) fn range(&mut self) -> Result<BlockRange, BodyError> {
        let range = BlockRange::new(BlockNo::new(self.u64()?), self.u64()?);
        check_range(range)?;
        Ok(range)
    }

    /// Reads the length of a list whose items take at least `each` bytes. It fails if they cannot
    /// fit in the rest of the body, so that a false length causes no allocation.
    pub(crate) fn count(&mut self, each: usize) -> Result<usize, BodyError> {
        let count = self.u32()? as usize;
        if count.saturating_mul(each) > self.rest.len() {
            return Err(format!("{count} items in {} bytes", self.rest.len()));
        }
        Ok(count)
    }

    /// Returns the unread part of the body.
    pub(crate) fn rest(self) -> &'a [u8] {
        self.rest
    }

    pub(crate) fn end(self) -> Result<(), BodyError> {
        match self.rest.len() {
            0 => Ok(()),
            left => Err(format!("{left} bytes left over")),
        }
    }
}

/// Checks that a range is not empty and lies within the maximum volume size.
pub(crate) fn check_range(range: BlockRange) -> Result<(), BodyError> {
    let (start, count) = (range.start.get(), range.count);
    if count == 0 || start >= BLOCKS_MAX || count > BLOCKS_MAX - start {
        return Err(format!("{count} blocks from {start}"));
    }
    Ok(())
}

/// Appends fields to a body.
pub(crate) trait BodyWriter {
    fn bytes(&mut self, bytes: &[u8]);

    fn number(&mut self, value: u64) {
        self.bytes(&value.to_le_bytes());
    }

    fn range(&mut self, range: BlockRange) {
        self.number(range.start.get());
        self.number(range.count);
    }
}

impl BodyWriter for Vec<u8> {
    fn bytes(&mut self, bytes: &[u8]) {
        self.extend_from_slice(bytes);
    }
}
