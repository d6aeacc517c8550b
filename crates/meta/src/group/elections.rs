//! Elections among voters whose disks are slow.
//!
//! A voter stores its vote before it answers. openraft waits for that answer only for its
//! election timeout, and then starts a new term, so disks that need longer would never elect
//! a leader. A node that sees such a late vote therefore suspends openraft's timer, and campaigns
//! with a growing backoff. It sends each vote request twice: the first one gives the voters time to
//! store their votes, and they answer openraft's own request from memory. Only that answer counts,
//! so Raft's safety does not depend on this module.

use super::inner::GroupInner;
use super::message::{GroupRequest, GroupResponse};
use super::network::{CallError, NetworkContext};
use crate::raft::{RaftId, Vote};
use holdfast_types::NodeId;
use openraft::async_runtime::WatchReceiver as _;
use parking_lot::Mutex;
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// The longest wait for a vote, and the limit of the backoff.
const VOTE_MAX: Duration = Duration::from_secs(5);

/// What a node observes of other voters' answers.
#[derive(Default)]
pub(crate) struct LateVotes {
    /// Changes whenever a vote arrives after openraft has stopped waiting for it.
    arrived: watch::Sender<()>,
    /// The voters whose answers are awaited beyond openraft's timeout, one request for each.
    awaited: Mutex<BTreeSet<NodeId>>,
}

impl NetworkContext {
    /// Requests a vote, and notices an answer that takes longer than `in_time`, even if the caller
    /// has given up by then.
    pub(super) async fn ask_for_vote(
        self: Arc<Self>,
        (voter, address): (NodeId, String),
        request: GroupRequest,
        in_time: Duration,
    ) -> Result<GroupResponse, CallError> {
        if !self.late_votes.awaited.lock().insert(voter) {
            return self.ask(Some(voter), &address, request, in_time).await;
        }
        let asked = tokio::spawn(async move {
            let began = Instant::now();
            let answer = self.ask(Some(voter), &address, request, VOTE_MAX).await;
            self.late_votes.awaited.lock().remove(&voter);
            if began.elapsed() > in_time && matches!(answer, Ok(GroupResponse::Voted { .. })) {
                self.late_votes.arrived.send_replace(());
            }
            answer
        });
        asked.await.unwrap_or_else(|error| Err(CallError(error.to_string(), None)))
    }
}

/// Why openraft's timer must not start an election.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Abstention {
    /// The node is stopping.
    Resigned,
    /// The log lacks entries that the node had acknowledged.
    LostEntries,
    /// This module times the elections.
    LateVotes,
}

impl GroupInner {
    /// Adds or removes a reason not to campaign. openraft's timer runs while there is none.
    pub(super) fn abstain(&self, reason: Abstention, applies: bool) {
        let mut reasons = self.abstentions.lock();
        match applies {
            true => reasons.insert(reason),
            false => reasons.remove(&reason),
        };
        self.raft.runtime_config().elect(reasons.is_empty());
    }

    /// Times the elections for as long as votes are late and no leader is known.
    pub(crate) async fn elect_despite_late_votes(self: Arc<Self>) {
        let in_time = Duration::from_millis(self.raft.config().election_timeout_min);
        let (mut own, mut others) =
            (self.log.vote_write_times(), self.shared.late_votes.arrived.subscribe());
        let first = Duration::from_millis(self.shared.config.election_ms.0);
        let (mut backoff, mut was_late) = (first, false);
        loop {
            let own_was_late = {
                let took = own.borrow_and_update();
                took.has_changed() && *took > in_time
            };
            was_late |= own_was_late | others.borrow_and_update().has_changed();
            // While one election follows another, Raft neither answers nor updates its metrics.
            self.abstain(Abstention::LateVotes, was_late);
            let takes_over =
                was_late && self.stored_vote().await.is_some_and(|it| !it.is_committed());
            self.abstain(Abstention::LateVotes, takes_over);
            if takes_over {
                was_late = self.campaign_after(backoff).await.is_some_and(|took| took > in_time);
                backoff = (2 * backoff).min(VOTE_MAX).max(first);
            } else {
                backoff = first;
                // This node owns both senders, so neither wait fails.
                was_late = tokio::select! {
                    _ = own.changed() => *own.borrow() > in_time,
                    _ = others.changed() => true,
                };
            }
        }
    }

    /// Campaigns unless this node's vote changes within one or two times `backoff`. Returns how long
    /// the votes took to be stored, if a majority was obtained.
    async fn campaign_after(&self, backoff: Duration) -> Option<Duration> {
        let before = self.stored_vote().await?;
        let spread_ms = uuid::Uuid::new_v4().as_u128() % backoff.as_millis().max(1);
        let wait = backoff + Duration::from_millis(spread_ms as u64);
        let term = before.leader_id().term;
        let elected =
            self.await_metrics(|it| it.current_leader.is_some() && it.current_term >= term);
        let has_leader = timeout(wait, elected).await.is_ok();
        if has_leader || self.stored_vote().await? != before || !self.may_campaign() {
            return None;
        }
        let began = Instant::now();
        let has_majority = self.prepare_voters(term + 1, wait).await;
        if self.stored_vote().await?.leader_id().term != term || !self.may_campaign() {
            return None;
        }
        self.raft.trigger().elect(false).await.ok()?;
        self.stored_vote().await?;
        has_majority.then(|| began.elapsed())
    }

    fn may_campaign(&self) -> bool {
        self.voters().contains(&self.me())
            && !self.shared.is_isolated()
            && self.abstentions.lock().iter().all(|it| *it == Abstention::LateVotes)
    }

    /// This node's vote, once Raft has finished the writes that it has begun.
    async fn stored_vote(&self) -> Option<Vote> {
        self.raft.with_raft_state(|state| *state.vote_ref()).await.ok()
    }

    /// Asks the other voters to store their votes for `term`. Returns whether a majority has.
    async fn prepare_voters(&self, term: u64, within: Duration) -> bool {
        let (me, voters) = (self.me(), self.voters());
        let (vote, last) =
            (Vote::new(term, RaftId(me)), self.raft.data_metrics().borrow_watched().last_log);
        let others = self.members().into_iter().filter(|(id, _)| *id != me && voters.contains(id));
        let request = || GroupRequest::Vote { vote: vote.into(), last: last.map(Into::into) };
        let mut asked = self.shared.ask_each(others, request, within);
        let mut missing = voters.len() / 2;
        while missing > 0
            && let Some(answer) = asked.join_next().await
        {
            if let Ok((_, _, Ok(GroupResponse::Voted { granted: true, .. }))) = answer {
                missing -= 1;
            }
        }
        missing == 0
    }
}
