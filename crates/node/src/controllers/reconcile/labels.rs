//! Replicas remember what the catalogue says of their volume, for the day on which it is lost; and they remind
//! one that was brought back and may be older than they are.

use super::Reconciler;
use holdfast_engine::runtime::{DiskStatus, ShardStatus};
use holdfast_meta::{
    Catalogue, Command, DiskSpec, Incarnation, LabelReport, LifecyclePhase, ReplicaLabel, Volume,
};
use holdfast_replica::VolumeReport;
use holdfast_types::{Generation, HistoryId, NodeId, ReplicaId};
use std::collections::BTreeMap;

/// Of which state of their volumes replicas have said already what they remember: it is said once.
pub(super) type ReportedLabels = BTreeMap<ReplicaId, CatalogueState>;

/// The set that a volume has in the catalogue, and the node that the replica's disk belongs to there.
type CatalogueState = (Incarnation, Generation, HistoryId, Option<NodeId>);

/// What a replica says of itself.
pub(crate) fn label_report(held: &VolumeReport) -> LabelReport {
    LabelReport {
        volume: held.volume,
        replica: held.replica,
        history: held.history,
        promised: held.promised,
        blocks: held.blocks,
        replica_label: ReplicaLabel::from_bytes(&held.replica_label),
    }
}

/// What is to be kept with a replica, unless it has that already. One of a later time is left alone: after a
/// start this node's catalogue may be behind.
fn pending_label(
    catalogue: &Catalogue,
    volume: &Volume,
    held: &VolumeReport,
    incarnation: Incarnation,
) -> Option<Vec<u8>> {
    let replica_label = ReplicaLabel::of(catalogue, volume, incarnation)?;
    let bytes = replica_label.to_bytes();
    if *held.replica_label == *bytes {
        return None;
    }
    let later = ReplicaLabel::from_bytes(&held.replica_label)
        .is_some_and(|known| known.rank() > replica_label.rank());
    (!later).then_some(bytes)
}

impl Reconciler {
    /// Whether the metadata group answered, or was not needed.
    pub(super) async fn update_label(
        &mut self,
        catalogue: &Catalogue,
        status: &ShardStatus,
    ) -> bool {
        let incarnation = self.cluster.meta.status().incarnation;
        for disk in status.disks.iter().filter(|disk| disk.failure.is_none()) {
            let mut reminders = Vec::new();
            for held in &disk.replicas {
                let Some(volume) = catalogue.volume(held.volume) else { continue };
                if volume.phase != LifecyclePhase::Active {
                    continue;
                }
                if let Some(doubt) = catalogue.unconfirmed_volume(volume.id) {
                    let owner = catalogue.disk(disk.disk).map(|known| known.node);
                    let state = (doubt.incarnation, volume.set.generation, volume.history, owner);
                    if !doubt.reported.contains(&held.replica)
                        && self.reported_labels.get(&held.replica) != Some(&state)
                    {
                        reminders.push((label_report(held), state));
                    }
                    continue;
                }
                let is_it = volume.set.all().any(|copy| copy.replica == held.replica);
                if let Some(replica_label) =
                    pending_label(catalogue, volume, held, incarnation).filter(|_| is_it)
                {
                    let copy = (held.volume, held.replica);
                    if let Err(error) = self
                        .cluster
                        .shard
                        .set_replica_label(disk.disk, copy, replica_label.into())
                        .await
                    {
                        tracing::debug!(volume = %held.volume, %error, "cannot write the replica's label yet");
                    }
                }
            }
            if !reminders.is_empty() && !self.report_label(disk, reminders).await {
                return false;
            }
        }
        true
    }

    async fn report_label(
        &mut self,
        disk: &DiskStatus,
        reminders: Vec<(LabelReport, CatalogueState)>,
    ) -> bool {
        let known = DiskSpec {
            id: disk.disk,
            node: self.cluster.me.id,
            path: disk.label.clone(),
            capacity_bytes: self
                .disks
                .capacity_and_open_time(disk.disk)
                .map_or(0, |(capacity, _)| capacity),
        };
        let said = reminders.iter().map(|(said, state)| (said.replica, *state)).collect::<Vec<_>>();
        let replicas = reminders.into_iter().map(|(said, _)| said).collect();
        let answered = self.propose(Command::ReportReplicas { disk: known, replicas }).await;
        if answered {
            self.reported_labels.extend(said);
        }
        answered
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{VOLUME, alone, copy};
    use super::*;
    use holdfast_types::{ClusterId, Epoch, Lsn};
    use std::sync::Arc;

    fn report(volume: &Volume) -> VolumeReport {
        VolumeReport {
            volume: VOLUME,
            replica: copy(1).replica,
            history: volume.history,
            blocks: 1,
            promised: Epoch::ZERO,
            last_lsn: Lsn::ZERO,
            durable_lsn: Lsn::ZERO,
            commit_lsn: Lsn::ZERO,
            applied_lsn: Lsn::ZERO,
            fetched_lsn: Lsn::ZERO,
            epochs: Vec::new(),
            suspect: false,
            map_lost: false,
            floored: true,
            heard: Epoch::ZERO,
            replica_label: Arc::default(),
            encrypted: false,
        }
    }

    #[test]
    fn a_replica_is_told_what_is_new_and_nothing_of_the_past() {
        let mut catalogue = alone();
        catalogue.apply(&Command::InitCluster { cluster: ClusterId::from_u128(1) }).unwrap();
        let volume = catalogue.volume(VOLUME).unwrap();
        let mut held = report(volume);
        let first = pending_label(&catalogue, volume, &held, Incarnation::FIRST).unwrap();
        let replica_label = ReplicaLabel::from_bytes(&first).unwrap();
        assert_eq!(replica_label.set.members[0], copy(1));
        held.replica_label = first.into();
        assert_eq!(pending_label(&catalogue, volume, &held, Incarnation::FIRST), None, "it knows");
        assert_eq!(label_report(&held).replica_label, Some(replica_label.clone()));
        // Of a set that this node has not heard of yet, or of a later group.
        let generation = replica_label.set.generation.next();
        let mut ahead = replica_label.clone();
        ahead.set.generation = generation;
        held.replica_label = ahead.to_bytes().into();
        assert_eq!(pending_label(&catalogue, volume, &held, Incarnation::FIRST), None);
        assert!(pending_label(&catalogue, volume, &held, Incarnation(1)).is_some());
    }
}
