//! The reconciler's controller, which chooses the volumes to examine: those that have changed in the
//! catalogue, those with unfinished work, and now and then all of this node's (ADR 0047).

use super::Reconciler;
use crate::registration::{await_engines_if_moved, declare_tags, register};
use holdfast_cluster::{
    changes::{ChangeTracker, Pass},
    runner::{self, Controller, Next, Schedule},
    work::Work,
};
use holdfast_engine::runtime::ShardStatus;
use holdfast_local::NodeError;
use holdfast_meta::{Catalogue, Incarnation, LifecyclePhase, ReplicaMember};
use holdfast_replica::VolumeReport;
use holdfast_types::{DiskId, NodeId, StripeId, VolumeId};
use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

/// Unfinished work is retried after this time.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The volumes in one status call, which bounds the time for which the call delays the shard's I/O.
const BATCH_VOLUMES: usize = 64;

struct Passes {
    reconciler: Reconciler,
    tracker: ChangeTracker,
    /// The disks of the last pass, and whether each had failed.
    disks: Vec<(DiskId, bool)>,
    gap: Incarnation,
    unfinished: BTreeSet<StripeId>,
    retry_at: Instant,
}

impl Controller for Passes {
    fn schedule(&self) -> Schedule {
        let cluster = &self.reconciler.cluster;
        Schedule::on_change(cluster.meta.catalogue()).or_on_change(cluster.shard.changes())
    }

    async fn pass(&mut self) -> Next {
        self.reconcile().await.map_or_else(Next::from, |()| Next::by(self.retry_at))
    }
}

impl Passes {
    async fn reconcile(&mut self) -> Result<(), NodeError> {
        let Self { reconciler, tracker, disks, gap, unfinished, retry_at } = self;
        let cluster = &reconciler.cluster.clone();
        let (catalogue, now) = (cluster.catalogue(), Instant::now());
        if register(cluster, &reconciler.disks).await? {
            reconciler.registered.send_if_modified(|it| !std::mem::replace(it, true));
        }
        let status = cluster.shard.status_of(Vec::new()).await?;
        if let Err(error) = cluster.check_opened_disks(&status).await {
            tracing::debug!(%error, "cannot check a disk for a rollback yet");
        }
        let open: Vec<_> = status.disks.iter().map(|it| (it.disk, it.failure.is_some())).collect();
        if open != *disks {
            *disks = open;
            tracker.invalidate();
        }
        let last_gap = catalogue.last_gap(cluster.meta.status().incarnation);
        if std::mem::replace(gap, last_gap) != last_gap {
            reconciler.reported_labels.clear();
            reconciler.searched.clear();
            tracker.invalidate();
        }
        let mut stripes = match tracker.next(&catalogue, now) {
            Pass::Full => {
                cluster.close_departed();
                reconciler.forget_unlisted(&catalogue);
                let all = reconciler.local_stripes(&catalogue).await?;
                reconciler.release_origins(&catalogue).await?;
                tracker.resynced(all.len(), now);
                cluster.work.add(Work::Resync, all.len());
                all
            }
            Pass::Changed(changed) => {
                cluster.work.add(Work::Reconcile, changed.len());
                changed.into_iter().flat_map(VolumeId::stripes).collect()
            }
        };
        if now >= *retry_at {
            cluster.work.add(Work::Reconcile, unfinished.len());
            stripes.append(unfinished);
            *retry_at = now + RETRY_INTERVAL;
        }
        reconciler.run_pass(&catalogue, &Vec::from_iter(stripes), unfinished).await?;
        declare_tags(cluster, &reconciler.placement).await;
        Ok(())
    }
}

impl Reconciler {
    /// Runs until it is dropped.
    ///
    /// # Errors
    /// The node cannot be part of the cluster (any more).
    pub async fn run(self) -> Result<(), NodeError> {
        await_engines_if_moved(&self.cluster).await;
        let (tracker, disks, unfinished) = Default::default();
        let (gap, retry_at) = (self.cluster.last_gap(), Instant::now());
        let passes = Passes { reconciler: self, tracker, disks, gap, unfinished, retry_at };
        runner::run(passes).await.map_or(Ok(()), Err)
    }

    /// Reconciles `stripes`, and records which of them need another pass.
    async fn run_pass(
        &mut self,
        catalogue: &Catalogue,
        stripes: &[StripeId],
        unfinished: &mut BTreeSet<StripeId>,
    ) -> Result<(), NodeError> {
        self.cluster.guard_clones(catalogue, stripes).await?;
        let mut rest = stripes;
        // An empty batch runs too, because leases and dropped replicas do not depend on it.
        loop {
            let (batch, later) = rest.split_at(rest.len().min(BATCH_VOLUMES));
            // A task counts as finished only if the status shows its result.
            while self.tasks.try_join_next().is_some() {}
            self.healing.retain(|_, task| !task.is_finished());
            let status = self.cluster.shard.status_of(batch.to_vec()).await?;
            if !self.reconcile_replicas(catalogue, batch, &status).await? {
                unfinished.extend(rest);
                return Ok(());
            }
            for &stripe in batch {
                let held = local_replicas(&status, stripe);
                match is_at_rest(catalogue, self.cluster.me.id, stripe, &held) {
                    true => unfinished.remove(&stripe),
                    false => unfinished.insert(stripe),
                };
            }
            rest = later;
            if rest.is_empty() {
                return Ok(());
            }
        }
    }

    /// The stripes that the catalogue places on this node, and those of which a disk holds a replica.
    async fn local_stripes(&self, catalogue: &Catalogue) -> Result<BTreeSet<StripeId>, NodeError> {
        let status = self.cluster.shard.status().await?;
        let held = status.disks.iter().flat_map(|disk| &disk.replicas).map(|held| held.stripe);
        Ok(catalogue.stripes_on(self.cluster.me.id).map(|stripe| stripe.id).chain(held).collect())
    }
}

fn local_replicas(status: &ShardStatus, stripe: StripeId) -> Vec<(DiskId, &VolumeReport)> {
    let all =
        status.disks.iter().flat_map(|disk| disk.replicas.iter().map(|held| (disk.disk, held)));
    all.filter(|(_, held)| held.stripe == stripe).collect()
}

/// Whether this node holds exactly the volume's replicas that the catalogue lists for it, and all are
/// intact. Any other state is examined again, whatever the reconciler has decided about it.
fn is_at_rest(
    catalogue: &Catalogue,
    me: NodeId,
    id: StripeId,
    held: &[(DiskId, &VolumeReport)],
) -> bool {
    let Some(stripe) = catalogue.stripe(id) else { return held.is_empty() };
    let listed: Vec<_> = stripe.set.all().filter(|copy| copy.node == me).collect();
    let is_intact = |copy: &&ReplicaMember| {
        held.iter().any(|(disk, held)| {
            (*disk, held.replica, held.history) == (copy.disk, copy.replica, stripe.history)
                && copy.ready
                && held.floored
                && !held.suspect
                && !held.map_lost
        })
    };
    let is_active =
        stripe.volume.phase == LifecyclePhase::Active && catalogue.unconfirmed_stripe(id).is_none();
    listed.len() == held.len() && listed.iter().all(is_intact) && (is_active || held.is_empty())
}
