//! The series about the whole cluster: what `holdfast status` shows of nodes and volumes.

use super::text::{MetricKind, MetricsPage};
use crate::diagnostics::diagnosis::Conditions;
use holdfast_api::types::{Cause, HealthState, NodeStatus};
use holdfast_types::VolumeId;
use std::{collections::BTreeMap, time::Instant};

/// The values of `holdfast_volume_health` are indexes into this list.
const HEALTH: [HealthState; 4] =
    [HealthState::Healthy, HealthState::Rebuilding, HealthState::Degraded, HealthState::InDanger];

/// The cluster's nodes and volumes at one moment.
pub(crate) struct Survey {
    taken: Instant,
    nodes: Vec<NodeStatus>,
    volumes: Vec<SurveyedVolume>,
    /// The used bytes of each volume in the trash.
    trash: Vec<u64>,
    conditions: Conditions,
}

pub(crate) struct SurveyedVolume {
    pub(crate) id: VolumeId,
    pub(crate) name: String,
    pub(crate) size_bytes: u64,
    /// The space of the volume's largest replica; absent if no replica's node responded.
    pub(crate) used_bytes: Option<u64>,
}

impl Survey {
    pub(crate) fn new(
        nodes: Vec<NodeStatus>,
        volumes: Vec<SurveyedVolume>,
        trash: Vec<u64>,
        conditions: Conditions,
    ) -> Self {
        Self { taken: Instant::now(), nodes, volumes, trash, conditions }
    }

    pub(super) fn write(&self, page: &mut MetricsPage) {
        self.count_conditions(page);
        self.each_volume(page);
        self.each_node(page);
        let help = "Volumes in the cluster, by health.";
        let mut family = page.family("holdfast_cluster_volumes", MetricKind::Gauge, help);
        for health in HEALTH {
            let count = self
                .volumes
                .iter()
                .filter(|volume| self.conditions.state(volume.id) == health)
                .count();
            family.add(&[("health", health.as_str())], count);
        }
        let help = "Total size of the cluster's volumes, without replication.";
        page.family("holdfast_cluster_provisioned_bytes", MetricKind::Gauge, help)
            .add(&[], self.volumes.iter().map(|it| u128::from(it.size_bytes)).sum::<u128>());
        let help = "Deleted volumes that can be undeleted.";
        page.family("holdfast_cluster_trash_volumes", MetricKind::Gauge, help)
            .add(&[], self.trash.len());
        let help = "Data of the volumes in the trash, with snapshots and without replication.";
        page.family("holdfast_cluster_trash_bytes", MetricKind::Gauge, help)
            .add(&[], self.trash.iter().sum::<u64>());
        let help = "Age of the series about the whole cluster.";
        page.family("holdfast_cluster_survey_age_seconds", MetricKind::Gauge, help)
            .add(&[], self.taken.elapsed().as_secs());
    }

    fn count_conditions(&self, page: &mut MetricsPage) {
        let mut counts = BTreeMap::<_, u64>::new();
        for it in self.conditions.iter() {
            *counts.entry((it.cause, it.severity, it.subject.kind)).or_default() += 1;
        }
        let help =
            "Current conditions, by cause, severity and kind of subject; absent if there are none.";
        let mut family = page.family("holdfast_conditions", MetricKind::Gauge, help);
        for ((cause, severity, kind), count) in counts {
            let (cause, severity, kind) =
                (cause.to_string(), severity.to_string(), kind.to_string());
            family.add(&[("cause", &cause), ("severity", &severity), ("kind", &kind)], count);
        }
    }

    fn each_volume(&self, page: &mut MetricsPage) {
        type Value<'a> = &'a dyn Fn(&SurveyedVolume) -> Option<u64>;
        let each: [(&str, &str, Value<'_>); 3] = [
            (
                "holdfast_volume_health",
                "Health of a volume: 0 healthy, 1 rebuilding, 2 degraded, 3 in danger.",
                &|volume| {
                    HEALTH
                        .iter()
                        .position(|it| *it == self.conditions.state(volume.id))
                        .map(|at| at as u64)
                },
            ),
            (
                "holdfast_volume_used_bytes",
                "Disk space of a volume's largest replica, including snapshots.",
                &|volume| volume.used_bytes,
            ),
            (
                "holdfast_volume_unavailable",
                "1 if a volume is attached but is not being served; absent otherwise.",
                &|volume| {
                    let mut causes = self.conditions.of_volume(volume.id).map(|it| it.cause);
                    causes
                        .any(|it| matches!(it, Cause::NotServing | Cause::KeyUnavailable))
                        .then_some(1)
                },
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
