//! Leadership transfer before a shutdown, which avoids waiting for an election timeout.

use super::elections::Abstention;
use super::inner::GroupInner;
use super::message::{GroupRequest, GroupResponse};
use crate::raft::Vote;
use holdfast_types::NodeId;
use openraft::ReadPolicy;
use std::{sync::atomic::Ordering, time::Duration};
use tokio::time::timeout;

/// The longest wait for the successor. With three voters it takes a round trip, because leader and
/// successor are a majority.
const RESIGN_MAX: Duration = Duration::from_millis(300);

impl GroupInner {
    /// Stops campaigning, and transfers leadership if this node leads. A stopping node still sends
    /// requests for a while, but no longer receives any.
    pub(crate) async fn resign(&self) {
        self.abstain(Abstention::Resigned, true);
        if !self.leads() {
            return;
        }
        let Some((next, address)) = self.successor() else { return };
        // A successor that lacks the last entry would get no vote.
        self.is_handing_over.store(true, Ordering::SeqCst);
        let _ = timeout(RESIGN_MAX, self.await_whole_log(next)).await;
        self.hand_over(next, &address).await;
        self.is_handing_over.store(false, Ordering::SeqCst);
    }

    async fn await_whole_log(&self, next: NodeId) {
        // Raft takes the proposals that are already queued before it answers this.
        let _ = self.raft.get_read_log_id(ReadPolicy::ReadIndex).await;
        let has_all = self.await_metrics(|now| {
            let own = now.replication.iter().flatten().find(|(id, _)| id.0 == next);
            own.is_none_or(|(_, matched)| matched.map(|at| at.index) >= now.last_log_index)
        });
        has_all.await;
    }

    async fn hand_over(&self, next: NodeId, address: &str) {
        let asked = self.shared.ask(Some(next), address, GroupRequest::Succeed, RESIGN_MAX).await;
        if !matches!(asked, Ok(GroupResponse::Succeeds)) {
            return tracing::debug!(?asked, "the successor did not accept the leadership transfer");
        }
        let other =
            self.await_metrics(|now| now.current_leader.is_some_and(|id| id.0 != self.me()));
        // Further voters refuse their votes until the leader's lease has ended, and then hold an election.
        let election_ms =
            if self.voters().len() > 3 { 2 * self.shared.config.election_ms.1 } else { 0 };
        let within = RESIGN_MAX + Duration::from_millis(election_ms);
        if matches!(timeout(within, other).await, Ok(true)) {
            tracing::info!(node = %next, "transferred leadership of the metadata group");
        }
    }

    /// The vote of this node while it hands over. Raft refuses a candidate during the leader's lease,
    /// unless the request names that vote. The message has no such field, so the leader adds it.
    pub(super) fn handed_over_vote(&self) -> Option<Vote> {
        self.is_handing_over.load(Ordering::SeqCst).then(|| self.metrics().vote)
    }

    /// The other voter with the highest matched log index.
    pub(super) fn successor(&self) -> Option<(NodeId, String)> {
        let voters = self.voters();
        let metrics = self.metrics();
        let others = metrics.replication.iter().flatten();
        let others = others.filter(|(id, _)| id.0 != self.me() && voters.contains(&id.0));
        let (next, _) = others.max_by_key(|(_, matched)| matched.map(|at| at.index))?;
        let address = self.members().get(&next.0)?.clone();
        Some((next.0, address))
    }

    /// Campaigns at the request of the current leader.
    pub(super) async fn succeed(&self, from: NodeId) -> GroupResponse {
        if self.leader().is_none_or(|(leader, _)| leader != from) {
            return GroupResponse::NotLeader(None);
        }
        match self.raft.trigger().elect(false).await {
            Ok(()) => GroupResponse::Succeeds,
            Err(error) => GroupResponse::Unsure(error.to_string()),
        }
    }
}
