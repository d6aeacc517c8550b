//! Computes the health of all volumes from the catalogue and the nodes' exceptions.

use super::activity::LISTED_MAX;
use crate::{
    api::{
        health::{ReplicaFacts, assess},
        view::stale_reason,
    },
    clock,
    cluster::{REPORT_MAX, Scope, name_of},
    context::NodeContext,
    diagnostics::exceptions_from_report,
    peer::{DiagnosticsQuery, DiagnosticsResponse, Exceptions, QueryError},
};
use futures_util::future::join_all;
use holdfast_api::types::{
    Health, HealthCounts, HealthState, HealthSummary, ReplicaStatus, UnhealthyVolume,
};
use holdfast_meta::{Catalogue, LifecyclePhase, ReplicaMember, Volume};
use holdfast_types::{DiskId, NodeId, ReplicaId, VolumeId};
use std::collections::{BTreeMap, BTreeSet};

/// The most volumes that the summary lists with a reason.
const UNHEALTHY_MAX: usize = 100;

/// The health of the cluster at one moment.
pub(super) struct ClusterHealth {
    pub(super) summary: HealthSummary,
    unhealthy: BTreeMap<VolumeId, HealthState>,
    /// The volumes of [`HealthSummary::unhealthy`].
    pub(super) worst: Vec<VolumeId>,
    /// The attached volumes whose node responds and does not serve them.
    pub(super) not_serving: BTreeSet<VolumeId>,
    /// The volumes with which a list of activity is filled up.
    pub(super) first_by_name: Vec<VolumeId>,
}

/// The exceptions of all nodes.
#[derive(Default)]
struct Deviations {
    offline: BTreeSet<NodeId>,
    open_disks: BTreeSet<DiskId>,
    failed_disks: BTreeSet<DiskId>,
    absent: BTreeSet<ReplicaId>,
    suspect: BTreeSet<ReplicaId>,
    lagging: BTreeMap<ReplicaId, String>,
    not_serving: BTreeSet<VolumeId>,
}

impl ClusterHealth {
    pub(super) async fn collect(member: &NodeContext) -> Self {
        let catalogue = member.catalogue();
        let asked = catalogue.nodes().map(|node| exceptions(member, &catalogue, node.id));
        let mut found = Deviations::default();
        for (node, exceptions) in join_all(asked.collect::<Vec<_>>()).await {
            found.add(node, exceptions);
        }
        let active = || {
            catalogue.volumes().filter(|it| it.phase == LifecyclePhase::Active && !it.is_internal())
        };
        let (mut counts, mut unhealthy) = (HealthCounts::default(), Vec::new());
        // After a node failure, thousands of volumes are in the same few situations.
        let (mut known, all_agree) = (BTreeMap::new(), found.is_empty());
        for volume in active() {
            let state = match all_agree && volume.set.members.len() >= volume.replicas.into() {
                true => HealthState::Healthy,
                false => {
                    let states: Vec<_> = found.states(volume).map(|it| (it.1, it.2)).collect();
                    let state = || found.health(member, volume).state;
                    *known.entry((volume.replicas, states)).or_insert_with(state)
                }
            };
            let (count, rank) = match state {
                HealthState::InDanger => (&mut counts.in_danger, Some(0)),
                HealthState::Degraded | HealthState::Unknown => (&mut counts.degraded, Some(1)),
                HealthState::Rebuilding => (&mut counts.rebuilding, Some(2)),
                HealthState::Healthy => (&mut counts.healthy, None),
            };
            *count += 1;
            unhealthy.extend(rank.map(|rank| (rank, volume, state)));
        }
        let states = unhealthy.iter().map(|(_, volume, state)| (volume.id, *state)).collect();
        keep_first(&mut unhealthy, UNHEALTHY_MAX, |&(rank, volume, _)| (rank, &volume.name));
        let mut by_name: Vec<&Volume> = active().filter(|volume| !volume.is_retained()).collect();
        keep_first(&mut by_name, LISTED_MAX, |&volume| &volume.name);
        let listed = unhealthy.iter().map(|(_, volume, _)| UnhealthyVolume {
            name: shown_name(volume),
            health: found.health(member, volume),
        });
        let failed_disks = catalogue.disks().filter(|disk| {
            let is_missing =
                !found.offline.contains(&disk.node) && !found.open_disks.contains(&disk.id);
            is_missing || found.failed_disks.contains(&disk.id)
        });
        let mut offline_nodes: Vec<_> =
            found.offline.iter().map(|it| name_of(member, *it)).collect();
        offline_nodes.sort();
        let summary = HealthSummary {
            at_ms: clock::now().as_millis() as u64,
            volumes: counts,
            unhealthy: listed.collect(),
            node_count: catalogue.nodes().count() as u64,
            offline_nodes,
            disk_count: catalogue.disks().count() as u64,
            failed_disks: failed_disks.map(|disk| disk.id.to_string()).collect(),
            stale: stale_reason(&member.meta.status()),
        };
        Self {
            summary,
            unhealthy: states,
            worst: unhealthy.iter().map(|(_, volume, _)| volume.id).collect(),
            not_serving: found.not_serving,
            first_by_name: by_name.iter().map(|volume| volume.id).collect(),
        }
    }

