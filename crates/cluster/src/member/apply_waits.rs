//! Waits that depend on an apply pass, which takes minutes with a large log on a capped disk.

use super::{Cluster, Scope, runner::Retry};
use crate::peer::{PeerQuery, QueryError};
use holdfast_meta::{ReplicaMember, Volume};
use holdfast_types::{Lsn, SlotNo, StripeId};
use std::time::Duration;
use tokio::{task::JoinSet, time::timeout};

/// How long a request waits for busy disks to apply their logs.
pub const APPLY_MAX: Duration = Duration::from_secs(600);
/// The wait for a replica to learn that its last record is committed.
const COMMIT_KNOWN_MAX: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Cluster {
    /// Counts the `members` whose disks have committed records of any volume left to apply.
    pub async fn count_applying(&self, members: Vec<ReplicaMember>) -> usize {
        let scope = Scope::everything(members.iter().map(|it| it.node));
        let reports = self.reports(&scope).await;
        let is_applying = |member: &&ReplicaMember| {
            let mut held = reports.values().flat_map(|report| &report.replicas);
            held.any(|it| it.disk == member.disk && it.applied < it.commit)
        };
        members.iter().filter(is_applying).count()
    }

    /// Waits until a majority of each stripe's voters can read a volume that was just reverted.
    /// Returns `false` after [`APPLY_MAX`].
    pub async fn await_applied_revert(&self, volume: &Volume) -> bool {
        let mut stripes = Vec::new();
        for stripe in volume.stripes() {
            let ask = |member: &ReplicaMember| self.clone().await_readable(stripe.id, *member);
            stripes.push(stripe.set.members.iter().map(ask).collect::<JoinSet<_>>());
        }
        let applied = async {
            for mut asked in stripes {
                let mut missing = asked.len() / 2 + 1;
                while missing > 0
                    && let Some(answer) = asked.join_next().await
                {
                    missing -= usize::from(matches!(answer, Ok(true)));
                }
            }
        };
        timeout(APPLY_MAX, applied).await.is_ok()
    }

    /// Returns whether the replica has answered a digest, which waits for a revert as a read does.
    async fn await_readable(self, stripe: StripeId, member: ReplicaMember) -> bool {
        let Some(at) = self.final_commit(stripe, member).await else { return false };
        let (replica, from) = (member.replica, SlotNo::new(0));
        let digest = PeerQuery::Digest { stripe, replica, at, from, count: 1 };
        // A replica refuses the digest if it has applied later records too.
        let answer = self.query(member.node, digest, APPLY_MAX).await;
        matches!(answer, Ok(_) | Err(QueryError::Failed(_)))
    }

    async fn final_commit(&self, stripe: StripeId, member: ReplicaMember) -> Option<Lsn> {
        let mut retry = Retry::every(POLL_INTERVAL).within(COMMIT_KNOWN_MAX);
        loop {
            let state = self.surviving_state(member.node, stripe, member.replica).await.ok()?;
            if state.commit >= state.last.lsn || !retry.again().await {
                return Some(state.commit);
            }
        }
    }
}
