//! Detects a rolled-back store, using the log position and vote that peers remember for a member.
//!
//! Raft assumes that a member never loses either. A member whose disk was restored from a machine
//! snapshot or a backup could help elect a leader that lacks committed entries. Each node therefore
//! queries its peers at startup. A leader remembers its followers' acknowledgements, and they
//! remember its commits, but only as long as their processes run.

use super::elections::Abstention;
use super::inner::GroupInner;
use super::message::{GroupRequest, GroupResponse};
use super::network::NetworkContext;
use crate::raft::repr::{LogIdRepr, VoteRepr};
use crate::raft::{LogId, Vote};
use crate::store::LogStore;
use holdfast_types::NodeId;
use openraft::async_runtime::WatchReceiver as _;
use openraft::storage::{RaftLogReader as _, RaftLogStorage as _};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// How long a start waits for each member.
const QUERY_TIMEOUT: Duration = Duration::from_millis(300);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReportedRaftState {
    /// The last entry that the member has acknowledged.
    pub(crate) last: Option<LogId>,
    pub(crate) vote: Option<Vote>,
}

impl ReportedRaftState {
    /// Returns the later log position and the later vote of the two.
    fn merge(self, other: Self) -> Self {
        let vote = match (self.vote, other.vote) {
            (Some(mine), Some(theirs)) if theirs >= mine => Some(theirs),
            (mine, theirs) => mine.or(theirs),
        };
        Self { last: self.last.max(other.last), vote }
    }
}

/// The state that each member has reported to this process.
#[derive(Debug, Default)]
pub(crate) struct PeerHistory(Mutex<BTreeMap<NodeId, ReportedRaftState>>);

impl PeerHistory {
    pub(crate) fn note(&self, node: NodeId, reported: ReportedRaftState) {
        let mut all = self.0.lock();
        let held = all.entry(node).or_default();
        *held = held.merge(reported);
    }

    pub(crate) fn of(&self, node: NodeId) -> ReportedRaftState {
        self.0.lock().get(&node).copied().unwrap_or_default()
    }
}

/// The response to `GroupRequest::Recall`.
pub(crate) fn answer(reported: ReportedRaftState) -> GroupResponse {
    let ReportedRaftState { last, vote } = reported;
    GroupResponse::Recalled { last: last.map(Into::into), vote: vote.map(Into::into) }
}

impl NetworkContext {
    /// Asks `members` what this node has reported to them, and merges the responses. Also returns
    /// the members that did not answer.
    pub(crate) async fn fetch_own_history(
        self: &Arc<Self>,
        members: &BTreeMap<NodeId, String>,
    ) -> (ReportedRaftState, BTreeSet<NodeId>) {
        let mut others = members.clone();
        others.remove(&self.config.node);
        let mut silent = BTreeSet::from_iter(others.keys().copied());
        let mut asked = self.ask_each(others, || GroupRequest::Recall, QUERY_TIMEOUT);
        let mut reported = ReportedRaftState::default();
        while let Some(answered) = asked.join_next().await {
            // A peer of an earlier release keeps no history.
            if let Ok((id, _, Ok(GroupResponse::Recalled { last, vote }))) = answered {
                silent.remove(&id);
                let (last, vote) = (last.map(LogIdRepr::into), vote.map(VoteRepr::into));
                reported = reported.merge(ReportedRaftState { last, vote });
            }
        }
        (reported, silent)
    }
}

/// Restores this node's remembered vote before Raft starts. Returns the last acknowledged entry if
/// the log has lost it.
pub(super) async fn take_over(
    reported: ReportedRaftState,
    log: &mut LogStore,
    node: NodeId,
) -> io::Result<Option<LogId>> {
    if let Some(vote) = reported.vote
        && log.read_vote().await?.is_none_or(|held| held < vote)
    {
        log.save_vote(&vote).await?;
    }
    let held = log.get_log_state().await?.last_log_id;
    let lost_id = reported.last.filter(|last| Some(*last) > held);
    if let Some(last) = lost_id {
        tracing::error!(
            %node,
            had = last.index,
            has = held.map_or(0, |held| held.index),
            "this node's metadata is older than what it had acknowledged, as if an old image had \
             been restored; it will fetch the metadata from the other members, and will not stand \
             for election until then"
        );
    }
    Ok(lost_id)
}

