//! Log objects: the committed changes of a few seconds.
//!
//! ```text
//! envelope of the summary │ frame 0, the index │ frames 1…, 64 KiB of written blocks each
//! ```
//!
//! The index lists the changes in LSN order. Their data is in address order, so that a restore reads
//! each object once from front to back.

use crate::{
    BLOCK, Key, Repository, Result,
    crypto::{Cipher, ENVELOPE_BYTES, prefix},
    error::Invalid,
    pack::{FRAME_BYTES_MAX, PLAIN_BYTES_MAX},
    root::Mark,
};
use bytes::{Buf as _, BufMut as _, Bytes};
use std::ops::Range;

const SUMMARY_BYTES: usize = ENVELOPE_BYTES + 76;
/// The maximum number of changes in one object. A shipper closes a segment at a sixteenth of this.
pub(crate) const CHANGES_MAX: usize = 1 << 20;
const CHANGE_BYTES: usize = 36;
/// The blocks in one frame.
pub(crate) const FRAME_BLOCKS: u64 = PLAIN_BYTES_MAX as u64 / BLOCK;
/// The blocks of the largest volume.
pub(crate) const BLOCKS_MAX: u64 = 1 << 34;
/// The size of the first read of an index, which nearly always covers the whole index.
const INDEX_GUESS_BYTES: u64 = 64 << 10;
/// The position of a discard, which has no data.
const NO_DATA: u32 = u32::MAX;
/// The flags of a summary.
const STOPPED: u32 = 1;
const STEADY: u32 = 2;

/// A committed write or discard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The LSN of the change's log record.
    pub lsn: u64,
    /// The time at which the engine sequenced the change, which is between the client's request and
    /// the acknowledgement.
    pub time_ms: u64,
    /// The 4 KiB blocks that were written or discarded.
    pub blocks: Range<u64>,
    /// The offset, in blocks, of the written data within the accompanying buffer. `None` for a
    /// discard.
    pub data: Option<u32>,
}

/// The fixed-size start of a log object.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Summary {
    /// The run's id. The fence that a promotion writes belongs to no run, and has 0.
    pub(crate) run: u64,
    /// The epoch of the shipper's engine.
    pub(crate) epoch: u64,
    /// The object holds every change after this LSN, up to and including `last_lsn`.
    pub(crate) after_lsn: u64,
    pub(crate) last_lsn: u64,
    /// See [`Mark::time_ms`].
    pub(crate) until_ms: u64,
    /// The volume's size as of `last_lsn`.
    pub(crate) size_bytes: u64,
    /// The frames' key is derived from this.
    pub(crate) salt: [u8; 16],
    /// The length of frame 0.
    pub(crate) index_bytes: u32,
    /// The number of blocks in the other frames.
    pub(crate) data_blocks: u32,
    /// See [`Mark::stopped`].
    pub(crate) stopped: bool,
    /// Whether a step of the shipper's clock would have ended the run. Release 0.6 continued it.
    pub(crate) is_steady: bool,
}

impl Summary {
    /// The position after this object, which has the number `number`.
    pub(crate) fn end(&self, number: u64) -> Mark {
        Mark { next: number + 1, lsn: self.last_lsn, time_ms: self.until_ms, stopped: self.stopped }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let Self { run, epoch, after_lsn, last_lsn, until_ms, size_bytes, .. } = *self;
        let numbers = [run, epoch, after_lsn, last_lsn, until_ms, size_bytes];
        let mut out = numbers.map(u64::to_le_bytes).concat();
        out.put_slice(&self.salt);
        let flag = |is_set: bool, flag: u32| if is_set { flag } else { 0 };
        let flags = flag(self.stopped, STOPPED) | flag(self.is_steady, STEADY);
        [self.index_bytes, self.data_blocks, flags].into_iter().for_each(|it| out.put_u32_le(it));
        out
    }

