//! Compares a volume's replicas online, by sending the requests of a [`Walk`] to their nodes. If a
//! replica cannot be read to the end, the result is incomplete, never identical.

use crate::moves::observe::serving_engine;
use holdfast_cluster::{
    Cluster,
    hung::unless_hung,
    name_of,
    peer::{
        PeerQuery, PeerResponse, QueryError, ReplicaReport, SlotChecksums, SnapshotQuery,
        SnapshotResponse,
    },
    runner::{self, Controller, Next, Schedule},
};
use holdfast_engine::scrub::{
    HOLD_MS, ReplicaPosition, SnapshotSlots, Walk, WalkRequest, WalkResponse, WalkResult, WalkStep,
};
use holdfast_meta::{ReplicaMember, StripeRef};
use holdfast_replica::SlotDigest;
use holdfast_types::{Lsn, StripeId};
use std::{
    ops::Range,
    time::{Duration, Instant},
};
use tokio::task::{AbortHandle, JoinSet};

/// How often a hold is renewed.
const HOLD_RENEW_INTERVAL: Duration = Duration::from_secs(8);
/// The timeout for a query that reads no data.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest wait for a range of slots to be read.
const READ_MAX: Duration = Duration::from_secs(300);

#[derive(Clone)]
pub(super) struct ComparedReplica {
    cluster: Cluster,
    stripe: StripeId,
    pub(super) at: ReplicaMember,
    pub(super) voter: bool,
}

impl ComparedReplica {
    async fn ask(&self, query: PeerQuery, within: Duration) -> Result<PeerResponse, QueryError> {
        let asked = self.cluster.query(self.at.node, query, within);
        unless_hung(&self.cluster, self.at.node, self.at.disk, asked).await
    }

    async fn query(&self, question: WalkRequest) -> WalkResponse {
        if !self.at.ready {
            return WalkResponse::Failed("it is not created yet".to_owned());
        }
        let (stripe, replica) = (self.stripe, self.at.replica);
        let (ask, within) = match question {
            WalkRequest::Hold => {
                (PeerQuery::Hold { stripe, replica, elapsed_ms: HOLD_MS }, QUERY_TIMEOUT)
            }
            WalkRequest::Digest { at, from, count } => {
                (PeerQuery::Digest { stripe, replica, at, from, count }, READ_MAX)
            }
            WalkRequest::SnapshotDigest { of, from, count } => {
                let SnapshotSlots { id: snapshot, above } = of;
                let query = SnapshotQuery::Digest { replica, snapshot, above, from, count };
                (PeerQuery::Snapshot { stripe, query }, READ_MAX)
            }
        };
        // A query to this node has no timeout of its own, and its disk may hang.
        let answer = tokio::time::timeout(within, self.ask(ask, within)).await;
        let timed_out = QueryError::TimedOut { within_ms: within.as_millis() };
        match answer.unwrap_or(Err(timed_out)) {
            Ok(PeerResponse::Held(ReplicaReport { blocks, last, commit, fetched, .. })) => {
                WalkResponse::Held(ReplicaPosition { blocks, last, commit, fetched })
            }
            Ok(
                PeerResponse::Digest(sums) | PeerResponse::Snapshot(SnapshotResponse::Digest(sums)),
            ) => WalkResponse::Digest(sums.iter().map(digest).collect()),
            Ok(
                PeerResponse::Corrupt(block)
                | PeerResponse::Snapshot(SnapshotResponse::Corrupt(block)),
            ) => WalkResponse::Corrupt(block),
            Ok(PeerResponse::Snapshot(SnapshotResponse::NoSnapshot)) => WalkResponse::NoSnapshot,
            Ok(_) => WalkResponse::Failed("its node sent an unexpected response".to_owned()),
            Err(why) => WalkResponse::Failed(why.to_string()),
        }
    }

    async fn release(self) {
        let (stripe, replica) = (self.stripe, self.at.replica);
        // If the node is unreachable, the hold expires on its own.
        let _ = self.ask(PeerQuery::Release { stripe, replica }, QUERY_TIMEOUT).await;
    }
}

/// Renews the hold on a replica.
struct Renewal(ComparedReplica);

impl Controller for Renewal {
    fn schedule(&self) -> Schedule {
        Schedule::every(HOLD_RENEW_INTERVAL)
    }

