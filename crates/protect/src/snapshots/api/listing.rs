//! Lists snapshots, and shows one with the space that it holds.

use super::{find, invalid, preview, status};
use holdfast_api::types::{
    ErrorBody, SnapshotDetail, SnapshotFilter, SnapshotPage, SnapshotStatus,
};
use holdfast_cluster::{Cluster, api::errors};
use holdfast_meta::{Catalogue, Snapshot};
use std::time::Duration;
use tokio::time::timeout;

/// The most snapshots on one page.
const PAGE_MAX: usize = 1000;
/// The wait for a replica to measure a snapshot, which is below the client's timeout for reads.
const USAGE_MAX: Duration = Duration::from_secs(7);
/// Marks a continuation token, so that other text is recognised as an error.
const TOKEN_PREFIX: &str = "after:";

pub async fn of_volume(cluster: &Cluster, name: &str) -> Result<Vec<SnapshotStatus>, ErrorBody> {
    let catalogue = cluster.latest_catalogue().await;
    let volume = errors::volume(cluster, name)?;
    let mut listed: Vec<_> =
        catalogue.snapshots_of(volume.id).filter(|it| it.is_listed()).collect();
    listed.sort_by_key(|it| (it.lsn().is_none(), it.lsn()));
    Ok(listed.into_iter().map(|it| status::snapshot(&catalogue, it)).collect())
}

pub async fn page(cluster: &Cluster, filter: &SnapshotFilter) -> Result<SnapshotPage, ErrorBody> {
    let after = filter.after.as_deref().map_or(Some(""), |token| token.strip_prefix(TOKEN_PREFIX));
    let after = after
        .ok_or_else(|| invalid("continue is not the token that the previous page returned"))?;
    let limit = filter.limit.map_or(PAGE_MAX, |limit| (limit as usize).clamp(1, PAGE_MAX));
    let catalogue = cluster.latest_catalogue().await;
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

pub async fn show(
    cluster: &Cluster,
    text: &str,
    detail: SnapshotDetail,
) -> Result<SnapshotStatus, ErrorBody> {
    let catalogue = cluster.latest_catalogue().await;
    let (snapshot, volume) = find(&catalogue, text)?;
    let mut shown = status::snapshot(&catalogue, &snapshot);
    if detail.usage {
        let usage = timeout(USAGE_MAX, preview::usage(cluster, &catalogue, &snapshot, &volume));
        (shown.exclusive_bytes, shown.written_bytes) = usage.await.unwrap_or_default();
    }
    Ok(shown)
}
