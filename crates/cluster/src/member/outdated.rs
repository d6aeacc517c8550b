//! Finds out whether the catalogue is older than this node's disks, and tells the cluster (ADR 0102).

use super::{Cluster, PROPOSE_MAX, plan};
use crate::peer::SurvivingState;
use futures_util::future::join_all;
use holdfast_engine::runtime::ShardStatus;
use holdfast_local::clock::now_ms;
use holdfast_meta::{
    Catalogue, Command, FeatureLevel, Incarnation, LabelReport, NewerReplica, ProposeError,
    ReplicaMember, SnapshotChange, SnapshotLabel, StripeRef,
};
use holdfast_reconcile::label_report;
use holdfast_replica::VolumeReport;
use holdfast_types::{Epoch, Lsn, ReplicaId, SnapshotId, StripeId, VolumeId};
use holdfast_wire::snapshot::SnapshotReport;
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock},
};

/// The most orphans that a node names in its vitals.
const ORPHANS_NAMED_MAX: usize = 10;

#[derive(Default)]
pub(super) struct CatalogueCheck {
    /// The node's own catalogue at its start, and whether a label was newer than it.
    at_start: OnceLock<(Arc<Catalogue>, bool)>,
    /// The replicas that this process has reported. The lock is held during a report.
    reported: tokio::sync::Mutex<BTreeSet<ReplicaId>>,
    /// The names of the volumes that are on this node's disks, but not in the catalogue.
    orphans: Mutex<BTreeMap<StripeId, String>>,
}

impl Cluster {
    /// See [`Catalogue::last_gap`].
    pub fn last_gap(&self) -> Incarnation {
        self.catalogue().last_gap(self.meta.status().incarnation)
    }

    pub(super) fn note_catalogue_at_start(&self, status: &ShardStatus) {
        let (catalogue, incarnation) = (self.catalogue(), self.meta.status().incarnation);
        // A promise can reach a node before the log entry that grants its epoch, but a label cannot.
        let mut labels = reports(status).map(|it| LabelReport { promised: Epoch::ZERO, ..it });
        let is_behind = labels.any(|it| catalogue.newer_replica(incarnation, &it).is_some());
        let _ = self.outdated.at_start.set((catalogue, is_behind));
    }

    /// The catalogue that this node had stored when it started.
    pub fn catalogue_at_start(&self) -> Option<&Catalogue> {
        self.outdated.at_start.get().map(|(own, _)| &**own)
    }

    /// Whether a replica's label was newer than the node's own metadata at its start.
    pub(super) fn started_behind_its_disks(&self) -> bool {
        self.outdated.at_start.get().is_some_and(|(_, is_behind)| *is_behind)
    }

    /// Whether a snapshot that the catalogue lacks may have been forgotten rather than deleted.
    pub fn may_have_forgotten(&self, stripe: StripeId, id: SnapshotId, lsn: Lsn) -> bool {
        let is_after_start = self.catalogue_at_start().is_some_and(|own| {
            own.feature_level() >= FeatureLevel::V8
                && own.snapshot(id.whole()).is_none()
                && own.stripe(stripe).is_some_and(|it| own.bounds(it).commit.1 < lsn)
        });
        is_after_start || self.last_gap() != Incarnation::FIRST
    }

    /// Records a gap if a current replica has `held` a snapshot that the catalogue has forgotten, so that
    /// no outdated schedule deletes it. The catalogue `before` was read before the replica.
    pub async fn report_forgotten_snapshots(
        &self,
        before: &Catalogue,
        stripe: StripeRef<'_>,
        held: &[SnapshotReport],
    ) -> Result<(), ProposeError> {
        self.check_catalogue(&ShardStatus::default(), self.has_forgotten(before, stripe, held))
            .await
    }

    fn has_forgotten(
        &self,
        before: &Catalogue,
        stripe: StripeRef<'_>,
        held: &[SnapshotReport],
    ) -> bool {
        // After `volume recover`, the survivor may instead have missed the snapshot's deletion.
        let own = self.catalogue_at_start().and_then(|own| own.stripe(stripe.id));
        // A gap protects the snapshots that are dated before it.
        let gap_ms = self.last_gap().0 / 1000;
        let is_exposed = |label: SnapshotLabel| label.name.is_some() && label.created_ms > gap_ms;
        let is_forgotten = |it: &SnapshotReport| {
            before.snapshot(it.id).is_none()
                && it.history == stripe.history
                && SnapshotLabel::from_bytes(&it.label).is_some_and(is_exposed)
        };
        own.is_some_and(|it| it.history == stripe.history) && held.iter().any(is_forgotten)
    }

