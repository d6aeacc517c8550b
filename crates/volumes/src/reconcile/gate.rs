//! The only place where a node deletes or resets a replica (ADR 0101).
//!
//! Both need a [`Permit`], and only [`permit`] makes one. The callers merely name candidates.

use holdfast_cluster::{Cluster, PROPOSE_MAX, peer::SurvivingState};
use holdfast_engine::runtime::{ReplicaError, ShardGone};
use holdfast_meta::{
    Destruction, FoundReplica, LifecyclePhase, ProposeError, ReplicaLabel, RetainReason,
};
use holdfast_replica::VolumeReport;
use holdfast_types::{DiskId, Epoch, NodeId, ReplicaId, StripeId};
use std::time::{Duration, Instant};

/// Evidence counts for this long, which allows for a read barrier and one proposal.
const EVIDENCE_MAX: Duration = Duration::from_secs(30);

/// A replica on one of this node's disks.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate {
    pub(super) disk: DiskId,
    pub(super) stripe: StripeId,
    pub(super) replica: ReplicaId,
}

impl Candidate {
    pub(super) fn of(disk: DiskId, held: &VolumeReport) -> Self {
        Self { disk, stripe: held.stripe, replica: held.replica }
    }
}

/// The permission to destroy one replica, once and soon. It cannot be copied or stored.
#[must_use]
pub(super) struct Permit<'a> {
    cluster: &'a Cluster,
    candidate: Candidate,
    what: Destruction,
    is_suspect: bool,
    asked: Instant,
}

/// Why a replica was not destroyed. A later pass asks again.
#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error(transparent)]
    Retained(#[from] RetainReason),
    #[error("its disk does not hold it")]
    Absent,
    #[error("its disk has failed or was removed")]
    NoDisk,
    #[error("the evidence is too old")]
    Expired,
    #[error(transparent)]
    Replica(#[from] ReplicaError),
    #[error(transparent)]
    Propose(#[from] ProposeError),
    #[error(transparent)]
    Shard(#[from] ShardGone),
}

/// Asks the volume's voters, passes a read barrier, reads the replica's state from its disk store, and
/// lets the catalogue decide. A voter counts as lost without a request unless `is_reachable` accepts
/// its node.
pub(super) async fn permit(
    cluster: &Cluster,
    what: Destruction,
    candidate: Candidate,
    is_reachable: impl Fn(NodeId) -> bool,
) -> Result<Permit<'_>, Refusal> {
    let (Candidate { disk, stripe, replica }, asked) = (candidate, Instant::now());
    let catalogue = cluster.catalogue();
    let active = catalogue.stripe(stripe).filter(|it| it.volume.phase == LifecyclePhase::Active);
    let mut voters = active.map(|it| it.set.members.clone()).unwrap_or_default();
    voters.retain(|voter| is_reachable(voter.node));
    let voters = cluster.replica_states(stripe, voters).await;
    // The local catalogue may be stale, and the volume may have been recovered from this very replica.
    cluster.meta.read_barrier(PROPOSE_MAX).await?;
    let status = cluster.shard.status_of(vec![stripe]).await?;
    let open = status.disks.iter().find(|it| it.disk == disk && it.failure.is_none());
    let held = open.ok_or(Refusal::NoDisk)?.replicas.iter().find(|it| it.replica == replica);
    let held = held.ok_or(Refusal::Absent)?;
    let label = ReplicaLabel::from_bytes(&held.replica_label);
    let has_local_origin = match label.as_ref().and_then(|it| it.lineage.origin.as_ref()) {
        Some(origin) => holds(cluster, origin.volume).await?,
        None => false,
    };
    let state = SurvivingState::of(held).of_replica(replica);
    let found = FoundReplica { node: cluster.me.id, disk, stripe, state, label, has_local_origin };
    cluster.catalogue().may_destroy(cluster.meta.status().incarnation, what, &found, &voters)?;
    Ok(Permit { cluster, candidate, what, is_suspect: held.suspect, asked })
}

/// Deletes a replica if [`permit`] allows it.
pub(super) async fn delete(
    cluster: &Cluster,
    candidate: Candidate,
    is_reachable: impl Fn(NodeId) -> bool,
) -> Result<(), Refusal> {
    permit(cluster, Destruction::Delete, candidate, is_reachable).await?.delete().await
}

impl Permit<'_> {
    /// This fails while an engine on this node still uses the replica.
    async fn delete(self) -> Result<(), Refusal> {
        let Candidate { disk, stripe, replica } = self.check(Destruction::Delete)?;
        Ok(match self.is_suspect {
            true => self.cluster.shard.discard_replica(disk, stripe, replica).await,
            false => self.cluster.shard.delete_replica(disk, stripe, replica).await,
        }?)
    }

    /// Discards the replica's damaged log. The engine of `epoch` must have fenced it.
    pub(super) async fn reset(self, epoch: Epoch) -> Result<(), Refusal> {
        let Candidate { disk, stripe, replica } = self.check(Destruction::Reset)?;
        Ok(self.cluster.shard.reset_replica(disk, stripe, replica, epoch).await?)
    }

    fn check(&self, what: Destruction) -> Result<Candidate, Refusal> {
        assert_eq!(self.what, what, "the permit is for another step");
        (self.asked.elapsed() < EVIDENCE_MAX).then_some(self.candidate).ok_or(Refusal::Expired)
    }
}

async fn holds(cluster: &Cluster, stripe: StripeId) -> Result<bool, ShardGone> {
    let status = cluster.shard.status_of(vec![stripe]).await?;
    let working = status.disks.iter().filter(|disk| disk.failure.is_none());
    Ok(working.flat_map(|it| &it.replicas).any(|it| it.stripe == stripe && !it.map_lost))
}
