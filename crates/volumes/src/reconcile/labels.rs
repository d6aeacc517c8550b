//! Carries out the action that [`label_action`] chooses for the label of each local replica.

use super::Reconciler;
use holdfast_engine::runtime::{DiskStatus, ShardStatus};
use holdfast_meta::{Catalogue, Command, DiskSpec, Incarnation, LabelReport};
use holdfast_reconcile::{LabelAction, label_action};
use holdfast_types::{Generation, HistoryId, NodeId, ReplicaId};
use std::collections::BTreeMap;

/// The catalogue state for which each replica has reported its label, so that it reports only once.
pub(super) type ReportedLabels = BTreeMap<ReplicaId, CatalogueState>;

/// Identifies a volume's replica set in the catalogue, and the owner of the replica's disk.
type CatalogueState = (Option<Incarnation>, Generation, HistoryId, Option<NodeId>);

impl Reconciler {
    /// Reports or updates the local replicas' labels. Returns `false` if the metadata group was
    /// needed but unavailable.
    pub(super) async fn update_label(
        &mut self,
        catalogue: &Catalogue,
        status: &ShardStatus,
    ) -> bool {
        let incarnation = self.cluster.meta.status().incarnation;
        for disk in status.disks.iter().filter(|disk| disk.failure.is_none()) {
            let mut label_reports = Vec::new();
            for held in &disk.replicas {
                let Some(stripe) = catalogue.stripe(held.stripe) else {
                    self.delete_forgotten_view(disk.disk, held);
                    continue;
                };
                match label_action(catalogue, stripe, held, incarnation) {
                    Some(LabelAction::Report(report)) => {
                        let owner = catalogue.part(disk.disk).map(|known| known.drive.node);
                        let restored = stripe.unconfirmed.as_ref().map(|it| it.incarnation);
                        let state = (restored, stripe.set.generation, stripe.history, owner);
                        if self.reported_labels.get(&held.replica) != Some(&state) {
                            // Correct the catalogue before reporting the label. The report may
                            // confirm the volume, and the catalogue then ignores such corrections.
                            // The first engine must also know whether to check the snapshots.
                            if !self.restore_lineage(catalogue, &report).await
                                || !self
                                    .search_for_snapshots(
                                        catalogue,
                                        stripe,
                                        disk.disk,
                                        held.replica,
                                    )
                                    .await
                            {
                                return false;
                            }
                            label_reports.push((report, state));
                        }
                    }
                    Some(LabelAction::Write(label)) => {
                        let (copy, bytes) = ((held.stripe, held.replica), label.to_bytes().into());
                        let written = self.cluster.shard.set_replica_label(disk.disk, copy, bytes);
                        if let Err(error) = written.await {
                            tracing::debug!(volume = %held.stripe, %error, "cannot write the replica's label yet");
                        }
                    }
                    None => {}
                }
            }
            if !label_reports.is_empty() && !self.report_label(disk, label_reports).await {
                return false;
            }
        }
        true
    }

    async fn report_label(
        &mut self,
        disk: &DiskStatus,
        label_reports: Vec<(LabelReport, CatalogueState)>,
    ) -> bool {
        let known = DiskSpec {
            id: disk.disk,
            node: self.cluster.me.id,
            path: disk.label.clone(),
            capacity_bytes: self
                .disks
                .capacity_and_open_time(disk.disk.drive())
                .map_or(0, |(capacity, _)| capacity),
        };
        let reported = label_reports
            .iter()
            .map(|(report, state)| (report.replica, *state))
            .collect::<Vec<_>>();
        let replicas = label_reports.into_iter().map(|(report, _)| report).collect();
        let answered = self.propose(Command::ReportReplicas { disk: known, replicas }).await;
        if answered {
            self.reported_labels.extend(reported);
        }
        answered
    }
}
