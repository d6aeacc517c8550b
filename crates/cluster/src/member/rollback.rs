//! Finds out at a node's start whether its machine or one of its disks was restored from an image,
//! and tells the cluster (ADR 0102). Engines also compare each log with its bound by themselves.

use super::{Cluster, PROPOSE_MAX, REPORT_MAX, plan};
use crate::peer::PeerQuery;
use futures_util::future::join_all;
use holdfast_engine::runtime::{ShardGone, ShardStatus};
use holdfast_meta::{Catalogue, Doubt, Incarnation, ProposeError, Volume};
use holdfast_types::{DiskId, Epoch, Lsn, NodeId, ReplicaId, StripeId};
use parking_lot::Mutex;
use std::{
    collections::BTreeSet,
    hash::{BuildHasher as _, RandomState},
};
use tokio::sync::OnceCell;

/// The most epochs that are skipped at random. Two histories then choose the same one about once in
/// this many rollbacks.
const SKIPPED_MAX: u64 = 1 << 16;

/// The state of the check, which runs at the node's start and for each disk that opens later.
#[derive(Default)]
pub(super) struct RollbackCheck {
    /// The replicas that were below their bounds in the node's own catalogue, before any engine
    /// could bring them up to date.
    found_at_start: Mutex<Vec<LocalReplica>>,
    done: OnceCell<()>,
    /// Set once all shards distrust the origins of clones.
    origins_distrusted: OnceCell<()>,
    /// The disks that have been working since they were checked.
    checked: Mutex<BTreeSet<DiskId>>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct LocalReplica {
    stripe: StripeId,
    replica: ReplicaId,
    disk: DiskId,
}

impl Cluster {
    /// Compares the disks with the node's own catalogue. Call it before any peer can connect.
    pub async fn check_disks_at_start(&self, status: &ShardStatus) -> Result<(), ShardGone> {
        self.note_catalogue_at_start(status);
        let held =
            Vec::from_iter(status.disks.iter().flat_map(|it| &it.replicas).map(|it| it.stripe));
        self.guard_clones(&self.catalogue(), &held).await?;
        let found = rolled_back(&self.catalogue(), status, false);
        self.restore_promises(&found).await?;
        *self.rollback.found_at_start.lock() = found;
        Ok(())
    }

    /// Keeps the catch-ups of clones from trusting the LSNs of their origins, if the metadata has ever lost
    /// changes or one of `stripes` has diverged. Call it before creating the replicas that `catalogue` lists.
    pub async fn guard_clones(
        &self,
        catalogue: &Catalogue,
        stripes: &[StripeId],
    ) -> Result<(), ShardGone> {
        let mut known = stripes.iter().filter_map(|id| catalogue.stripe(*id));
        let may_have_two_logs = self.meta.has_left_fork()
            || self.last_gap() != Incarnation::FIRST
            || known.any(|stripe| stripe.has_doubt(Doubt::Diverged));
        if may_have_two_logs {
            let distrust = || async {
                self.shard.each(|shard| async move { shard.distrust_origins() }).await.map(drop)
            };
            self.rollback.origins_distrusted.get_or_try_init(distrust).await?;
        }
        Ok(())
    }

    /// The other nodes that renew their leases with this one.
    pub async fn live_peers(&self) -> Result<Vec<NodeId>, ShardGone> {
        let peers = self.shard.status_of(Vec::new()).await?.peers;
        Ok(peers.iter().filter(|peer| peer.alive).map(|peer| peer.node).collect())
    }

    /// How many epochs `volume` should leave out before its next one. A replica whose node is away may
    /// have used the next epochs, and a restored metadata group may have forgotten that. This node
    /// cannot tell whether another one was restored, so every such absence counts.
    pub async fn epochs_to_skip(&self, volume: &Volume) -> u64 {
        let mut away = Vec::from_iter(volume.copies().map(|it| it.node));
        away.retain(|node| *node != self.me.id);
        if !away.is_empty() {
            let alive = self.live_peers().await.unwrap_or_default();
            away.retain(|node| !alive.contains(node));
        }
        if away.is_empty() { 0 } else { 1 + RandomState::new().hash_one(volume.id) % SKIPPED_MAX }
    }

    /// Whether engines must stay away from this node, because they do not know of its rollback yet.
    pub fn hides_replicas(&self) -> bool {
        !self.rollback.done.initialized()
            && (self.meta.was_rolled_back() || self.started_behind_its_disks())
    }

    /// Returns once the catalogue marks all of this node's replicas that were rolled back.
    pub async fn check_rollback(&self) -> Result<(), ProposeError> {
        if self.rollback.done.initialized() || self.meta.is_compute() && !self.meta.has_left_fork()
        {
            return Ok(());
        }
        // Each caller has its own barrier, so that none queues behind the others' timeouts.
        self.meta.read_barrier(PROPOSE_MAX).await?;
        self.rollback.done.get_or_try_init(|| self.report_rollback()).await.copied()
    }

