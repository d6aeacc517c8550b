//! The blocks of a sparse file, and what a power cut leaves of them.

use crate::units::PAGE_BYTES;
use holdfast_types::Rng;
use rustix::io::{Errno, Result};
use std::collections::BTreeMap;
use std::ops::Range;

const BLOCK: usize = PAGE_BYTES as usize;
static ZEROES: [u8; BLOCK] = [0; BLOCK];

/// An allocated block. `None` holds zeroes.
type Block = Option<Box<[u8]>>;

/// Each change takes `free`, the free blocks of the file's drive.
#[derive(Default)]
pub(crate) struct Contents {
    len: u64,
    blocks: BTreeMap<u64, Block>,
    /// The durable version of each block that was written since the last flush, and the number of
    /// the write that replaced it.
    unflushed: BTreeMap<u64, (Block, u64)>,
    writes: u64,
    /// The length without the writes since the last flush.
    durable_len: u64,
}

fn covering(bytes: &Range<u64>) -> Range<u64> {
    let first = bytes.start / PAGE_BYTES;
    first..if bytes.is_empty() { first } else { bytes.end.div_ceil(PAGE_BYTES) }
}

/// Where a block and a range of the file overlap: within the block, and within the range.
fn overlap(block: u64, bytes: &Range<u64>) -> [Range<usize>; 2] {
    let start = block * PAGE_BYTES;
    let (from, to) = (start.max(bytes.start), bytes.end.min(start + PAGE_BYTES));
    [start, bytes.start].map(|origin| (from - origin) as usize..(to - origin) as usize)
}

impl Contents {
    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    pub(crate) fn allocated_blocks(&self) -> u64 {
        self.blocks.len() as u64
    }

    pub(crate) fn unflushed_bytes(&self) -> u64 {
        self.unflushed.len() as u64 * PAGE_BYTES
    }

    pub(crate) fn read(&self, offset: u64, len: u64) -> Vec<u8> {
        let bytes = offset..self.len.clamp(offset, offset + len);
        let mut data = Vec::with_capacity((bytes.end - offset) as usize);
        for number in covering(&bytes) {
            let block = self.blocks.get(&number).and_then(Option::as_deref).unwrap_or(&ZEROES);
            let [inside, _] = overlap(number, &bytes);
            data.extend_from_slice(&block[inside]);
        }
        data
    }

    /// Writes as much as fits, and returns how much that is.
    pub(crate) fn write(
        &mut self,
        offset: u64,
        data: &[u8],
        is_durable: bool,
        free: &mut u64,
    ) -> Result<u64> {
        self.writes += 1;
        let (bytes, mut written) = (offset..offset + data.len() as u64, 0);
        for number in covering(&bytes) {
            if !self.blocks.contains_key(&number) {
                let Some(left) = free.checked_sub(1) else { break };
                *free = left;
            }
            let block = self.blocks.entry(number).or_default();
            if is_durable {
                self.unflushed.remove(&number);
            } else {
                self.unflushed.entry(number).or_insert_with(|| (block.clone(), self.writes));
            }
            let [inside, part] = overlap(number, &bytes);
            let part = &data[part];
            if block.is_some() || part != &ZEROES[..part.len()] {
                block.get_or_insert_with(|| ZEROES[..].into())[inside].copy_from_slice(part);
            }
            written += part.len() as u64;
            self.len = self.len.max(offset + written);
        }
        if is_durable {
            self.durable_len = self.len;
        }
        if written == 0 && !data.is_empty() { Err(Errno::NOSPC) } else { Ok(written) }
    }

    /// Like ext4, this keeps what it has allocated when the space runs out.
    pub(crate) fn allocate(
        &mut self,
        bytes: Range<u64>,
        keeps_len: bool,
        free: &mut u64,
    ) -> Result<()> {
        for number in covering(&bytes) {
            if let std::collections::btree_map::Entry::Vacant(hole) = self.blocks.entry(number) {
                *free = free.checked_sub(1).ok_or(Errno::NOSPC)?;
                hole.insert(None);
            }
            if !keeps_len {
                self.len = self.len.max(bytes.end.min((number + 1) * PAGE_BYTES));
                self.durable_len = self.len;
            }
        }
        Ok(())
    }

