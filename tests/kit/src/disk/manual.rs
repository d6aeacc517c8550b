//! A disk with one file, on which the test chooses each completion and the outcome of each crash.

use super::{Flight, Image, TestDisk, Timing, ops::error};
use holdfast_io::{Completion, DiskErrorKind, FileId, Op};
use holdfast_types::{BLOCK_BYTES, SECTOR_BYTES};
use std::{collections::BTreeMap, mem::take, ops::Range};

/// How a power cut treats unflushed writes.
#[derive(Clone, Copy, Debug)]
pub enum Cut {
    /// All unflushed data is lost.
    Lost,
    /// All unflushed data survives.
    Kept,
    /// Each sector survives or is lost independently.
    Sectors,
    /// Each block survives or is lost independently.
    Blocks,
    /// In every block, only the sectors whose bit is set survive.
    Mask(u8),
}

impl TestDisk {
    /// A disk whose operations stay in flight until [`Self::end`] or a wait.
    pub fn manual(len: u64) -> Self {
        Self { timing: Timing::Manual, image: Image::of("wal", len), ..Self::directory(0) }
    }

    /// Returns the operations in flight.
    pub fn pending(&self) -> Vec<&Op> {
        self.flights.iter().map(|flight| &flight.op).collect()
    }

    /// Completes the pending operation at `index`. Panics if it reaches beyond the file.
    pub fn end(&mut self, index: usize) -> Completion {
        let (Flight { token, op, .. }, len) = (self.flights.remove(index), self.image.files[0].len);
        let result = match op {
            Op::Read { offset, ref buf, .. } => {
                assert!(offset + buf.len() as u64 <= len, "a read beyond the file");
                self.execute(op)
            }
            _ if self.fuse == Some(0) => {
                self.interrupt(&op);
                Err(error("write", DiskErrorKind::Io))
            }
            _ => {
                self.fuse = self.fuse.map(|left| left - 1);
                self.execute(op)
            }
        };
        assert_eq!(self.image.files[0].len, len, "a write beyond the file");
        Completion { token, result, unwritten: None }
    }

    /// Cuts the power. `cut` decides which of the unsynced writes and writes in flight survive.
    pub fn cut_power(&mut self, cut: Cut) {
        take(&mut self.flights).iter().for_each(|flight| self.interrupt(&flight.op));
        let file = &mut self.image.files[0];
        let (unsynced, mut sectors) = (take(&mut file.unsynced), BTreeMap::<_, Vec<_>>::new());
        for (offset, data) in &unsynced {
            for (at, sector) in (*offset..).step_by(SECTOR_BYTES).zip(data.chunks(SECTOR_BYTES)) {
                sectors.entry(at).or_default().push(sector);
            }
        }
        let mut blocks = BTreeMap::new();
        for (at, versions) in sectors {
            let block = blocks.entry(at / BLOCK_BYTES as u64).or_insert_with(|| self.rng.one_in(2));
            let kept = match cut {
                Cut::Lost => None,
                Cut::Kept => versions.last(),
                Cut::Sectors => versions.get(self.rng.below(versions.len() as u64 + 1) as usize),
                Cut::Blocks => versions.last().filter(|_| *block),
                Cut::Mask(mask) => versions.last().filter(|_| mask >> (at / 512 % 8) & 1 == 1),
            };
            file.durable.write(at, kept.copied().unwrap_or_default());
        }
        (file.live, self.fuse) = (file.durable.clone(), None);
    }

    /// Kills the process. The sectors in flight for which `arrives` is true reach the cache.
    pub fn kill_with_partial_writes(&mut self, mut arrives: impl FnMut() -> bool) {
        for Flight { op, .. } in take(&mut self.flights) {
            let Op::Write { offset, bufs, .. } = op else { continue };
            let sectors = bufs.iter().flat_map(|buf| buf.chunks(SECTOR_BYTES));
            for (at, sector) in (offset..).step_by(SECTOR_BYTES).zip(sectors).filter(|_| arrives())
            {
                self.image.files[0].write(at, sector, false);
            }
        }
    }

    /// Reads the file directly, bypassing the I/O queue.
    pub fn bytes(&self, range: Range<usize>) -> Vec<u8> {
        let mut bytes = vec![0; range.len()];
        self.look(FileId(0), range.start as u64, &mut bytes);
        bytes
    }
}