    pub(crate) fn decode(mut bytes: &[u8]) -> Result<Self, Invalid> {
        let mut summary = Self {
            run: bytes.try_get_u64_le()?,
            epoch: bytes.try_get_u64_le()?,
            after_lsn: bytes.try_get_u64_le()?,
            last_lsn: bytes.try_get_u64_le()?,
            until_ms: bytes.try_get_u64_le()?,
            size_bytes: bytes.try_get_u64_le()?,
            salt: bytes.try_get_u128_le()?.to_le_bytes(),
            index_bytes: bytes.try_get_u32_le()?,
            data_blocks: bytes.try_get_u32_le()?,
            ..Self::default()
        };
        let flags = bytes.try_get_u32_le()?;
        (summary.stopped, summary.is_steady) = (flags & STOPPED != 0, flags & STEADY != 0);
        let is_valid = summary.after_lsn <= summary.last_lsn
            && summary.size_bytes <= BLOCKS_MAX * BLOCK
            && summary.data_blocks as usize <= CHANGES_MAX
            && summary.index_bytes as usize <= 2 * CHANGES_MAX * CHANGE_BYTES;
        is_valid.then_some(summary).ok_or(Invalid::MALFORMED)
    }

    pub(crate) fn cipher(&self, key: &Key) -> Cipher {
        key.cipher(b"log", &[&self.salt])
    }

    fn frames(&self) -> usize {
        u64::from(self.data_blocks).div_ceil(FRAME_BLOCKS) as usize
    }
}

pub(crate) fn nonce(frame: u64) -> [u8; 12] {
    prefix(&u128::from(frame).to_le_bytes())
}

/// Builds everything that follows the summary, and completes `summary`, whose salt must be set.
/// `data` is what the changes refer to.
pub(crate) fn seal(
    key: &Key,
    summary: &mut Summary,
    changes: &[Change],
    data: &[u8],
) -> [Bytes; 2] {
    let cipher = summary.cipher(key);
    let mut order: Vec<_> = changes.iter().enumerate().collect();
    order.sort_by_key(|(_, change)| change.blocks.start);
    let (mut positions, mut blocks) = (vec![NO_DATA; changes.len()], Vec::new());
    for (at, change) in order {
        let Some(first) = change.data else { continue };
        positions[at] = blocks.len() as u32;
        let count = (change.blocks.end - change.blocks.start) as usize;
        blocks.extend(data[first as usize * BLOCK as usize..].chunks(BLOCK as usize).take(count));
    }
    let (mut index, mut frames) = (Vec::new(), Vec::new());
    for (number, plain) in (1..).zip(blocks.chunks(FRAME_BLOCKS as usize)) {
        index.put_u32_le(cipher.seal(nonce(number), &plain.concat(), &mut frames));
    }
    for (change, position) in changes.iter().zip(positions) {
        let Range { start, end } = change.blocks;
        let numbers = [change.lsn, change.time_ms, start, end - start];
        index.put_slice(numbers.map(u64::to_le_bytes).as_flattened());
        index.put_u32_le(position);
    }
    let mut sealed = Vec::new();
    summary.index_bytes = cipher.seal(nonce(0), &index, &mut sealed);
    summary.data_blocks = blocks.len() as u32;
    frames.shrink_to_fit();
    [sealed.into(), frames.into()]
}

/// A log object whose index has been read.
pub(crate) struct LogObject {
    pub(crate) name: String,
    pub(crate) summary: Summary,
    /// The offset of each data frame, and the object's end.
    offsets: Vec<u64>,
}

/// Decodes the plaintext of frame 0 into the frames' offsets and the changes.
pub(crate) fn decode_index(
    summary: &Summary,
    mut index: &[u8],
) -> Result<(Vec<u64>, Vec<Change>), Invalid> {
    let mut offset = SUMMARY_BYTES as u64 + u64::from(summary.index_bytes);
    let mut offsets = vec![offset];
    for _ in 0..summary.frames() {
        let len = index.try_get_u32_le()?;
        if !(1..=FRAME_BYTES_MAX).contains(&len) {
            return Err(Invalid::MALFORMED);
        }
        offset += u64::from(len);
        offsets.push(offset);
    }
    let (mut changes, mut previous) = (Vec::new(), summary.after_lsn);
    while !index.is_empty() {
        let (lsn, time_ms) = (index.try_get_u64_le()?, index.try_get_u64_le()?);
        let (start, count) = (index.try_get_u64_le()?, index.try_get_u64_le()?);
        let data = Some(index.try_get_u32_le()?).filter(|position| *position != NO_DATA);
        let is_valid = previous < lsn
            && lsn <= summary.last_lsn
            && count > 0
            && start.saturating_add(count) <= summary.size_bytes / BLOCK
            && data.is_none_or(|first| u64::from(first) + count <= summary.data_blocks.into());
        if !is_valid {
            return Err(Invalid::MALFORMED);
        }
        changes.push(Change { lsn, time_ms, blocks: start..start + count, data });
        previous = lsn;
    }
    Ok((offsets, changes))
}

