//! A leader that is about to stop has another voter take its place, so that nobody waits for an election.

use super::inner::GroupInner;
use super::message::{GroupRequest, GroupResponse};
use holdfast_types::NodeId;
use std::time::Duration;
use tokio::time::timeout;

/// Longest wait for the other one. With three voters it takes a round trip: the two are a majority, while
/// further voters refuse until they have missed the leader for a time.
const RESIGN_MAX: Duration = Duration::from_millis(300);

impl GroupInner {
    /// From here on this node stands for no election: it still asks for a while, and is not asked any more.
    pub(crate) async fn resign(&self) {
        self.raft.runtime_config().elect(false);
        if !self.leads() {
            return;
        }
        let Some((next, address)) = self.successor() else { return };
        let asked = self.shared.ask(Some(next), &address, GroupRequest::Succeed, RESIGN_MAX).await;
        if !matches!(asked, Ok(GroupResponse::Succeeds)) {
            return tracing::debug!(?asked, "the successor did not accept the leadership transfer");
        }
        let mut metrics = self.raft.metrics();
        let other = metrics.wait_for(|now| now.current_leader.is_some_and(|id| id.0 != self.me()));
        if matches!(timeout(RESIGN_MAX, other).await, Ok(Ok(_))) {
            tracing::info!(node = %next, "transferred leadership of the metadata group");
        }
    }

    /// The other voter that has most of the log.
    pub(super) fn successor(&self) -> Option<(NodeId, String)> {
        let voters = self.voters();
        let metrics = self.metrics();
        let others = metrics.replication.iter().flatten();
        let others = others.filter(|(id, _)| id.0 != self.me() && voters.contains(&id.0));
        let (next, _) = others.max_by_key(|(_, matched)| matched.map(|at| at.index))?;
        let address = self.members().get(&next.0)?.clone();
        Some((next.0, address))
    }

    /// Stands for election, if the leader asks.
    pub(super) async fn succeed(&self, from: NodeId) -> GroupResponse {
        if self.leader().is_none_or(|(leader, _)| leader != from) {
            return GroupResponse::NotLeader(None);
        }
        match self.raft.trigger().elect().await {
            Ok(()) => GroupResponse::Succeeds,
            Err(error) => GroupResponse::Unsure(error.to_string()),
        }
    }
}
