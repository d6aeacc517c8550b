//! The runs of blocks that make up a client read, and the disk requests that fetch them.

use crate::store::REDIRECTS_MAX;
use holdfast_io::{Buf, FileId};
use holdfast_types::{BLOCK_BYTES, Lsn};

/// Maximum number of blocks in one disk read, which fills the arena's largest buffer.
pub(super) const READ_BLOCKS_MAX: u32 = 64;

/// A run of consecutive blocks with the same source.
#[derive(Debug)]
pub(super) struct ReadRun {
    /// The index of the first block within the range.
    pub(super) first: u32,
    pub(super) count: u32,
    pub(super) from: ReadSource,
    /// The index of the run whose disk request fetches this one.
    pub(super) fetched_by: usize,
    /// The number of blocks beyond this run that its disk request also reads.
    pub(super) extra: u32,
}

#[derive(Debug)]
pub(super) enum ReadSource {
    Zeroes,
    /// A record's cached payload, starting at block index `block`.
    Memory {
        lsn: Lsn,
        block: u32,
        data: Buf,
    },
    Disk {
        file: FileId,
        offset: u64,
        data: Option<Buf>,
    },
}

impl ReadRun {
    fn location(&self) -> Option<(FileId, u64)> {
        match self.from {
            ReadSource::Disk { file, offset, .. } => Some((file, offset)),
            _ => None,
        }
    }
}

/// Extends an earlier request to the run at `at`, if only a few redirected blocks separate them.
/// Reading their stale versions too costs less than a further request. Returns `None` otherwise.
pub(super) fn join_request(runs: &mut [ReadRun], at: usize) -> Option<()> {
    let (ReadRun { first, count, .. }, (file, offset)) = (&runs[at], runs[at].location()?);
    let mut nearby = runs[..at].iter().rev().take_while(|run| {
        first - (run.first + run.count) <= REDIRECTS_MAX
            && run.location().is_some_and(|it| it.0 == file)
    });
    let in_line = |run: &&ReadRun| {
        run.location()
            .is_some_and(|it| it.1 + u64::from(first - run.first) * BLOCK_BYTES as u64 == offset)
    };
    let request = nearby.find(in_line)?.fetched_by;
    let blocks = Some(first + count - runs[request].first).filter(|it| *it <= READ_BLOCKS_MAX)?;
    runs[request].extra = blocks - runs[request].count;
    runs[at].fetched_by = request;
    Some(())
}
