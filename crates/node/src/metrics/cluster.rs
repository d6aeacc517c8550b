//! The series about the whole cluster: what `holdfast status` shows of nodes and volumes.

use super::text::{MetricKind, MetricsPage};
use holdfast_api::types::{HealthState, NodeStatus, VolumePhase, VolumeStatus};
use std::time::Instant;

/// The values of `holdfast_volume_health` are indexes into this list.
const HEALTH: [HealthState; 4] =
    [HealthState::Healthy, HealthState::Rebuilding, HealthState::Degraded, HealthState::InDanger];

/// The cluster's nodes and volumes at one moment.
pub(crate) struct Survey {
    taken: Instant,
    nodes: Vec<NodeStatus>,
    volumes: Vec<SurveyedVolume>,
}

struct SurveyedVolume {
    name: String,
    health: HealthState,
    size_bytes: u64,
    /// The estimate for its largest replica; absent if no replica's node responded.
    used_bytes: Option<u64>,
    /// It is attached, but no engine serves it.
    is_unavailable: bool,
}

impl Survey {
    /// Volumes that are being deleted are left out, because they lose their replicas on purpose.
    pub(crate) fn new(nodes: Vec<NodeStatus>, volumes: Vec<VolumeStatus>) -> Self {
        let active = volumes.into_iter().filter(|volume| volume.phase == VolumePhase::Active);
        let volumes = active.map(|volume| SurveyedVolume {
            health: volume.health.state,
            size_bytes: volume.size_bytes,
            used_bytes: volume.replicas.iter().filter_map(|replica| replica.used_bytes).max(),
            is_unavailable: volume.attached.is_some() && volume.state != "serving",
            name: volume.name,
        });
        Self { taken: Instant::now(), nodes, volumes: volumes.collect() }
    }

    pub(super) fn write(&self, page: &mut MetricsPage) {
        self.each_volume(page);
        self.each_node(page);
        let help = "Volumes in the cluster, by health.";
        let mut family = page.family("holdfast_cluster_volumes", MetricKind::Gauge, help);
        for health in HEALTH {
            let count = self.volumes.iter().filter(|volume| volume.health == health).count();
            family.add(&[("health", health.as_str())], count);
        }
        let help = "Total size of the cluster's volumes, without replication.";
        page.family("holdfast_cluster_provisioned_bytes", MetricKind::Gauge, help)
            .add(&[], self.volumes.iter().map(|it| u128::from(it.size_bytes)).sum::<u128>());
        let help = "Age of the series about the whole cluster.";
        page.family("holdfast_cluster_survey_age_seconds", MetricKind::Gauge, help)
            .add(&[], self.taken.elapsed().as_secs());
    }

    fn each_volume(&self, page: &mut MetricsPage) {
        type Value<'a> = &'a dyn Fn(&SurveyedVolume) -> Option<u64>;
        let each: [(&str, &str, Value<'_>); 3] = [
            (
                "holdfast_volume_health",
                "Health of a volume: 0 healthy, 1 rebuilding, 2 degraded, 3 in danger.",
                &|volume| HEALTH.iter().position(|it| *it == volume.health).map(|at| at as u64),
            ),
            (
                "holdfast_volume_used_bytes",
                "Estimated disk space of a volume's largest replica.",
                &|volume| volume.used_bytes,
            ),
            (
                "holdfast_volume_unavailable",
                "1 if a volume is attached but is not being served; absent otherwise.",
                &|volume| volume.is_unavailable.then_some(1),
            ),
        ];
        for (metric, help, value) in each {
            let mut family = page.family(metric, MetricKind::Gauge, help);
            for volume in &self.volumes {
                value(volume)
                    .into_iter()
                    .for_each(|it| family.add(&[("volume", &volume.name)], it));
            }
        }
    }

    fn each_node(&self, page: &mut MetricsPage) {
        let help = "1 if a node of the cluster responds to this node, else 0.";
        let mut family = page.family("holdfast_node_online", MetricKind::Gauge, help);
        for node in &self.nodes {
            family.add(&[("peer", &node.name)], u8::from(node.online));
        }
        let help = "1 if a node cannot take part in the metadata group, or could not after a restart, else 0.";
        let mut family = page.family("holdfast_node_metadata_fault", MetricKind::Gauge, help);
        for node in &self.nodes {
            family.add(&[("peer", &node.name)], u8::from(node.metadata_fault.is_some()));
        }
    }
}
