//! Lists snapshots, and asks replicas about their space and their changes.

use super::{find, latest, status};
use crate::{api::errors, context::NodeContext};
use holdfast_api::types::{
    ByteRange, DiffQuery, ErrorBody, ErrorCode, Reason, SnapshotDetail, SnapshotDiff,
    SnapshotFilter, SnapshotPage, SnapshotStatus,
};
use holdfast_meta::{Catalogue, Snapshot};
use holdfast_types::{SLOT_BYTES, SlotNo};
use holdfast_wire::snapshot::{SnapshotReply, SnapshotRequest};
use std::time::Duration;
use tokio::time::timeout;

/// The most snapshots on one page.
const PAGE_MAX: usize = 1000;
/// The wait for a replica to measure a snapshot, which is below the client's timeout for reads.
const USAGE_MAX: Duration = Duration::from_secs(7);
/// Marks a continuation token, so that other text is recognised as an error.
const TOKEN_PREFIX: &str = "after:";

pub(super) async fn of_volume(
    member: &NodeContext,
    name: &str,
) -> Result<Vec<SnapshotStatus>, ErrorBody> {
    let catalogue = latest(member).await;
    let volume = errors::volume(member, name)?;
    let mut listed: Vec<_> =
        catalogue.snapshots_of(volume.id).filter(|it| it.is_listed()).collect();
    listed.sort_by_key(|it| (it.lsn().is_none(), it.lsn()));
    Ok(listed.into_iter().map(|it| status::snapshot(&catalogue, it)).collect())
}

pub(super) async fn page(
    member: &NodeContext,
    filter: &SnapshotFilter,
) -> Result<SnapshotPage, ErrorBody> {
    let after = filter.after.as_deref().map_or(Some(""), |token| token.strip_prefix(TOKEN_PREFIX));
    let after = after.ok_or_else(|| {
        let message = "continue is not the token that the previous page returned";
        ErrorBody::new(ErrorCode::Invalid, message, "")
    })?;
    let limit = filter.limit.map_or(PAGE_MAX, |limit| (limit as usize).clamp(1, PAGE_MAX));
    let catalogue = latest(member).await;
    let mut found = select(&catalogue, filter, after, limit + 1);
    let has_more = found.len() > limit;
    found.truncate(limit);
    let last = found.last().filter(|_| has_more);
    Ok(SnapshotPage {
        next: last.map(|last| format!("{TOKEN_PREFIX}{}", status::full_name(last))),
        snapshots: found.into_iter().map(|it| status::snapshot(&catalogue, it)).collect(),
    })
}

/// The first `count` matching snapshots whose names sort after `after`, by the narrowest index.
fn select<'a>(
    catalogue: &'a Catalogue,
    filter: &SnapshotFilter,
    after: &str,
    count: usize,
) -> Vec<&'a Snapshot> {
    let prefix = filter.volume.as_ref().map(|volume| format!("{volume}@")).unwrap_or_default();
    let mut found: Vec<_> = match (&filter.volume_id, &filter.name) {
        (Some(id), _) => id.parse().into_iter().flat_map(|id| catalogue.snapshots_of(id)).collect(),
        (_, Some(name)) => {
            name.parse().map(|name| catalogue.snapshots_named(&name).collect()).unwrap_or_default()
        }
        _ => return catalogue.snapshots_after(&prefix, after).take(count).collect(),
    };
    found.retain(|it| {
        let full_name = status::full_name(it);
        let has_name =
            |name: &String| it.label.name.as_ref().is_some_and(|own| own.as_str() == name);
        it.is_listed()
            && full_name.starts_with(&prefix)
            && full_name.as_str() > after
            && filter.name.as_ref().is_none_or(has_name)
    });
    found.sort_by_cached_key(|it| status::full_name(it));
    found.truncate(count);
    found
}

pub(super) async fn show(
    member: &NodeContext,
    text: &str,
    detail: SnapshotDetail,
) -> Result<SnapshotStatus, ErrorBody> {
    let catalogue = latest(member).await;
    let (snapshot, volume) = find(&catalogue, text)?;
    let mut shown = status::snapshot(&catalogue, &snapshot);
    let request = SnapshotRequest::Usage { snapshot: snapshot.id };
    if detail.usage
        && let Ok(Ok(SnapshotReply::Usage(bytes))) =
            timeout(USAGE_MAX, member.snapshot_request_any(&volume, &request)).await
    {
        shown.exclusive_bytes = Some(bytes);
    }
    Ok(shown)
}

pub(super) async fn diff(
    member: &NodeContext,
    text: &str,
    query: DiffQuery,
) -> Result<SnapshotDiff, ErrorBody> {
    let catalogue = latest(member).await;
    let (target, volume) = find(&catalogue, text)?;
    let base = query.base.as_deref().map(|base| match base.contains('@') {
        true => find(&catalogue, base),
        false => find(&catalogue, base)
            .or_else(|_| find(&catalogue, &format!("{}@{base}", target.volume_name))),
    });
    let base = base.transpose()?.map(|(base, _)| base);
    if base.as_ref().is_some_and(|base| base.volume != target.volume) {
        let message = "the two snapshots belong to different volumes";
        return Err(ErrorBody::new(ErrorCode::Invalid, message, ""));
    }
    if base.iter().chain([&target]).any(|it| it.lsn().is_none()) {
        let busy =
            ErrorBody::new(ErrorCode::Conflict, "the snapshot is still being created", "try again");
        return Err(busy.because(Reason::InProgress));
    }
    if query.offset >= target.size_bytes {
        return Ok(ranges(target.size_bytes, &[], None, None));
    }
    let from = SlotNo::new(query.offset / SLOT_BYTES as u64);
    let request =
        SnapshotRequest::Changes { base: base.map(|base| base.id), target: target.id, from };
    let cause = match member.snapshot_request_any(&volume, &request).await {
        Ok(SnapshotReply::Changes { runs, next }) => {
            return Ok(ranges(target.size_bytes, &runs, next, query.limit));
        }
        Ok(_) => "it sent an unexpected response".to_owned(),
        Err(error) => error.to_string(),
    };
    let message = format!("no replica can compare the snapshots: {cause}");
    Err(ErrorBody::new(ErrorCode::Unavailable, message, "see `holdfast volume show`"))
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
