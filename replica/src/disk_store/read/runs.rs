//! The runs of blocks that make up a client read, and the disk requests that fetch them.

use crate::store::REDIRECTS_MAX;
use holdfast_io::{Buf, FileId};
use holdfast_types::{BLOCK_BYTES, Lsn};

/// Maximum number of blocks in one disk read, which fills the arena's largest buffer.
pub(super) const READ_BLOCKS_MAX: u32 = 64;
/// The longest gap that a request reads through, which costs a cloud disk less than a further
/// request. It is shorter than a slot, so a request touches only slots that its runs use.
const GAP_BYTES_MAX: u64 = REDIRECTS_MAX as u64 * BLOCK_BYTES as u64;

/// A run of consecutive blocks with the same source.
#[derive(Debug)]
pub(super) struct ReadRun {
    /// The index of the first block within the range.
    pub(super) first: u32,
    pub(super) count: u32,
    pub(super) from: ReadSource,
    /// Whether the disk request of another run fetches this one.
    pub(super) is_joined: bool,
    /// The index of the next run that the same disk request fetches.
    pub(super) next: Option<u32>,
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
    pub(super) fn location(&self) -> Option<(FileId, u64)> {
        match self.from {
            ReadSource::Disk { file, offset, .. } => Some((file, offset)),
            _ => None,
        }
    }
}

/// Gives runs that are close on the disk one request, whatever their order in the volume. After a
/// snapshot, these are the remains of a shared slot, and the blocks that one pass has redirected.
/// `order` is scratch space.
pub(super) fn join_requests(runs: &mut [ReadRun], order: &mut Vec<(FileId, u64, usize)>) {
    const BLOCK: u64 = BLOCK_BYTES as u64;
    order.clear();
    let located = runs.iter().enumerate();
    order.extend(located.filter_map(|(at, run)| run.location().map(|it| (it.0, it.1, at))));
    order.sort_unstable_by_key(|&(file, offset, at)| (file.0, offset, at));
    let Some(mut request) = order.first().copied() else { return };
    for (&(.., previous), &(file, offset, at)) in order.iter().zip(&order[1..]) {
        let (request_file, start, head) = request;
        let end = start + u64::from(runs[head].count + runs[head].extra) * BLOCK;
        let is_close = file == request_file
            && offset
                .checked_sub(end)
                .is_some_and(|gap| gap <= GAP_BYTES_MAX && gap.is_multiple_of(BLOCK));
        let blocks = is_close.then(|| ((offset - start) / BLOCK) as u32 + runs[at].count);
        match blocks.filter(|blocks| *blocks <= READ_BLOCKS_MAX) {
            Some(blocks) => {
                runs[head].extra = blocks - runs[head].count;
                runs[previous].next = Some(at as u32);
                runs[at].is_joined = true;
            }
            None => request = (file, offset, at),
        }
    }
}