    async fn report_rollback(&self) -> Result<(), ProposeError> {
        // The bounds are read before the logs, which only grow.
        let (catalogue, is_whole_node) = (self.catalogue(), self.meta.was_rolled_back());
        // A node whose shards have stopped is about to exit.
        let status = self.shard.status().await.unwrap_or_default();
        if is_whole_node {
            self.meta.note_rollback().await;
        }
        if let Some(own) = self.meta.lost_catalogue() {
            self.propose_all(plan::lost_commits(&self.catalogue(), own, self.me.id)).await?;
        }
        self.check_catalogue(&status, self.meta.has_left_fork()).await?;
        let mut found = rolled_back(&catalogue, &status, is_whole_node);
        found.extend(self.rollback.found_at_start.lock().iter());
        found.sort();
        found.dedup();
        self.mark_rolled_back(&found, is_whole_node).await?;
        *self.rollback.checked.lock() = working_disks(&status);
        let name = &self.me.name;
        if self.meta.has_left_fork() {
            self.events.record(format!(
                "node {name}: the metadata group had lost changes that this node knew, as after \
                 another voter was restored from an image; its former catalogue is in the file \
                 meta/diverged-*.json of its data directory"
            ));
        }
        Ok(())
    }

    /// Checks the disks in `open` that were missing or out of service at the last check.
    pub async fn check_opened_disks(&self, open: &ShardStatus) -> Result<(), ProposeError> {
        let working = working_disks(open);
        self.rollback.checked.lock().retain(|disk| working.contains(disk));
        if !self.rollback.done.initialized() || self.meta.status().leader.is_none() {
            return Ok(());
        }
        let checked = self.rollback.checked.lock().clone();
        if working.is_subset(&checked) {
            return Ok(());
        }
        self.meta.read_barrier(PROPOSE_MAX).await?;
        let catalogue = self.catalogue();
        let mut status = self.shard.status().await.unwrap_or_default();
        status.disks.retain(|it| !checked.contains(&it.disk));
        self.mark_rolled_back(&rolled_back(&catalogue, &status, false), false).await?;
        self.rollback.checked.lock().extend(working_disks(&status));
        Ok(())
    }

    async fn mark_rolled_back(
        &self,
        found: &[LocalReplica],
        is_whole_node: bool,
    ) -> Result<(), ProposeError> {
        let _ = self.restore_promises(found).await;
        let replicas: Vec<_> = found.iter().map(|it| (it.stripe, it.replica)).collect();
        let marks = plan::rollback_marks(self.catalogue().feature_level(), &replicas);
        if !marks.is_empty() {
            self.propose_all(marks).await?;
            // Engines that are starting elsewhere start again when their nodes see the marks.
            let nodes = self.node_ids().into_iter();
            join_all(nodes.map(|node| self.query(node, PeerQuery::CatchUp, REPORT_MAX))).await;
        }
        self.record_rollback(is_whole_node, found.len());
        Ok(())
    }

    fn record_rollback(&self, is_whole_node: bool, replicas: usize) {
        let name = &self.me.name;
        if is_whole_node || replicas > 0 {
            let what = if is_whole_node { "its machine" } else { "one of its disks" };
            let event = format!(
                "node {name}: {what} was rolled back to an earlier state, so {replicas} of its \
                 replicas must be brought up to date from the others"
            );
            tracing::warn!("{event}");
            self.events.record(event);
        }
    }

    /// Makes the replicas reject superseded engines again, since they may have lost that promise.
    async fn restore_promises(&self, replicas: &[LocalReplica]) -> Result<(), ShardGone> {
        let catalogue = self.catalogue();
        for &LocalReplica { stripe, replica, disk } in replicas {
            let Some(epoch) = catalogue.stripe(stripe).map(|it| it.volume.epoch) else { continue };
            self.shard.suspend_leases(vec![stripe]).await?;
            // A replica that cannot store the promise answers no engine either.
            if let Err(error) = self.shard.set_floor(disk, stripe, replica, epoch).await {
                tracing::warn!(volume = %stripe, %replica, %error, "cannot send the current epoch to the replica");
            }
        }
        Ok(())
    }
}

fn working_disks(status: &ShardStatus) -> BTreeSet<DiskId> {
    status.disks.iter().filter(|it| it.failure.is_none()).map(|it| it.disk).collect()
}

/// The undamaged voters that are below their bounds. If the `whole_node` was rolled back, so is any
/// other that has been served, unless there is no second voter to compare it with.
fn rolled_back(catalogue: &Catalogue, status: &ShardStatus, whole_node: bool) -> Vec<LocalReplica> {
    let has_gone_back = |it: &LocalReplica, last: Lsn| {
        catalogue.stripe(it.stripe).is_some_and(|stripe| {
            let voters = &stripe.set.members;
            let may_lack_writes =
                whole_node && voters.len() > 1 && stripe.volume.epoch > Epoch::ZERO;
            voters.iter().any(|voter| voter.replica == it.replica)
                && (may_lack_writes || catalogue.bounds(stripe).is_rolled_back(it.replica, last))
        })
    };
    let mut found = Vec::new();
    for disk in status.disks.iter().filter(|disk| disk.failure.is_none()) {
        for held in disk.replicas.iter().filter(|held| !held.suspect) {
            let local =
                LocalReplica { stripe: held.stripe, replica: held.replica, disk: disk.disk };
            found.extend(has_gone_back(&local, held.last_lsn).then_some(local));
        }
    }
    found
}
