//! The interface through which backups and restores read and write a local volume.

use crate::{Result, SLOT};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use std::ops::Range;

/// Reads and writes a volume through one engine. Ranges are in bytes and aligned to 4 KiB. A read or
/// write covers at most 4 MiB.
pub trait Blocks: Send + Sync {
    /// The volume's size.
    fn size_bytes(&self) -> BoxFuture<'_, Result<u64>>;
    /// Reads a range.
    fn read(&self, range: Range<u64>) -> BoxFuture<'_, Result<Vec<u8>>>;
    /// Writes durably. Each aligned 64 KiB slot of the range is written atomically.
    fn write(&self, offset: u64, data: Bytes) -> BoxFuture<'_, Result<()>>;
    /// Makes a range read as zeroes, and frees its space.
    fn discard(&self, range: Range<u64>) -> BoxFuture<'_, Result<()>>;
    /// Lists exactly the parts of a range that were written and not discarded since.
    fn allocated(&self, range: Range<u64>) -> BoxFuture<'_, Result<Vec<Range<u64>>>>;
}

/// The maximum number of slots in one read or write.
pub(crate) const PIECE_SLOTS: u64 = 64;

/// The slots among `slots` that hold any data, in order.
pub(crate) async fn allocated_slots(
    blocks: &dyn Blocks,
    slots: Range<u64>,
    size_bytes: u64,
) -> Result<Vec<u64>> {
    let ranges = blocks.allocated(byte_range(&slots, size_bytes)).await?;
    let mut slots: Vec<_> =
        ranges.iter().flat_map(|range| range.start / SLOT..range.end.div_ceil(SLOT)).collect();
    slots.dedup();
    Ok(slots)
}

/// The bytes of `slots` that lie within the volume. Its last slot can be partial.
pub(crate) fn byte_range(slots: &Range<u64>, size_bytes: u64) -> Range<u64> {
    (slots.start * SLOT).min(size_bytes)..(slots.end * SLOT).min(size_bytes)
}

/// Groups ascending numbers into runs of consecutive ones.
pub(crate) fn runs(sorted: &[u64]) -> Vec<Range<u64>> {
    sorted.chunk_by(|a, b| a + 1 == *b).map(|run| run[0]..run[0] + run.len() as u64).collect()
}

/// Reads `slots`, and returns each with its data, padded with zeroes to a whole slot.
pub(crate) async fn read_slots(
    blocks: &dyn Blocks,
    slots: &[u64],
    size_bytes: u64,
) -> Result<Vec<(u64, Bytes)>> {
    let read = |run: Range<u64>| async move {
        let mut data = blocks.read(byte_range(&run, size_bytes)).await?;
        data.resize(((run.end - run.start) * SLOT) as usize, 0);
        let mut data = Bytes::from(data);
        Ok(run.map(|slot| (slot, data.split_to(SLOT as usize))).collect::<Vec<_>>())
    };
    let read = futures_util::future::try_join_all(runs(slots).into_iter().map(read)).await;
    read.map(|runs| runs.concat())
}

/// Runs all futures to their end even if one fails, so that no write outlives its caller.
pub(crate) async fn run_all(
    all: impl IntoIterator<Item = impl Future<Output = Result<()>>>,
) -> Result<()> {
    futures_util::future::join_all(all).await.into_iter().collect()
}
