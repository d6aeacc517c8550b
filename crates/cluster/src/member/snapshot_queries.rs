//! Snapshot operations on the engines and replicas of any node, this one included.

use super::{Cluster, Scope, hung::unless_stalled, runner::Retry};
use crate::peer::{PeerQuery, PeerResponse, QueryError, Room, SnapshotQuery, SnapshotResponse};
use futures_util::{StreamExt as _, future::join_all, stream::FuturesUnordered};
use holdfast_engine::runtime::{SnapshotAction, SnapshotError, SnapshotPoint};
use holdfast_meta::{ReplicaMember, StripeRef, Volume, VolumeName};
use holdfast_types::{DiskId, Epoch, NodeId, StripeId};
use holdfast_wire::snapshot::{SnapshotReply, SnapshotReport, SnapshotRequest};
use std::time::Duration;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

/// The timeout for a query that reads no disk. Below this bound, a silent node fails at once.
const LOOKUP_MAX: Duration = super::REPORT_MAX;
/// The timeout for a request that waits until the snapshot is applied, and then reads its map.
const REQUEST_MAX: Duration = Duration::from_secs(60);
/// The time after which a request that any replica can answer goes to a second replica too.
const HEDGE_AFTER: Duration = Duration::from_millis(250);
/// How long a data file is given to grow before a snapshot is refused for lack of space.
const GROWTH_MAX: Duration = Duration::from_secs(2);
/// How long a snapshot waits for a node that is only busy, or for a slow disk with [`AMPLE_BYTES`].
const BUSY_MAX: Duration = Duration::from_secs(10);
const AMPLE_BYTES: u64 = 1 << 30;
/// How long a snapshot waits for the trash to give way, which takes a commit and a checkpoint.
const TRASH_WAIT_MAX: Duration = Duration::from_secs(20);
/// The first and the longest pause between checks for free space. A busy WAL can be full briefly.
const SPACE_RETRY_FIRST: Duration = Duration::from_millis(1);
const SPACE_RETRY_MAX: Duration = Duration::from_millis(50);

