//! Carries out the action that [`label_action`] chooses for the label of each local replica.

use super::{Reconciler, gate::Candidate};
use crate::registration::disk_spec;
use holdfast_engine::runtime::{DiskStatus, ShardStatus};
use holdfast_meta::{Catalogue, Command, Incarnation, LabelReport, ReplicaLabel, StripeRef};
use holdfast_reconcile::{LabelAction, label_action};
use holdfast_replica::VolumeReport;
use holdfast_types::{DiskId, Generation, HistoryId, NodeId, ReplicaId};
use std::collections::BTreeMap;

/// The catalogue state for which each replica has reported its label, so that it reports only once.
pub(super) type ReportedLabels = BTreeMap<ReplicaId, CatalogueState>;

/// Identifies a volume's replica set in the catalogue, and the owner of the replica's disk.
type CatalogueState = (Option<Incarnation>, Generation, HistoryId, Option<NodeId>);

enum Step<'a> {
    /// The replica is the view of a snapshot that a recovery has forgotten.
    Discard,
    Write(Vec<u8>),
    Report(StripeRef<'a>, Box<LabelReport>, CatalogueState),
}

impl Reconciler {
    /// Reports or updates the local replicas' labels. Returns `false` if the metadata group was
    /// needed but unavailable.
    pub(super) async fn update_labels(
        &mut self,
        catalogue: &Catalogue,
        status: &ShardStatus,
    ) -> bool {
        let incarnation = self.cluster.meta.status().incarnation;
        for DiskStatus { disk, label, replicas, .. } in
            status.disks.iter().filter(|it| it.failure.is_none())
        {
            let (disk, mut reports, mut states) = (*disk, Vec::new(), Vec::new());
            for held in replicas {
                match self.plan_label(catalogue, disk, held, incarnation) {
                    Some(Step::Discard) => self.discard(Candidate::of(disk, held)),
                    Some(Step::Write(bytes)) => {
                        let (shard, copy) = (&self.cluster.shard, (held.stripe, held.replica));
                        if let Err(error) = shard.set_replica_label(disk, copy, bytes.into()).await
                        {
                            tracing::debug!(volume = %held.stripe, %error, "cannot write the replica's label yet");
                        }
                    }
                    Some(Step::Report(stripe, report, state)) => {
                        // Correct the catalogue before reporting the label. The report may confirm
                        // the volume, and the catalogue then ignores such corrections. The first
                        // engine must also know whether to check the snapshots.
                        if !self.restore_lineage(catalogue, &report).await
                            || !self
                                .search_for_snapshots(catalogue, stripe, disk, held.replica)
                                .await
                        {
                            return false;
                        }
                        states.push((report.replica, state));
                        reports.push(*report);
                    }
                    None => {}
                }
            }
            if !reports.is_empty() {
                let disk = disk_spec(&self.cluster, &self.disks, disk, label);
                if !self.propose(Command::ReportReplicas { disk, replicas: reports }).await {
                    return false;
                }
                self.reported_labels.extend(states);
            }
        }
        true
    }

    fn plan_label<'a>(
        &self,
        catalogue: &'a Catalogue,
        disk: DiskId,
        held: &VolumeReport,
        incarnation: Incarnation,
    ) -> Option<Step<'a>> {
        let Some(stripe) = catalogue.stripe(held.stripe) else {
            let label = ReplicaLabel::from_bytes(&held.replica_label)?;
            let is_forgotten = label.incarnation < self.cluster.last_gap();
            return (label.name.is_snapshot_view() && is_forgotten).then_some(Step::Discard);
        };
        let report = match label_action(catalogue, stripe, held, incarnation)? {
            LabelAction::Write(label) => return Some(Step::Write(label.to_bytes())),
            LabelAction::Report(report) => report,
        };
        let owner = catalogue.part(disk).map(|known| known.drive.node);
        let restored = stripe.unconfirmed.as_ref().map(|it| it.incarnation);
        let state = (restored, stripe.set.generation, stripe.history, owner);
        let is_reported = self.reported_labels.get(&held.replica) == Some(&state);
        (!is_reported).then(|| Step::Report(stripe, Box::new(report), state))
    }
}
