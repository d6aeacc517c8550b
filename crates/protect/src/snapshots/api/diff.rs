//! Asks a replica for the ranges that differ between two snapshots.

use super::plan;
use holdfast_api::types::{ByteRange, DiffQuery, ErrorBody, ErrorCode, SnapshotDiff};
use holdfast_cluster::Cluster;
use holdfast_types::{SLOT_BYTES, SlotNo};

pub async fn page(
    cluster: &Cluster,
    text: &str,
    query: DiffQuery,
) -> Result<SnapshotDiff, ErrorBody> {
    let catalogue = cluster.latest_catalogue().await;
    let (target, base) = plan::comparison(&catalogue, text, query.base.as_deref())?;
    if query.offset >= target.size_bytes {
        return Ok(ranges(target.size_bytes, &[], None, None));
    }
    let from = SlotNo::new(query.offset / SLOT_BYTES as u64);
    let base = base.map(|it| it.id);
    let changed = cluster.changed_slots(target.volume, base, target.id, from).await;
    let (runs, next) = changed.map_err(|cause| {
        let message = format!("no replica can compare the snapshots: {cause}");
        ErrorBody::new(ErrorCode::Unavailable, message, "see `holdfast volume show`")
    })?;
    Ok(ranges(target.size_bytes, &runs, next, query.limit))
}

/// Converts a replica's page to at most `limit` byte ranges within the snapshot's size.
fn ranges(
    size_bytes: u64,
    runs: &[(SlotNo, u64)],
    next: Option<SlotNo>,
    limit: Option<u32>,
) -> SnapshotDiff {
    let bytes = |slots: u64| slots.saturating_mul(SLOT_BYTES as u64);
    let (page, rest) =
        runs.split_at(limit.map_or(runs.len(), |limit| runs.len().min(limit.max(1) as usize)));
    let range = |&(first, count): &(SlotNo, u64)| {
        let offset = bytes(first.get());
        let length = bytes(count).min(size_bytes.saturating_sub(offset));
        (length > 0).then_some(ByteRange { offset, length })
    };
    let next = rest.first().map(|(first, _)| *first).or(next);
    SnapshotDiff {
        size_bytes,
        granularity_bytes: SLOT_BYTES as u64,
        ranges: page.iter().filter_map(range).collect(),
        next_offset: next.map(|next| bytes(next.get())).filter(|offset| *offset < size_bytes),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_of_changes_is_cut_at_the_limit_and_at_the_size() {
        let slot = SLOT_BYTES as u64;
        let runs = [(SlotNo::new(0), 1), (SlotNo::new(2), 2), (SlotNo::new(9), 1)];
        let first = ranges(2 * slot + 4096, &runs, None, Some(1));
        assert_eq!(first.ranges, [ByteRange { offset: 0, length: slot }]);
        assert_eq!(first.next_offset, Some(2 * slot));
        let last = ranges(2 * slot + 4096, &runs[1..], Some(SlotNo::new(10)), None);
        assert_eq!(last.ranges, [ByteRange { offset: 2 * slot, length: 4096 }]);
        assert_eq!(last.next_offset, None);
    }
}