    pub(super) fn of(&self, volume: VolumeId) -> HealthState {
        self.unhealthy.get(&volume).copied().unwrap_or(HealthState::Healthy)
    }
}

/// Another volume may have the name of a retained one.
pub(super) fn shown_name(volume: &Volume) -> String {
    if volume.is_retained() { volume.id.to_string() } else { volume.name.to_string() }
}

/// Sorts the `count` lowest items and drops the others, without sorting those.
fn keep_first<T, K: Ord>(items: &mut Vec<T>, count: usize, key: impl Fn(&T) -> K + Copy) {
    if items.len() > count {
        items.select_nth_unstable_by_key(count, key);
        items.truncate(count);
    }
    items.sort_unstable_by_key(key);
}

/// A node's exceptions, or `None` if it does not respond.
async fn exceptions(
    member: &NodeContext,
    catalogue: &Catalogue,
    node: NodeId,
) -> (NodeId, Option<Exceptions>) {
    let found = match super::ask(member, node, DiagnosticsQuery::Exceptions, REPORT_MAX).await {
        Ok(DiagnosticsResponse::Exceptions(exceptions)) => Some(exceptions),
        Err(QueryError::Unsupported(_)) => {
            let reports = member.reports(&Scope::everything([node])).await;
            reports.get(&node).map(|report| exceptions_from_report(catalogue, node, report))
        }
        _ => None,
    };
    (node, found)
}

impl Deviations {
    fn add(&mut self, node: NodeId, exceptions: Option<Exceptions>) {
        let Some(Exceptions { disks, absent, suspect, lagging, not_serving }) = exceptions else {
            self.offline.insert(node);
            return;
        };
        self.open_disks.extend(disks.iter().map(|(disk, _)| disk));
        self.failed_disks.extend(disks.iter().filter(|(_, failed)| *failed).map(|(disk, _)| disk));
        self.absent.extend(absent);
        self.suspect.extend(suspect);
        self.lagging.extend(lagging);
        self.not_serving.extend(not_serving);
    }

    /// Whether every replica in the catalogue is present and in sync.
    fn is_empty(&self) -> bool {
        self.offline.is_empty()
            && self.failed_disks.is_empty()
            && self.absent.is_empty()
            && self.suspect.is_empty()
            && self.lagging.is_empty()
    }

    /// Each replica of `volume`, with whether it votes and with its state.
    fn states<'a>(
        &'a self,
        volume: &'a Volume,
    ) -> impl Iterator<Item = (&'a ReplicaMember, bool, &'a str)> {
        let is_served = volume.attached.is_some_and(|attached| {
            !self.offline.contains(&attached.node) && !self.not_serving.contains(&volume.id)
        });
        volume.set.all().enumerate().map(move |(at, replica)| {
            let node_answered = !self.offline.contains(&replica.node);
            let lagging = self.lagging.get(&replica.replica);
            let facts = ReplicaFacts {
                node_answered,
                on_failed_disk: self.failed_disks.contains(&replica.disk),
                ready: replica.ready,
                held: node_answered && !self.absent.contains(&replica.replica),
                suspect: self.suspect.contains(&replica.replica),
                deleting: false,
                engine_state: is_served.then(|| lagging.map_or("streaming", String::as_str)),
            };
            (replica, at < volume.set.members.len(), facts.state())
        })
    }

    fn health(&self, member: &NodeContext, volume: &Volume) -> Health {
        let replicas = self.states(volume).map(|(replica, voter, state)| ReplicaStatus {
            node: name_of(member, replica.node),
            disk: replica.disk.to_string(),
            voter,
            state: state.to_owned(),
            ..ReplicaStatus::default()
        });
        let failed: Vec<String> = self.failed_disks.iter().map(ToString::to_string).collect();
        assess(&shown_name(volume), &replicas.collect::<Vec<_>>(), volume.replicas.into(), &failed)
    }
}
