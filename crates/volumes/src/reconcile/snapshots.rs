//! The reconciler's work for clones and snapshots.

use super::Reconciler;
use holdfast_cluster::{PROPOSE_MAX, runner::Retry};
use holdfast_engine::runtime::ShardGone;
use holdfast_meta::{
    Catalogue, Command, FeatureLevel, LabelReport, LifecyclePhase, ProposeError, ReplicaLabel,
    ReplicaMember, SnapshotChange, StripeRef,
};
use holdfast_replica::NewVolume;
use holdfast_types::{DiskId, ReplicaId, SnapshotId};
use holdfast_wire::snapshot::SnapshotReport;
use std::time::Duration;

/// How long one attempt to create a clone waits for the disk to apply a new snapshot.
const ORIGIN_WAIT: Duration = Duration::from_secs(5);
/// The first and the longest pause during that wait.
const RETRY_FIRST: Duration = Duration::from_millis(5);
const RETRY_MAX: Duration = Duration::from_millis(200);

impl Reconciler {
    /// Creates a clone's replica in a task, because that waits for a checkpoint.
    pub(super) fn create_clone(
        &mut self,
        disk: DiskId,
        new: NewVolume,
        origin: SnapshotId,
        read_only: bool,
    ) {
        let (cluster, stripe, replica) = (self.cluster.clone(), new.stripe, new.replica);
        // The replica is created with its label, which a cluster recovery needs to tell a snapshot
        // view from a clone.
        let (catalogue, incarnation) = (cluster.catalogue(), cluster.meta.status().incarnation);
        let label =
            catalogue.stripe(stripe).and_then(|it| ReplicaLabel::of(&catalogue, it, incarnation));
        let label = label.map(|it| it.to_bytes()).unwrap_or_default();
        self.heal(replica, async move {
            let mut retry = Retry::backoff(RETRY_FIRST, RETRY_MAX).within(ORIGIN_WAIT);
            while let Err(error) = cluster.shard.create_clone(disk, new.clone(), origin, read_only, label[..].into()).await {
                // A short backup can end, and release its snapshot, without this replica.
                if cluster.volume(stripe.volume()).is_none_or(|it| it.phase != LifecyclePhase::Active) {
                    return;
                }
                if !retry.again().await {
                    tracing::warn!(volume = %stripe, %origin, %disk, %error, "cannot create the replica of a clone yet");
                    return;
                }
            }
            tracing::info!(volume = %stripe, %replica, %origin, %disk, "replica cloned");
            // If this fails, the next pass finds the replica and reports it.
            let _ = cluster.propose(Command::ReplicaReady { stripe, replica }).await;
        });
    }

    /// Lets the disks merge the origins whose snapshots are deleted and that no other clone needs.
    pub(super) async fn release_origins(&self, catalogue: &Catalogue) -> Result<(), ShardGone> {
        for (disk, mut origins) in self.cluster.shard.read_disks(|it| it.origins()).await? {
            origins.retain(|it| {
                catalogue.snapshot(it.whole()).is_none() && !catalogue.has_several_clones(*it)
            });
            if origins.is_empty()
                || catalogue.part(disk).is_some_and(|it| catalogue.has_clones_in_transit(it))
            {
                continue;
            }
            for origin in origins {
                self.cluster.shard.release_origin(disk, origin).await?;
            }
        }
        Ok(())
    }

    /// Tells a recovered catalogue that a volume is a clone or was deleted. Returns whether the
    /// metadata group answered, or was not needed.
    pub(super) async fn restore_lineage(
        &self,
        catalogue: &Catalogue,
        report: &LabelReport,
    ) -> bool {
        let Some(restore) = catalogue.lineage_to_restore(report) else { return true };
        // A feature level that cannot be raised must not block the volume's confirmation.
        let result = self.cluster.propose(restore).await;
        !matches!(result, Err(ProposeError::Unavailable(_) | ProposeError::Unknown))
    }

    /// Requests a check if a replica has snapshots that the catalogue has forgotten, or lacks some
    /// that it lists. Returns whether the metadata group answered, or was not needed.
    pub(super) async fn search_for_snapshots(
        &mut self,
        catalogue: &Catalogue,
        stripe: StripeRef<'_>,
        disk: DiskId,
        replica: ReplicaId,
    ) -> bool {
        if catalogue.feature_level() < FeatureLevel::V4 || self.searched.contains(&replica) {
            return true;
        }
        if !stripe.volume.snapshots_unchecked {
            let Ok(held) = self.cluster.shard.snapshots(disk, stripe.id).await else {
                return true;
            };
            // A replica can receive a new snapshot before its node's catalogue does.
            if self.check_request(catalogue, stripe, &held).is_some() {
                if self.cluster.meta.read_barrier(PROPOSE_MAX).await.is_err() {
                    return false;
                }
                if let Some(request) = self.check_request(&self.cluster.catalogue(), stripe, &held)
                    && !self.propose(request).await
                {
                    return false;
                }
            }
            if let Some(voter) = voter_with_snapshots(catalogue, stripe, replica)
                && self.cluster.check_listed_snapshots(stripe, &voter).await.is_none()
            {
                // A later pass searches again.
                return true;
            }
        }
        self.searched.insert(replica);
        true
    }

    /// The command that requests a check, if `catalogue` may have forgotten one of the `held` snapshots.
    fn check_request(
        &self,
        catalogue: &Catalogue,
        stripe: StripeRef<'_>,
        held: &[SnapshotReport],
    ) -> Option<Command> {
        let mut unknown = held.iter().filter(|it| catalogue.snapshot(it.id.whole()).is_none());
        let has_forgotten =
            unknown.any(|it| self.cluster.may_have_forgotten(stripe.id, it.id, it.lsn));
        has_forgotten.then_some(Command::Snapshot(SnapshotChange::RequestCheck(stripe.volume.id)))
    }
}

/// The member for `replica`, if that votes and so must have snapshots that the catalogue lists.
fn voter_with_snapshots(
    catalogue: &Catalogue,
    stripe: StripeRef<'_>,
    replica: ReplicaId,
) -> Option<ReplicaMember> {
    catalogue.snapshots_of(stripe.volume.id).next()?;
    stripe.set.members.iter().find(|it| it.replica == replica).copied()
}