/// Whether a log that is applied up to `applied` has an entry of an earlier term in the place of `lost`.
fn is_displaced(lost: LogId, applied: Option<LogId>) -> bool {
    applied.is_some_and(|applied| applied.index >= lost.index && applied < lost)
}

impl GroupInner {
    /// The lost entry, unless this node has continued in a history without it. No candidate can have
    /// both that entry and the applied ones, so a voter that demanded both would never vote.
    fn demanded_log_id(&self) -> Option<LogId> {
        let lost_id = self.lost_log_id.filter(|_| !*self.is_lost_entry_forked.borrow())?;
        (!is_displaced(lost_id, self.metrics().last_applied)).then_some(lost_id)
    }

    /// Whether this node may vote for a candidate whose log ends at `last`. The candidate must also
    /// have the entries that this node has lost.
    pub(crate) fn may_vote_for(&self, last: Option<LogId>) -> bool {
        last >= self.demanded_log_id()
    }

    /// Stops demanding the lost entry if `candidate`, which has another history, holds it.
    pub(super) async fn give_up_lost_entry_of(&self, candidate: NodeId) {
        let Some(lost_id) = self.demanded_log_id() else { return };
        if self.candidate_log_id_at(candidate, lost_id.index).await == Some(lost_id) {
            self.is_lost_entry_forked.send_replace(true);
        }
    }

    /// Enables campaigning once this node has regained its lost entries, or no longer demands them.
    pub(crate) async fn campaign_when_caught_up(self: Arc<Self>) {
        let Some(lost_id) = self.lost_log_id else { return };
        let (mut data, mut forked) =
            (self.raft.data_metrics(), self.is_lost_entry_forked.subscribe());
        let settled = data.wait_until(|data| {
            data.last_log >= Some(lost_id) || is_displaced(lost_id, data.last_applied)
        });
        let may_campaign = tokio::select! {
            is_running = async { settled.await.is_ok() } => is_running,
            is_running = async { forked.wait_for(|it| *it).await.is_ok() } => is_running,
        };
        if may_campaign {
            self.abstain(Abstention::LostEntries, false);
            match self.demanded_log_id() {
                Some(_) => tracing::info!("this node's metadata has caught up"),
                None => tracing::warn!(
                    "the metadata group has continued without the entries that this node has lost, \
                     so this node takes part in elections again"
                ),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{LeaderId, RaftId};

    #[test]
    fn only_an_applied_entry_of_an_earlier_term_displaces_a_lost_one() {
        let node_id = RaftId(NodeId::from_u128(1));
        let id = |term, index| LogId { leader_id: LeaderId { term, node_id }, index };
        assert!(!is_displaced(id(5, 20), None));
        for (term, index, expected) in
            [(3, 19, false), (3, 20, true), (3, 30, true), (5, 20, false), (6, 30, false)]
        {
            assert_eq!(is_displaced(id(5, 20), Some(id(term, index))), expected, "{term} {index}");
        }
    }

    #[test]
    fn the_latest_reported_state_is_kept() {
        let node = NodeId::from_u128(1);
        let leader_id = |term| LeaderId { term, node_id: RaftId(node) };
        let last = |term, index| Some(LogId { leader_id: leader_id(term), index });
        let vote = |term| Some(Vote::new(term, RaftId(node)));
        let recall = PeerHistory::default();
        assert_eq!(recall.of(node), ReportedRaftState::default());
        recall.note(node, ReportedRaftState { last: last(2, 7), vote: None });
        recall.note(node, ReportedRaftState { last: last(1, 9), vote: vote(3) });
        recall.note(node, ReportedRaftState { last: None, vote: vote(2) });
        assert_eq!(recall.of(node), ReportedRaftState { last: last(2, 7), vote: vote(3) });
    }
}