    async fn pass(&mut self) -> Next {
        // If the hold has expired, the next read reports that.
        self.0.query(WalkRequest::Hold).await;
        Next::Idle
    }
}

fn digest(sum: &SlotChecksums) -> SlotDigest {
    let crcs = std::array::from_fn(|block| sum.crc(block).unwrap_or(0));
    SlotDigest { slot: sum.slot, mask: sum.mask, crcs }
}

/// Compares these slots of the head or a snapshot on the voters. Errors name their nodes.
pub(super) async fn compare_part(
    cluster: &Cluster,
    stripe: StripeRef<'_>,
    snapshot: Option<SnapshotSlots>,
    slots: Range<u64>,
) -> WalkResult {
    let mut copies = copies(cluster, stripe);
    copies.retain(|copy| copy.voter);
    let walk = match snapshot {
        Some(snapshot) => Walk::of_snapshot(copies.len(), snapshot, slots),
        None => Walk::new(copies.len(), slots),
    };
    let mut walked = drive(cluster, stripe, &copies, walk).await;
    for (copy, error) in copies.iter().zip(&mut walked.errors) {
        if let Some(why) = error {
            *why =
                format!("the replica on {} cannot be read: {why}", name_of(cluster, copy.at.node));
        }
    }
    walked
}

pub(super) async fn drive(
    cluster: &Cluster,
    stripe: StripeRef<'_>,
    copies: &[ComparedReplica],
    walk: Walk,
) -> WalkResult {
    let (held, mut renewing) = (if walk.holds() { copies } else { &[] }, JoinSet::new());
    let renewals = held.iter().map(|it| renewing.spawn(runner::run(Renewal(it.clone())))).collect();
    let (began, walked) = (Instant::now(), WalkResult::default());
    let mut walker = Walker { cluster, stripe, copies, walk, renewals, began, walked };
    runner::drive(&mut walker).await;
    drop(renewing);
    let releasing: JoinSet<()> = held.iter().cloned().map(ComparedReplica::release).collect();
    releasing.join_all().await;
    walker.walked
}

/// Each pass performs one step of a walk.
struct Walker<'a> {
    cluster: &'a Cluster,
    stripe: StripeRef<'a>,
    copies: &'a [ComparedReplica],
    walk: Walk,
    renewals: Vec<AbortHandle>,
    began: Instant,
    walked: WalkResult,
}

impl Controller for Walker<'_> {
    fn schedule(&self) -> Schedule {
        Schedule::at_once()
    }

    async fn pass(&mut self) -> Next {
        let Self { cluster, stripe, copies, walk, renewals, began, walked } = self;
        let now_ms = || began.elapsed().as_millis() as u64;
        let step = walk.step(now_ms());
        walk.given_up().filter_map(|index| renewals.get(index)).for_each(AbortHandle::abort);
        match step {
            WalkStep::Ask(questions) => {
                let mut asking = JoinSet::new();
                for (index, question) in questions {
                    let copy = copies[index].clone();
                    asking.spawn(async move { (index, copy.query(question).await) });
                }
                for (index, answer) in asking.join_all().await {
                    walk.answered(index, answer);
                }
            }
            WalkStep::AskEngine => walk.committed(committed(cluster, *stripe).await, now_ms()),
            WalkStep::Pause(ms) => return Next::After(Duration::from_millis(ms)),
            WalkStep::Done(result) => {
                *walked = result;
                return Next::Stop;
            }
        }
        Next::NOW
    }
}

pub(super) fn copies(cluster: &Cluster, stripe: StripeRef<'_>) -> Vec<ComparedReplica> {
    let copy =
        |&at, voter| ComparedReplica { cluster: cluster.clone(), stripe: stripe.id, at, voter };
    let voters = stripe.set.members.iter().map(|member| copy(member, true));
    let learners = stripe.set.learners.iter().map(|member| copy(member, false));
    voters.chain(learners).collect()
}

/// The commit LSN of the engine, if one serves.
async fn committed(cluster: &Cluster, stripe: StripeRef<'_>) -> Option<Lsn> {
    Some(serving_engine(cluster, stripe.volume.attached?.node, stripe.id).await?.commit)
}