    pub(crate) fn punch(&mut self, bytes: Range<u64>, free: &mut u64) {
        let clear = |number: &u64, block: &mut Block| {
            let [inside, _] = overlap(*number, &bytes);
            let is_whole = inside.len() == BLOCK;
            if let Some(block) = block.as_mut().filter(|_| !is_whole) {
                block[inside].fill(0);
            }
            is_whole
        };
        self.unflushed
            .extract_if(covering(&bytes), |number, it| clear(number, &mut it.0))
            .for_each(drop);
        *free += self.blocks.extract_if(covering(&bytes), clear).count() as u64;
    }

    pub(crate) fn truncate(&mut self, len: u64, free: &mut u64) {
        if len <= self.len {
            self.punch(len..u64::MAX, free);
        }
        (self.len, self.durable_len) = (len, len);
    }

    pub(crate) fn flush(&mut self) {
        self.flush_first(self.writes);
    }

    pub(crate) fn writes(&self) -> u64 {
        self.writes
    }

    /// Flushes the blocks that the first `writes` have changed.
    pub(crate) fn flush_first(&mut self, writes: u64) {
        self.unflushed.retain(|_, it| it.1 > writes);
        self.durable_len = self.len;
    }

    /// Each unflushed block, and the length, keeps either its old or its new value.
    pub(crate) fn lose_power(&mut self, rng: &mut Rng, free: &mut u64) {
        self.blocks.extend(
            std::mem::take(&mut self.unflushed)
                .into_iter()
                .filter(|_| rng.one_in(2))
                .map(|(number, it)| (number, it.0)),
        );
        if self.durable_len < self.len && rng.one_in(2) {
            self.truncate(self.durable_len, free);
        }
        self.flush();
    }

    /// The blocks that may hold more than zeroes, with their offsets.
    pub(crate) fn written(&self) -> impl Iterator<Item = (u64, &[u8])> {
        self.blocks
            .iter()
            .filter_map(|(number, block)| Some((number * PAGE_BYTES, block.as_deref()?)))
    }

    /// The allocated ranges, beginning with the block that holds `offset`.
    pub(crate) fn extents(&self, offset: u64) -> impl Iterator<Item = Range<u64>> {
        let mut numbers = self.blocks.range(offset / PAGE_BYTES..).map(|it| *it.0).peekable();
        std::iter::from_fn(move || {
            let first = numbers.next()?;
            let end = (first + 1..).find(|next| numbers.next_if_eq(next).is_none())?;
            Some(first * PAGE_BYTES..end * PAGE_BYTES)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn a_power_cut_loses_any_subset_of_the_unflushed_blocks_and_nothing_else() {
        let outcome = |seed: u64| {
            let (mut file, mut free) = (Contents::default(), 4);
            file.write(0, &[1; 4 * BLOCK], false, &mut free).unwrap();
            file.flush();
            file.write(0, &[2; 3 * BLOCK], false, &mut free).unwrap();
            // This flush began before that write.
            file.flush_first(1);
            file.write(2 * PAGE_BYTES, &[3; BLOCK], true, &mut free).unwrap();
            file.lose_power(&mut Rng(seed), &mut free);
            [0, 1, 2, 3].map(|block| file.read(block * PAGE_BYTES, 1)[0])
        };
        let seen: BTreeSet<[u8; 4]> = (0..50).map(outcome).collect();
        assert_eq!(seen, [[1, 1, 3, 1], [1, 2, 3, 1], [2, 1, 3, 1], [2, 2, 3, 1]].into());
    }

    #[test]
    fn a_full_drive_takes_part_of_a_write_and_regains_whole_blocks() {
        let (mut file, mut free) = (Contents::default(), 2);
        assert_eq!(file.write(96, &[1; 3 * BLOCK], false, &mut free), Ok(8096));
        assert_eq!(file.write(8192, &[1], false, &mut free), Err(Errno::NOSPC));
        file.punch(100..8192, &mut free);
        assert_eq!((free, file.read(99, 2)), (1, vec![1, 0]));
    }
}