/// Why a snapshot operation on a node failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotCallError {
    /// The outcome is unknown.
    #[error(transparent)]
    Query(#[from] QueryError),
    #[error(transparent)]
    Engine(#[from] SnapshotError),
    #[error("the replica does not have the snapshot")]
    NoSnapshot,
    #[error("block {0} of the snapshot does not match its checksum")]
    Corrupt(u64),
}

impl Cluster {
    /// Sends a query about a stripe's snapshots to a node.
    pub(crate) async fn snapshot_query(
        &self,
        node: NodeId,
        stripe: StripeId,
        query: SnapshotQuery,
        within: Duration,
    ) -> Result<SnapshotResponse, SnapshotCallError> {
        let asked = self.query(node, PeerQuery::Snapshot { stripe, query }, within);
        // Apply the timeout here, because a local query has none and would hang on an engine
        // without a quorum.
        let timed_out = QueryError::TimedOut { within_ms: within.as_millis() };
        let answer = tokio::time::timeout(within, asked).await.map_err(|_| timed_out)??;
        let PeerResponse::Snapshot(response) = answer else {
            return Err(QueryError::Unexpected.into());
        };
        match response {
            SnapshotResponse::NoSnapshot => Err(SnapshotCallError::NoSnapshot),
            SnapshotResponse::Corrupt(block) => Err(SnapshotCallError::Corrupt(block)),
            response => Ok(response),
        }
    }

    /// Has the engine of `epoch` on `node` perform an operation, and waits for its commit. After a
    /// timeout, the engine may still perform it.
    pub async fn snapshot_action(
        &self,
        node: NodeId,
        stripe: StripeId,
        epoch: Epoch,
        action: SnapshotAction,
        within: Duration,
    ) -> Result<SnapshotPoint, SnapshotCallError> {
        let query = SnapshotQuery::Action { epoch, action };
        match self.snapshot_query(node, stripe, query, within).await? {
            SnapshotResponse::Action(result) => Ok(result?),
            _ => Err(QueryError::Unexpected.into()),
        }
    }

    /// Lists the snapshots of one replica by LSN.
    pub async fn replica_snapshots(
        &self,
        stripe: StripeId,
        &ReplicaMember { node, replica, .. }: &ReplicaMember,
    ) -> Result<Vec<SnapshotReport>, SnapshotCallError> {
        let query = SnapshotQuery::List { replica };
        match self.snapshot_query(node, stripe, query, LOOKUP_MAX).await? {
            SnapshotResponse::List(snapshots) => Ok(snapshots),
            _ => Err(QueryError::Unexpected.into()),
        }
    }

    /// Sends a request to one replica.
    pub async fn snapshot_request(
        &self,
        stripe: StripeId,
        &ReplicaMember { node, replica, disk, .. }: &ReplicaMember,
        request: SnapshotRequest,
    ) -> Result<SnapshotReply, SnapshotCallError> {
        let is_diff = matches!(
            request,
            SnapshotRequest::Changes { .. } | SnapshotRequest::ChangedBlocks { .. }
        );
        let within = if is_diff { super::APPLY_MAX } else { REQUEST_MAX };
        let query = SnapshotQuery::Request { replica, request };
        // A diff waits for an apply pass, which may take minutes, but not for a disk that hangs.
        let asked = self.snapshot_query(node, stripe, query, within);
        let answer = match is_diff {
            true => unless_stalled(self, (node, disk), within, asked).await,
            false => asked.await,
        };
        match answer? {
            SnapshotResponse::Reply(reply) => Ok(reply),
            _ => Err(QueryError::Unexpected.into()),
        }
    }

    /// Sends a request to each voter in turn until one replies, or returns the last error. The local
    /// replica is first, and those on silent nodes are last. A late replica does not hold up the
    /// next, but at most two work at once.
    pub async fn snapshot_request_any(
        &self,
        stripe: StripeRef<'_>,
        request: &SnapshotRequest,
    ) -> Result<SnapshotReply, SnapshotCallError> {
        let mut members = Vec::new();
        for member in stripe.set.members.iter() {
            let order = (member.node != self.me.id, self.silent_ms(member.node).await);
            members.push((order, member));
        }
        members.sort_by_key(|(order, _)| *order);
        let mut result = Err(SnapshotCallError::NoSnapshot);
        let mut asked = FuturesUnordered::new();
        let mut members = members.into_iter();
        while result.is_err() {
            if let Some((_, member)) = members.next() {
                asked.push(self.snapshot_request(stripe.id, member, request.clone()));
            }
            let may_hedge = asked.len() == 1 && !members.as_slice().is_empty();
            tokio::select! {
                answer = asked.next() => match answer {
                    Some(answer) => result = answer,
                    None => break,
                },
                () = sleep(HEDGE_AFTER), if may_hedge => {}
            }
        }
        result
    }

    /// Waits until a commit quorum of each stripe's replicas can store a create or a revert. The trash
    /// gives way only if that helps every stripe, and on as few disks as complete their quorums.
    ///
    /// The error names a volume that lacks space. It has a cause if too few replicas have answered.
    pub async fn await_space_for_snapshots(
        &self,
        volumes: &[Volume],
    ) -> Result<(), (VolumeName, Option<SnapshotCallError>)> {
        let (catalogue, began) = (self.catalogue(), Instant::now());
        let current = volumes.iter().map(|it| catalogue.volume(it.id).unwrap_or(it));
        let mut short: Vec<_> = current.flat_map(Volume::stripes).map(|it| (it, None)).collect();
        loop {
            // This polls a full disk for at least `GROWTH_MAX`.
            let asked: Vec<_> = short.iter().map(|(it, _)| self.shortage(*it)).collect();
            let answers = short.into_iter().zip(join_all(asked).await);
            short = Vec::new();
            for ((stripe, chosen), answer) in answers {
                let name = || stripe.volume.name.clone();
                if let Some(shortage) = answer.map_err(|it| (name(), Some(it)))? {
                    let disks = self.plan_room(stripe.volume, shortage, chosen, began.elapsed());
                    short.push((stripe, Some(disks.ok_or_else(|| (name(), None))?)));
                }
            }
            if short.is_empty() {
                return Ok(());
            }
            for (stripe, disks) in &short {
                for &disk in disks.iter().flatten() {
                    self.request_room(disk, Room::Snapshot(stripe.id), &stripe.volume.name).await;
                }
            }
        }
    }

    /// Chooses `missing` of the `full` disks, on which the trash gives way. Returns `None` to give up.
    fn plan_room(
        &self,
        volume: &Volume,
        (missing, full): (usize, Vec<DiskId>),
        chosen: Option<Vec<DiskId>>,
        waited: Duration,
    ) -> Option<Vec<DiskId>> {
        // A disk whose trash has given way is still freeing space, so the choice stays.
        let disks = chosen
            .unwrap_or_else(|| self.disks_with_trash(full).into_iter().take(missing).collect());
        // A deleted volume displaces nothing, least of all itself.
        (!volume.is_retained() && disks.len() >= missing && waited < TRASH_WAIT_MAX)
            .then_some(disks)
    }

    /// Unless a quorum has space, returns how many replicas it lacks, and the disks without space.
    async fn shortage(
        &self,
        stripe: StripeRef<'_>,
    ) -> Result<Option<(usize, Vec<DiskId>)>, SnapshotCallError> {
        let ask = |member: &ReplicaMember| {
            let (disk, answer) = (member.disk, self.clone().replica_has_space(stripe.id, *member));
            async move { (disk, answer.await) }
        };
        let mut asked: JoinSet<_> = stripe.set.members.iter().map(ask).collect();
        let (voters, mut answers) = (asked.len(), Vec::new());
        while missing(voters, &answers) > 0
            && let Some(Ok(answer)) = asked.join_next().await
        {
            answers.push(answer);
        }
        judge_space(voters, answers)
    }

    async fn replica_has_space(
        self,
        stripe: StripeId,
        ReplicaMember { node, replica, disk, .. }: ReplicaMember,
    ) -> Result<bool, SnapshotCallError> {
        let began = Instant::now();
        let mut retry = Retry::backoff(SPACE_RETRY_FIRST, SPACE_RETRY_MAX);
        loop {
            let query = SnapshotQuery::HasRoom { replica };
            let answer = self.snapshot_query(node, stripe, query, LOOKUP_MAX).await;
            let asks_again = match patience(&answer, began.elapsed()) {
                Patience::Ended => false,
                Patience::Lasts => true,
                Patience::WhileSpaceIsAmple => !self.is_short_of_space(node, disk).await,
                Patience::WhileNodeIsHeard => self.silent_ms(node).await.is_none(),
            };
            match answer {
                _ if asks_again => {}
                Ok(SnapshotResponse::HasRoom(has_space)) => return Ok(has_space),
                other => return other.and(Err(QueryError::Unexpected.into())),
            }
            retry.again().await;
        }
    }

    async fn is_short_of_space(&self, node: NodeId, disk: DiskId) -> bool {
        let spaces = self.disk_space(&Scope::disks([node])).await;
        spaces.iter().any(|it| it.disk == disk && it.free_bytes < AMPLE_BYTES)
    }
}

/// Whether the replica on a disk has the space for a snapshot.
type SpaceAnswer = (DiskId, Result<bool, SnapshotCallError>);

/// How many replicas with space a majority of the `voters` still lacks.
fn missing(voters: usize, answers: &[SpaceAnswer]) -> usize {
    (voters / 2 + 1).saturating_sub(answers.iter().filter(|it| matches!(it.1, Ok(true))).count())
}

/// Space is the cause only if the full disks could complete a majority. Otherwise it is the last error.
fn judge_space(
    voters: usize,
    answers: Vec<SpaceAnswer>,
) -> Result<Option<(usize, Vec<DiskId>)>, SnapshotCallError> {
    let full = Vec::from_iter(answers.iter().filter(|it| matches!(it.1, Ok(false))).map(|it| it.0));
    match missing(voters, &answers) {
        0 => Ok(None),
        missing if full.len() >= missing => Ok(Some((missing, full))),
        _ => Err(answers
            .into_iter()
            .rev()
            .find_map(|it| it.1.err())
            .unwrap_or(QueryError::ShuttingDown.into())),
    }
}

/// Whether a replica is asked for its space again.
enum Patience {
    Ended,
    Lasts,
    WhileSpaceIsAmple,
    WhileNodeIsHeard,
}

fn patience(answer: &Result<SnapshotResponse, SnapshotCallError>, waited: Duration) -> Patience {
    match answer {
        Ok(SnapshotResponse::HasRoom(false)) if waited < GROWTH_MAX => Patience::Lasts,
        _ if waited >= BUSY_MAX => Patience::Ended,
        Ok(SnapshotResponse::HasRoom(false)) => Patience::WhileSpaceIsAmple,
        Err(SnapshotCallError::Query(QueryError::TimedOut { .. })) => Patience::WhileNodeIsHeard,
        _ => Patience::Ended,
    }
}
