//! Snapshot groups. A group has no record of its own: it is the snapshots that carry its id.

use super::{failed, invalid, not_found, status};
use crate::snapshots::create;
use holdfast_api::types::{ApiResult, CreateSnapshotGroup, ErrorBody, Expect, SnapshotGroupStatus};
use holdfast_cluster::{
    Cluster,
    api::{errors, preconditions},
};
use holdfast_meta::{
    Catalogue, Command, FeatureLevel, GROUP_VOLUMES_MAX, SnapshotChange, SnapshotLabel,
    SnapshotName,
};
use holdfast_types::SnapshotId;
use std::collections::BTreeSet;

pub async fn create(
    cluster: &Cluster,
    expect: Expect,
    create: CreateSnapshotGroup,
) -> Result<SnapshotGroupStatus, ErrorBody> {
    let (name, names) = check_request(&create)?;
    errors::catch_up(cluster).await?;
    errors::require_level(cluster, FeatureLevel::V4).await?;
    let id = |name: &String| {
        let volume = errors::volume(cluster, name)?;
        preconditions::check(cluster, &volume, &expect).map(|()| volume.id)
    };
    let volumes = names.into_iter().map(id).collect::<Result<Vec<_>, _>>()?;
    let is_new = cluster.catalogue().group_by_name(&name).is_none();
    let (group, labels) = (Some(SnapshotId::default()), create.labels);
    let label = SnapshotLabel { name: Some(name), group, labels, ..Default::default() };
    create::create(cluster, &volumes, &label).await.map_err(|error| failed(cluster, error))?;
    if is_new {
        let volumes = create.volumes.join(", ");
        cluster.events.record(format!("snapshot group {}: created for {volumes}", create.name));
    }
    let catalogue = cluster.catalogue();
    Ok(describe(&catalogue, find(&catalogue, &create.name)?))
}

/// Returns the name of the group, and those of its volumes without repetitions.
fn check_request(create: &CreateSnapshotGroup) -> ApiResult<(SnapshotName, BTreeSet<&String>)> {
    let (name, names) = (errors::parse(&create.name)?, BTreeSet::from_iter(&create.volumes));
    if !(1..=GROUP_VOLUMES_MAX).contains(&names.len()) {
        return Err(invalid(format!("a group must have 1 to {GROUP_VOLUMES_MAX} volumes")));
    }
    Ok((name, names))
}

pub fn list(catalogue: &Catalogue) -> Vec<SnapshotGroupStatus> {
    let mut ids: Vec<_> = catalogue.grouped_snapshots().filter_map(|it| it.label.group).collect();
    ids.dedup();
    ids.into_iter().map(|id| describe(catalogue, id)).collect()
}

pub async fn show(cluster: &Cluster, text: &str) -> Result<SnapshotGroupStatus, ErrorBody> {
    let catalogue = cluster.latest_catalogue().await;
    Ok(describe(&catalogue, find(&catalogue, text)?))
}

pub async fn delete(cluster: &Cluster, text: &str) -> Result<(), ErrorBody> {
    errors::catch_up(cluster).await?;
    let catalogue = cluster.catalogue();
    let id = find(&catalogue, text)?;
    let delete = SnapshotChange::Delete(catalogue.group(id).map(|it| it.id).collect());
    errors::propose(cluster, Command::Snapshot(delete)).await?;
    cluster.events.record(format!("snapshot group {}: deleted", describe(&catalogue, id).name));
    Ok(())
}

pub(crate) fn find(catalogue: &Catalogue, text: &str) -> Result<SnapshotId, ErrorBody> {
    let by_id = text.parse().ok().filter(|id| catalogue.group(*id).next().is_some());
    let found = by_id.or_else(|| catalogue.group_by_name(&text.parse().ok()?));
    found.ok_or_else(|| not_found("snapshot group", text, "see `holdfast snapshot list`"))
}

fn describe(catalogue: &Catalogue, id: SnapshotId) -> SnapshotGroupStatus {
    let mut snapshots: Vec<_> =
        catalogue.group(id).map(|it| status::snapshot(catalogue, it)).collect();
    snapshots.sort_by(|a, b| a.volume.cmp(&b.volume));
    // The snapshots share one label, and change their state together.
    let first = snapshots.first().cloned().unwrap_or_default();
    SnapshotGroupStatus {
        id: id.to_string(),
        name: first.name,
        state: first.state,
        created: first.created,
        created_ms: first.created_ms,
        snapshots,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limits_of_a_group_count_each_volume_once() {
        const MAX: usize = GROUP_VOLUMES_MAX;
        for (distinct, expected) in [(0, None), (1, Some(1)), (MAX, Some(MAX)), (MAX + 1, None)] {
            let volumes = (0..2 * distinct).map(|n| format!("v{}", n / 2)).collect();
            let create =
                CreateSnapshotGroup { name: "daily".to_owned(), volumes, labels: [].into() };
            assert_eq!(check_request(&create).ok().map(|it| it.1.len()), expected);
        }
    }
}
