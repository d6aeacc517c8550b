//! Elections among voters whose disks are slow.
//!
//! A voter stores its vote before it answers. openraft waits for that answer only for its
//! election timeout, and then starts a new term, so disks that need longer would never elect
//! a leader. A node that sees such a late vote therefore suspends openraft's timer, and campaigns
//! with a growing backoff. It sends each vote request twice: the first one gives the voters time to
//! store their votes, and they answer openraft's own request from memory. Only that answer counts,
//! so Raft's safety does not depend on this module.
//!
//! A voter with a shorter log cannot win, but its campaigns would keep the term ahead of a slow voter
//! that can. It therefore backs off too, and starts no term while only longer logs refuse it.

use super::inner::GroupInner;
use super::message::{GroupRequest, GroupResponse};
use super::network::{CallError, NetworkContext};
use crate::raft::repr::LogIdRepr;
use crate::raft::{LogId, RaftId, Vote};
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
    /// Changes whenever a vote arrives after openraft has stopped waiting for it, or a voter has a longer log.
    arrived: watch::Sender<()>,
    /// The voters whose answers are awaited beyond openraft's timeout, one request for each.
    awaited: Mutex<BTreeSet<NodeId>>,
}

impl NetworkContext {
    /// Requests a vote. It notices an answer that shows a longer log or takes longer than `in_time`,
    /// even if the caller has given up by then.
    pub(super) async fn ask_for_vote(
        self: Arc<Self>,
        (voter, address): (NodeId, String),
        request: GroupRequest,
        in_time: Duration,
    ) -> Result<GroupResponse, CallError> {
        if !self.late_votes.awaited.lock().insert(voter) {
            return self.ask(Some(voter), &address, request, in_time).await;
        }
        let own = if let GroupRequest::Vote { last, .. } = request { last } else { None };
        let asked = tokio::spawn(async move {
            let began = Instant::now();
            let answer = self.ask(Some(voter), &address, request, VOTE_MAX).await;
            self.late_votes.awaited.lock().remove(&voter);
            if let Ok(GroupResponse::Voted { last, .. }) = answer
                && (began.elapsed() > in_time || is_longer(last, own))
            {
                self.late_votes.arrived.send_replace(());
            }
            answer
        });
        asked.await.unwrap_or_else(|error| Err(CallError(error.to_string(), None)))
    }
}

/// Whether the log that ends at `last` wins an election against the one that ends at `other`.
fn is_longer(last: Option<LogIdRepr>, other: Option<LogIdRepr>) -> bool {
    last.map(LogId::from) > other.map(LogId::from)
}

/// How the voters have answered the first of the two requests.
enum Support {
    Majority,
    /// All voters that have refused have longer logs, so one of them should lead.
    Outdated,
    /// Voters are missing, or know a later term, which only openraft's own request learns.
    Lacking,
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

    /// Times the elections for as long as no leader is known, and votes are late or this node is outdated.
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
                was_late = self.campaign_after(backoff, in_time).await.unwrap_or(false);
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

    /// Campaigns unless this node's vote changes within one or two times `backoff`. Returns whether
    /// the backoff must continue: the votes took longer than `in_time`, or this node is outdated.
    async fn campaign_after(&self, backoff: Duration, in_time: Duration) -> Option<bool> {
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
        let has_majority = match self.prepare_voters(term + 1, wait).await {
            Support::Majority => true,
            Support::Outdated => return Some(true),
            Support::Lacking => false,
        };
        if self.stored_vote().await?.leader_id().term != term || !self.may_campaign() {
            return None;
        }
        self.raft.trigger().elect(false).await.ok()?;
        self.stored_vote().await?;
        Some(has_majority && began.elapsed() > in_time)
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

    /// Asks the other voters to store their votes for `term`.
    async fn prepare_voters(&self, term: u64, within: Duration) -> Support {
        let (me, voters) = (self.me(), self.voters());
        let (vote, last) =
            (Vote::new(term, RaftId(me)), self.raft.data_metrics().borrow_watched().last_log);
        let others = self.members().into_iter().filter(|(id, _)| *id != me && voters.contains(id));
        let own = last.map(LogIdRepr::from);
        let request = || GroupRequest::Vote { vote: vote.into(), last: own };
        let mut asked = self.shared.ask_each(others, request, within);
        let (mut missing, mut refusing) = (voters.len() / 2, Vec::new());
        while missing > 0
            && let Some(answer) = asked.join_next().await
        {
            match answer {
                Ok((_, _, Ok(GroupResponse::Voted { granted: true, .. }))) => missing -= 1,
                Ok((_, _, Ok(GroupResponse::Voted { last, .. }))) => refusing.push(last),
                _ => {}
            }
        }
        if missing == 0 {
            Support::Majority
        } else if !refusing.is_empty() && refusing.into_iter().all(|last| is_longer(last, own)) {
            Support::Outdated
        } else {
            Support::Lacking
        }
    }
}