impl LogObject {
    /// The bytes of the data frames with these numbers, counted from 0.
    pub(crate) fn byte_range(&self, frames: Range<u64>) -> Range<u64> {
        self.offsets[frames.start as usize]..self.offsets[frames.end as usize]
    }

    pub(crate) fn frames(&self) -> u64 {
        self.offsets.len() as u64 - 1
    }

    /// Decrypts consecutive data frames, whose bytes are `sealed`.
    pub(crate) fn open_frames(
        &self,
        key: &Key,
        frames: Range<u64>,
        sealed: &[u8],
    ) -> Result<Bytes, Invalid> {
        let (cipher, start) = (self.summary.cipher(key), self.offsets[frames.start as usize]);
        let mut plain = Vec::with_capacity((frames.end - frames.start) as usize * PLAIN_BYTES_MAX);
        for frame in frames.clone() {
            let Range { start: from, end } = self.byte_range(frame..frame + 1);
            let sealed = &sealed[(from - start) as usize..(end - start) as usize];
            cipher.open(nonce(frame + 1), sealed, PLAIN_BYTES_MAX, &mut plain)?;
            let blocks = ((frame + 1) * FRAME_BLOCKS).min(self.summary.data_blocks.into());
            if plain.len() as u64 != (blocks - frames.start * FRAME_BLOCKS) * BLOCK {
                return Err(Invalid::MALFORMED);
            }
        }
        Ok(plain.into())
    }
}

impl Repository {
    pub(crate) fn log_name(&self, number: u64) -> String {
        self.numbered("log", number)
    }

    /// Encrypts a summary for the log object `number`.
    pub(crate) fn seal_summary(&self, number: u64, summary: &Summary) -> Bytes {
        let salt = self.target.host.random();
        self.target.key.seal(&self.log_name(number), salt, &summary.encode()).into()
    }

    pub(crate) async fn summary(&self, number: u64) -> Result<Summary> {
        let name = self.log_name(number);
        let bytes = self.target.get(&name, 0..SUMMARY_BYTES as u64).await?;
        self.open_summary(&name, &bytes)
    }

    fn open_summary(&self, name: &str, bytes: &[u8]) -> Result<Summary> {
        let sealed = bytes.get(..SUMMARY_BYTES).ok_or(Invalid::TRUNCATED);
        let summary = sealed.and_then(|it| Summary::decode(&self.target.key.open(name, it)?));
        summary.map_err(|why| self.target.invalid(name, why))
    }

    /// Creates the log object `number` as a fence, which belongs to no run and has no changes.
    /// Returns `false` if another writer has taken the number.
    pub(crate) async fn create_fence(&self, number: u64) -> Result<bool> {
        let mut summary = Summary { salt: self.target.host.random(), ..Summary::default() };
        let [index, _] = seal(&self.target.key, &mut summary, &[], &[]);
        let fence = vec![self.seal_summary(number, &summary), index];
        self.target.create(&self.log_name(number), fence).await
    }

    /// Reads a log object's summary and index.
    pub(crate) async fn log_object(&self, number: u64) -> Result<(LogObject, Vec<Change>)> {
        let missing = || self.target.failed(&self.log_name(number), crate::StoreError::NotFound);
        self.find_log_object(number).await?.ok_or_else(missing)
    }

    /// Like [`Self::log_object`], for an object that may not have been written yet.
    pub(crate) async fn find_log_object(
        &self,
        number: u64,
    ) -> Result<Option<(LogObject, Vec<Change>)>> {
        let (name, target) = (self.log_name(number), &self.target);
        let Some(mut bytes) = target.find(&name, 0..INDEX_GUESS_BYTES).await? else {
            return Ok(None);
        };
        let summary = self.open_summary(&name, &bytes)?;
        let end = SUMMARY_BYTES + summary.index_bytes as usize;
        if bytes.len() < end {
            bytes = target.get_exact(&name, 0..end as u64).await?;
        }
        let (mut index, index_max) = (Vec::new(), (CHANGE_BYTES + 4) * CHANGES_MAX);
        let frame = &bytes[SUMMARY_BYTES..end];
        let opened = summary.cipher(&target.key).open(nonce(0), frame, index_max, &mut index);
        let decoded = opened.and_then(|()| decode_index(&summary, &index));
        let (offsets, changes) = decoded.map_err(|why| target.invalid(&name, why))?;
        Ok(Some((LogObject { name, summary, offsets }, changes)))
    }
}
