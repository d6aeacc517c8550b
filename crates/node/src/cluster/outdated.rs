//! Finds out whether the catalogue is older than this node's disks, and tells the cluster (ADR 0102).

use super::{Cluster, PROPOSE_MAX};
use crate::clock::now_ms;
use holdfast_engine::runtime::ShardStatus;
use holdfast_meta::{
    Catalogue, Command, FeatureLevel, Incarnation, LabelReport, NewerReplica, ProgressChange,
    ProposeError,
};
use holdfast_reconcile::label_report;
use holdfast_types::{Epoch, Lsn, ReplicaId, SnapshotId, VolumeId};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock},
};

/// The replicas in one command, which keeps it below the size limit.
const REPLICAS_MAX: usize = 512;
/// The most orphans that a node names in its vitals.
const ORPHANS_NAMED_MAX: usize = 10;

#[derive(Default)]
pub(super) struct CatalogueCheck {
    /// The node's own catalogue at its start, and whether a label was newer than it.
    at_start: OnceLock<(Arc<Catalogue>, bool)>,
    /// The replicas that this process has reported. The lock is held during a report.
    reported: tokio::sync::Mutex<BTreeSet<ReplicaId>>,
    /// The names of the volumes that are on this node's disks, but not in the catalogue.
    orphans: Mutex<BTreeMap<VolumeId, String>>,
}

impl Cluster {
    /// See [`Catalogue::last_gap`].
    pub(crate) fn last_gap(&self) -> Incarnation {
        self.catalogue().last_gap(self.meta.status().incarnation)
    }

    pub(super) fn note_catalogue_at_start(&self, status: &ShardStatus) {
        let (catalogue, incarnation) = (self.catalogue(), self.meta.status().incarnation);
        // A promise can reach a node before the log entry that grants its epoch, but a label cannot.
        let mut labels = reports(status).map(|it| LabelReport { promised: Epoch::ZERO, ..it });
        let is_behind = labels.any(|it| catalogue.newer_replica(incarnation, &it).is_some());
        let _ = self.outdated.at_start.set((catalogue, is_behind));
    }

    /// Whether a replica's label was newer than the node's own metadata at its start.
    pub(super) fn started_behind_its_disks(&self) -> bool {
        self.outdated.at_start.get().is_some_and(|(_, is_behind)| *is_behind)
    }

    /// Whether a snapshot that the catalogue lacks may have been forgotten rather than deleted.
    pub(crate) fn may_have_forgotten(&self, volume: VolumeId, id: SnapshotId, lsn: Lsn) -> bool {
        let is_after_start = self.outdated.at_start.get().is_some_and(|(own, _)| {
            own.feature_level() >= FeatureLevel::V8
                && own.snapshot(id).is_none()
                && own.volume(volume).is_some_and(|it| own.bounds(it).commit.1 < lsn)
        });
        is_after_start || self.last_gap() != Incarnation::FIRST
    }

    /// Returns once the catalogue knows of each replica in `status` that is newer than its record. With
    /// `is_known`, the loss is reported even if no replica shows it.
    pub(crate) async fn check_catalogue(
        &self,
        status: &ShardStatus,
        is_known: bool,
    ) -> Result<(), ProposeError> {
        if self.catalogue().feature_level() < FeatureLevel::V8
            || !is_known && self.newer_replicas(status).is_empty()
        {
            return Ok(());
        }
        self.meta.read_barrier(PROPOSE_MAX).await?;
        let mut reported = self.outdated.reported.lock().await;
        let mut newer = self.newer_replicas(status);
        newer.retain(|it| !reported.contains(&it.replica));
        let mut batches: Vec<_> = newer.chunks(REPLICAS_MAX).map(<[_]>::to_vec).collect();
        match batches.is_empty() {
            true if is_known => batches.push(Vec::new()),
            true => return Ok(()),
            false => {}
        }
        let (incarnation, now_us) = (self.meta.status().incarnation, now_ms().saturating_mul(1000));
        for replicas in batches {
            let change = ProgressChange::Outdated { incarnation, now_us, replicas };
            self.propose(Command::Progress(change)).await?;
        }
        if reported.is_empty() {
            let event = format!(
                "node {}: the catalogue is older than this node's disks, as after metadata was \
                 restored from an image; check the volumes' settings, the tokens and the trash, and \
                 run `holdfast volume adopt` to list missing volumes",
                self.me.name
            );
            tracing::warn!("{event}");
            self.events.record(event);
        }
        reported.extend(newer.iter().map(|it| it.replica));
        Ok(())
    }

    fn newer_replicas(&self, status: &ShardStatus) -> Vec<NewerReplica> {
        let (catalogue, incarnation) = (self.catalogue(), self.meta.status().incarnation);
        // A node that has rejoined its group, or joined a recovered one, had the later metadata.
        let own = self.outdated.at_start.get().filter(|_| !self.meta.has_left_fork());
        let compare = |held: LabelReport| {
            let mut newer = catalogue.newer_replica(incarnation, &held)?;
            newer.is_node_restored = held.replica_label.as_ref()?.incarnation == incarnation
                && own.is_some_and(|(own, _)| own.newer_replica(incarnation, &held).is_some());
            Some(newer)
        };
        reports(status).filter_map(compare).collect()
    }

    /// Updates which of `volumes`, whose local replicas `status` lists, are orphans.
    pub(crate) fn note_orphans(&self, volumes: &[VolumeId], status: &ShardStatus) {
        let (catalogue, mut orphans) = (self.catalogue(), self.outdated.orphans.lock());
        orphans.retain(|id, _| !volumes.contains(id));
        for held in reports(status).filter(|it| catalogue.is_orphan(it.volume, it.replica)) {
            let name = held.replica_label.map(|it| it.name);
            if !name.as_ref().is_some_and(|it| it.is_snapshot_view()) {
                let shown = name.map_or(held.volume.whole().to_string(), |it| it.to_string());
                orphans.insert(held.volume, shown);
            }
        }
    }

    /// The first names among the orphans on this node.
    pub(crate) fn orphan_names(&self) -> Vec<String> {
        let (catalogue, orphans) = (self.catalogue(), self.outdated.orphans.lock());
        let unknown = orphans.iter().filter(|(id, _)| catalogue.volume(**id).is_none());
        let names: BTreeSet<_> = unknown.map(|(_, name)| name).collect();
        names.into_iter().take(ORPHANS_NAMED_MAX).cloned().collect()
    }
}

fn reports(status: &ShardStatus) -> impl Iterator<Item = LabelReport> {
    let working = status.disks.iter().filter(|disk| disk.failure.is_none());
    working.flat_map(|disk| &disk.replicas).map(label_report)
}
