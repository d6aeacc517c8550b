//! The series about the whole cluster: what `holdfast status` shows of nodes and volumes.

use super::{Gauge, MetricsPage};
use crate::{
    diagnostics::diagnosis::Conditions,
    view::{ClusterView, has_health},
};
use holdfast_api::types::{Cause, HealthState, NodeStatus};
use holdfast_local::space::SpaceReport;
use holdfast_meta::Catalogue;
use holdfast_types::ReplicaId;
use holdfast_volumes::trash::api::used_bytes;
use std::{collections::BTreeMap, sync::Arc, time::Instant};

/// The values of `holdfast_volume_health` are indexes into this list.
const HEALTH: [HealthState; 4] =
    [HealthState::Healthy, HealthState::Rebuilding, HealthState::Degraded, HealthState::InDanger];

/// The cluster's nodes and volumes at one moment.
pub(crate) struct Survey {
    taken: Instant,
    nodes: Vec<NodeStatus>,
    catalogue: Arc<Catalogue>,
    /// The space of each replica whose node has responded.
    used: BTreeMap<ReplicaId, u64>,
    conditions: Conditions,
}

impl Survey {
    pub(crate) fn new(
        view: &ClusterView,
        spaces: Vec<SpaceReport>,
        conditions: Conditions,
    ) -> Self {
        let used = spaces.into_iter().flat_map(|space| space.replicas).collect();
        let (nodes, catalogue) = (view.active_nodes(), view.catalogue.clone());
        Self { taken: Instant::now(), nodes, catalogue, used, conditions }
    }

    pub(super) fn write(&self, page: &mut MetricsPage) {
        self.count_conditions(page);
        let all = || self.catalogue.volumes().filter(|it| has_health(it));
        let mut volumes = page.table(all(), |it| [("volume", it.shown_name())]);
        let help = "Health of a volume: 0 healthy, 1 rebuilding, 2 degraded, 3 in danger.";
        volumes.sparse("holdfast_volume_health", Gauge, help, |volume| {
            HEALTH.iter().position(|it| *it == self.conditions.state(volume.id))
        });
        let help = "Disk space of a volume's largest replica, including snapshots.";
        volumes.sparse("holdfast_volume_used_bytes", Gauge, help, |it| used_bytes(it, &self.used));
        let help = "1 if a volume is attached but is not being served; absent otherwise.";
        volumes.sparse("holdfast_volume_unavailable", Gauge, help, |volume| {
            let mut causes = self.conditions.of_volume(volume.id).map(|it| it.cause);
            causes.any(|it| matches!(it, Cause::NotServing | Cause::KeyUnavailable)).then_some(1)
        });
        self.each_node(page);
        let mut family =
            page.gauge("holdfast_cluster_volumes", "Volumes in the cluster, by health.");
        for health in HEALTH {
            let count = all().filter(|it| self.conditions.state(it.id) == health).count();
            family.add(&[("health", health.as_str())], count);
        }
        let help = "Total size of the cluster's volumes, without replication.";
        let provisioned: u128 = all().map(|it| u128::from(it.size_bytes)).sum();
        page.gauge("holdfast_cluster_provisioned_bytes", help).add(&[], provisioned);
        let help = "Deleted volumes that can be undeleted.";
        page.gauge("holdfast_cluster_trash_volumes", help).add(&[], self.catalogue.trash().count());
        let help = "Data of the volumes in the trash, with snapshots and without replication.";
        let trash: u64 = self.catalogue.trash().filter_map(|it| used_bytes(it, &self.used)).sum();
        page.gauge("holdfast_cluster_trash_bytes", help).add(&[], trash);
        let help = "Age of the series about the whole cluster.";
        let age_s = self.taken.elapsed().as_secs();
        page.gauge("holdfast_cluster_survey_age_seconds", help).add(&[], age_s);
    }

    fn count_conditions(&self, page: &mut MetricsPage) {
        let mut counts = BTreeMap::<_, u64>::new();
        for it in self.conditions.iter() {
            *counts.entry((it.cause, it.severity, it.subject.kind)).or_default() += 1;
        }
        let mut counts = page.table(counts, |((cause, severity, kind), _)| {
            [
                ("cause", cause.to_string()),
                ("severity", severity.to_string()),
                ("kind", kind.to_string()),
            ]
        });
        let help =
            "Current conditions, by cause, severity and kind of subject; absent if there are none.";
        counts.gauge("holdfast_conditions", help, |(_, count)| *count);
    }

    fn each_node(&self, page: &mut MetricsPage) {
        let mut nodes = page.table(&self.nodes, |it| [("peer", it.name.clone())]);
        let help = "1 if a node of the cluster responds to this node, else 0.";
        nodes.gauge("holdfast_node_online", help, |it| u8::from(it.online));
        let help = "1 if a node cannot take part in the metadata group, or could not after a restart, else 0.";
        nodes.gauge("holdfast_node_metadata_fault", help, |it| {
            u8::from(it.metadata_fault.is_some())
        });
    }
}