    /// Requests a snapshot check if `voter` has deleted a snapshot that the catalogue lists as ready.
    /// Returns whether it has, or `None` if the replica or the metadata group did not answer.
    pub async fn check_listed_snapshots(
        &self,
        stripe: StripeRef<'_>,
        voter: &ReplicaMember,
    ) -> Option<bool> {
        let state = || self.surviving_state(voter.node, stripe.id, voter.replica);
        let before = state().await.ok()?;
        if plan::has_missed_epoch(&self.catalogue(), stripe, before.last.epoch) {
            return Some(false);
        }
        let held = self.replica_snapshots(stripe.id, voter).await.ok()?;
        let held: BTreeSet<_> = held.iter().map(|it| it.id.whole()).collect();
        let lacks_one = || plan::lacks_listed_snapshot(&self.catalogue(), stripe, &before, &held);
        // The replica may have been reset while it was read.
        if !lacks_one() || !state().await.ok()?.holds(stripe.history, before.commit) {
            return Some(false);
        }
        // The metadata group commits every deletion before an engine logs it.
        self.meta.read_barrier(PROPOSE_MAX).await.ok()?;
        if !lacks_one() {
            return Some(false);
        }
        let request = SnapshotChange::RequestCheck(stripe.volume.id);
        self.propose(Command::Snapshot(request)).await.ok().map(|_| true)
    }

    /// Cancels a pending revert if a replica knows an epoch that the catalogue has not granted, such as
    /// `promised`. The revert may have ended long ago, and repeating it would discard the later writes.
    pub async fn cancel_outdated_revert(
        &self,
        id: VolumeId,
        promised: Epoch,
    ) -> Result<(), ProposeError> {
        let catalogue = self.catalogue();
        if catalogue.volume(id).is_none_or(|it| it.revert.is_none() || it.keeps_only_snapshots()) {
            return Ok(());
        }
        let mut asked = Vec::new();
        for stripe in catalogue.volume(id).iter().flat_map(|it| &it.stripes) {
            for voter in &stripe.set.members {
                asked.push(self.surviving_state(voter.node, stripe.id, voter.replica));
            }
        }
        let states = join_all(asked).await;
        let seen = states.into_iter().flatten().map(|it| it.last.epoch).fold(promised, Epoch::max);
        self.meta.read_barrier(PROPOSE_MAX).await?;
        let Some(volume) = self.volume(id) else { return Ok(()) };
        let Some(commands) = plan::revert_cancellation(&volume, seen) else { return Ok(()) };
        self.propose_all(commands).await?;
        self.events.record(format!(
            "volume {}: its pending revert is cancelled, because its replicas are newer than the catalogue",
            volume.name
        ));
        Ok(())
    }

    /// Returns once the catalogue knows of each replica in `status` that is newer than its record. With
    /// `is_known`, the loss is reported even if no replica shows it.
    pub async fn check_catalogue(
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
        let (incarnation, now_us) = (self.meta.status().incarnation, now_ms().saturating_mul(1000));
        let commands = plan::outdated_reports(&newer, is_known, incarnation, now_us);
        if commands.is_empty() {
            return Ok(());
        }
        self.propose_all(commands).await?;
        if reported.is_empty() {
            let event = format!(
                "node {}: the catalogue is older than what this node has seen, as after metadata was \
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
        let own = self.catalogue_at_start().filter(|_| !self.meta.has_left_fork());
        let compare = |held: LabelReport| {
            let mut newer = catalogue.newer_replica(incarnation, &held)?;
            newer.is_node_restored = held.replica_label.as_ref()?.incarnation == incarnation
                && own.is_some_and(|own| own.newer_replica(incarnation, &held).is_some());
            Some(newer)
        };
        reports(status).filter_map(compare).collect()
    }

    /// See [`Catalogue::is_orphan`].
    pub fn is_orphan(&self, catalogue: &Catalogue, held: &VolumeReport) -> bool {
        catalogue.stripe(held.stripe).is_none()
            && catalogue.is_orphan(
                self.meta.status().incarnation,
                held.stripe,
                &SurvivingState::of(held).of_replica(held.replica),
                label_report(held).replica_label.as_ref(),
            )
    }

    /// Updates which of `stripes`, whose local replicas `status` lists, are orphans.
    pub fn note_orphans(&self, stripes: &[StripeId], status: &ShardStatus) {
        let (catalogue, mut orphans) = (self.catalogue(), self.outdated.orphans.lock());
        orphans.retain(|id, _| !stripes.contains(id));
        for held in replicas(status).filter(|it| self.is_orphan(&catalogue, it)).map(label_report) {
            let name = held.replica_label.map(|it| it.name);
            if !name.as_ref().is_some_and(|it| it.is_snapshot_view()) {
                let shown = name.map_or(held.stripe.volume().to_string(), |it| it.to_string());
                orphans.insert(held.stripe, shown);
            }
        }
    }

    /// The first names among the orphans on this node.
    pub fn orphan_names(&self) -> Vec<String> {
        let (catalogue, orphans) = (self.catalogue(), self.outdated.orphans.lock());
        let unknown = orphans.iter().filter(|(id, _)| catalogue.stripe(**id).is_none());
        let names: BTreeSet<_> = unknown.map(|(_, name)| name).collect();
        names.into_iter().take(ORPHANS_NAMED_MAX).cloned().collect()
    }
}

fn reports(status: &ShardStatus) -> impl Iterator<Item = LabelReport> {
    replicas(status).map(label_report)
}

fn replicas(status: &ShardStatus) -> impl Iterator<Item = &VolumeReport> {
    let working = status.disks.iter().filter(|disk| disk.failure.is_none());
    working.flat_map(|disk| &disk.replicas)
}
