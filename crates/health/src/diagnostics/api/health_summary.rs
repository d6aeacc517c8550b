//! The view of the conditions that `GET /v1/health` and `GET /v1/activity` share.

use super::activity::LISTED_MAX;
use crate::{
    diagnostics::diagnosis::Conditions,
    view::{ClusterView, has_health},
};
use holdfast_api::types::{Cause, HealthState, HealthSummary, UnhealthyVolume};
use holdfast_types::VolumeId;

/// The most volumes that the summary lists with a reason.
const UNHEALTHY_MAX: usize = 100;

/// The health of the cluster at one moment.
pub(crate) struct ClusterHealth {
    pub(super) summary: HealthSummary,
    pub(crate) conditions: Conditions,
    /// The volumes of [`HealthSummary::unhealthy`].
    pub(super) worst: Vec<VolumeId>,
    /// The volumes that pad an activity list when too few are active.
    pub(super) first_by_name: Vec<VolumeId>,
}

impl ClusterHealth {
    pub(super) fn new(view: ClusterView) -> Self {
        let offline = view.active_nodes().into_iter().filter(|node| !node.online);
        let ClusterView { catalogue, evidence, conditions, .. } = view;
        let mut worst: Vec<_> = conditions
            .unhealthy()
            .filter_map(|(id, state)| Some((catalogue.volume(id)?, state)))
            .collect();
        keep_first(&mut worst, UNHEALTHY_MAX, |&(volume, state)| {
            (state != HealthState::InDanger, state != HealthState::Degraded, &volume.name)
        });
        let unhealthy = worst.iter().map(|(volume, _)| UnhealthyVolume {
            name: volume.shown_name(),
            health: conditions.health(volume.id),
        });
        let failed = conditions.iter().filter(|it| it.cause == Cause::DiskFailed);
        let mut volumes: Vec<_> = catalogue.volumes().filter(|it| has_health(it)).collect();
        let summary = HealthSummary {
            at_ms: evidence.now_ms,
            volumes: conditions.counts(volumes.len() as u64),
            unhealthy: unhealthy.collect(),
            node_count: catalogue.all_nodes().count() as u64,
            offline_nodes: offline.map(|node| node.name).collect(),
            disk_count: catalogue.drives().count() as u64,
            failed_disks: failed.map(|it| it.subject.name.clone()).collect(),
            stale: evidence.why_outdated(),
            conditions: conditions.listed(),
            condition_count: conditions.iter().count() as u64,
        };
        volumes.retain(|volume| !volume.is_retained());
        keep_first(&mut volumes, LISTED_MAX, |&volume| &volume.name);
        Self {
            summary,
            conditions,
            worst: worst.iter().map(|(volume, _)| volume.id).collect(),
            first_by_name: volumes.iter().map(|volume| volume.id).collect(),
        }
    }
}

/// Sorts the `count` lowest items and drops the others, without sorting those.
fn keep_first<T, K: Ord>(items: &mut Vec<T>, count: usize, key: impl Fn(&T) -> K + Copy) {
    if items.len() > count {
        items.select_nth_unstable_by_key(count, key);
        items.truncate(count);
    }
    items.sort_unstable_by_key(key);
}
