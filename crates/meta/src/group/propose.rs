//! Proposals and read barriers from any node. They go to the leader, and are retried when it
//! changes.

use super::handle::LEADER_TIMEOUT;
use super::inner::GroupInner;
use super::level::Trigger;
use super::message::{GroupRequest, GroupResponse, NodeAddress};
use super::{ProposeError, RETRY};
use crate::raft::{ApplyResult, Proposal};
use crate::{Command, CommandOutcome, FeatureLevel, Rejected};
use holdfast_io::waits::{self, Dependency};
use holdfast_types::{NodeId, codec};
use std::{collections::BTreeSet, time::Duration};
use tokio::time::Instant;

/// The maximum encoded size of a command, which bounds a log entry. It is far above the longest
/// strings.
const COMMAND_BYTES_MAX: usize = 64 * 1024;
/// The time that is allowed for the network, in addition to a remote leader's own timeout.
const NETWORK_ALLOWANCE: Duration = Duration::from_millis(500);

/// The retry state of one request to the leader.
struct LeaderCall<'a> {
    inner: &'a GroupInner,
    until: Instant,
    /// The leader that the last redirect named.
    hint: Option<NodeAddress>,
    /// Why there is no answer yet.
    cause: String,
    /// Whether an attempt may have taken effect.
    unsure: bool,
    /// The number of attempts that had no redirect to follow.
    guesses: usize,
}

impl<'a> LeaderCall<'a> {
    fn new(inner: &'a GroupInner, within: Duration) -> Self {
        let cause = match *inner.shared.cluster.borrow() {
            Some(_) => "no leader is known; a majority of the voters is needed",
            None => "this node has not joined a cluster yet",
        };
        let until = Instant::now() + within;
        Self { inner, until, hint: None, cause: cause.to_owned(), unsure: false, guesses: 0 }
    }

    /// The node to ask. Raft learns of no election while this node's store hangs, so the other
    /// voters are then asked in turn, before the last known leader.
    fn guess_leader(&mut self) -> Option<NodeAddress> {
        let known = self.inner.leader();
        if !waits::overdue().iter().any(|it| it.dependency == Dependency::MetadataStore) {
            return known;
        }
        let (me, voters) = (self.inner.me(), self.inner.voters());
        let others =
            self.inner.members().into_iter().filter(|(id, _)| *id != me && voters.contains(id));
        let all: Vec<NodeAddress> = others.chain(known).collect();
        self.guesses += 1;
        all.iter().cycle().nth(self.guesses - 1).cloned()
    }

    /// Makes one attempt. Returns the leader's response, or `None` if the caller should retry.
    async fn attempt(
        &mut self,
        here: impl AsyncFnOnce(Duration) -> GroupResponse,
        request: impl FnOnce() -> GroupRequest,
    ) -> Option<GroupResponse> {
        let left = self.until.saturating_duration_since(Instant::now());
        let hint = self.hint.take();
        let leader = hint.or_else(|| self.guess_leader());
        let answer = match leader {
            None => None,
            Some((id, _)) if id == self.inner.me() => Some(here(left.min(LEADER_TIMEOUT)).await),
            Some((id, address)) => {
                let within = left.min(LEADER_TIMEOUT + NETWORK_ALLOWANCE);
                let asked = self.inner.shared.ask(Some(id), &address, request(), within);
                tokio::select! {
                    answer = asked => {
                        Some(answer.unwrap_or_else(|it| GroupResponse::Unsure(it.to_string())))
                    }
                    // A stalled leader never answers, so stop waiting once a successor is elected.
                    () = self.inner.led_by_another(id) => {
                        Some(GroupResponse::Unsure("the leader has changed".to_owned()))
                    }
                }
            }
        };
        match answer {
            Some(GroupResponse::NotLeader(Some(redirect))) if redirect.0 != self.inner.me() => {
                self.hint = Some(redirect);
            }
            Some(GroupResponse::NotLeader(_)) | None => {}
            Some(GroupResponse::Unsure(cause)) => (self.unsure, self.cause) = (true, cause),
            Some(
                GroupResponse::Proposed { .. }
                | GroupResponse::ReadPoint { .. }
                | GroupResponse::LevelRaised { .. }
                | GroupResponse::LevelBlocked(_),
            ) => return answer,
            Some(other) => {
                self.unsure = true;
                self.cause = format!("unexpected reply from the leader: {other:?}");
            }
        }
        // Wait before retrying, because a dead leader stays the known one until the next election.
        tokio::time::sleep(RETRY.min(self.until.saturating_duration_since(Instant::now()))).await;
        None
    }

    fn is_over(&self) -> bool {
        Instant::now() >= self.until || *self.inner.stop.borrow()
    }

    /// Returns the error for a call that has timed out.
    fn give_up(self) -> ProposeError {
        if self.unsure {
            ProposeError::Unknown
        } else {
            ProposeError::Unavailable(self.inner.metadata_fault().unwrap_or(self.cause))
        }
    }
}

impl GroupInner {
    /// Waits until a node other than `id` is elected. The leader that is known now may be outdated.
    async fn led_by_another(&self, id: NodeId) {
        let known = self.metrics().current_leader;
        let other = self.await_metrics(|now| {
            now.current_leader != known && now.current_leader.is_some_and(|leader| leader.0 != id)
        });
        if !other.await {
            // Raft has stopped. The caller's timeout ends this wait.
            std::future::pending::<()>().await;
        }
    }

    /// Succeeds only if the local catalogue includes the command. A caller would otherwise take its
    /// absence there for a later change that has undone it.
    pub(crate) async fn propose(
        &self,
        command: Command,
        within: Duration,
    ) -> Result<CommandOutcome, ProposeError> {
        let (outcome, is_applied) = self.commit(command, within, within).await?;
        is_applied.then_some(outcome).ok_or(ProposeError::Unknown)
    }

    /// Returns the outcome, and whether the local catalogue includes the command. Once the outcome is
    /// known, this waits at most `apply_max` for that.
    pub(crate) async fn commit(
        &self,
        command: Command,
        within: Duration,
        apply_max: Duration,
    ) -> Result<(CommandOutcome, bool), ProposeError> {
        if codec::encode(&command).len() > COMMAND_BYTES_MAX {
            let text = format!("a command must not exceed {COMMAND_BYTES_MAX} bytes");
            return Err(Rejected::Text(text).into());
        }
        self.check_able()?;
        let mut asking = LeaderCall::new(self, within);
        self.require_level(command.minimum_level(), asking.until).await?;
        let mut proposal = Proposal::new(*self.applied.borrow(), command);
        while !asking.is_over() {
            let here = async |within| self.propose_here(proposal.clone(), within).await;
            let first = !asking.unsure;
            let answer = asking.attempt(here, || GroupRequest::Propose(proposal.clone())).await;
            let Some(answer) = answer else { continue };
            match answer {
                GroupResponse::Proposed { index, applied: ApplyResult::Done(result) } => {
                    let until = asking.until.min(Instant::now() + apply_max);
                    let is_applied = self.wait_applied(index, until).await;
                    return Ok((result?, is_applied));
                }
                // This node lagged, so `since` was too low. Retrying under a new id is safe,
                // because only one copy was sent and it was not applied.
                GroupResponse::Proposed { index, applied: ApplyResult::Expired } if first => {
                    proposal = Proposal::new(index, proposal.command);
                }
                // An earlier attempt may have been applied, or the response is unexpected.
                _ => return Err(ProposeError::Unknown),
            }
        }
        Err(asking.give_up())
    }

    pub(crate) async fn raise_level(
        &self,
        without: BTreeSet<NodeId>,
        within: Duration,
    ) -> Result<(), ProposeError> {
        let mut asking = LeaderCall::new(self, within);
        self.read_barrier(within).await?;
        // Check locally first, because the leader may run a release that cannot decode the request
        // and report the blockers.
        self.check_raise(&Trigger::Operator { without: without.clone() }).await?;
        while self.feature_level() < FeatureLevel::NEWEST {
            if asking.is_over() {
                return Err(asking.give_up());
            }
            let trigger = Trigger::Operator { without: without.clone() };
            let here = async |_| self.raise_level_here(trigger).await;
            let request = || GroupRequest::RaiseLevel { without: without.clone() };
            match asking.attempt(here, request).await {
                Some(GroupResponse::LevelRaised { index }) => {
                    self.wait_applied(index, asking.until).await;
                    break;
                }
                Some(GroupResponse::LevelBlocked(blocked)) => return Err(blocked.into()),
                Some(_) => return Err(ProposeError::Unknown),
                None => {}
            }
        }
        Ok(())
    }

    /// Fails fast on a leader with a metadata fault, which would otherwise time out with an unknown
    /// outcome.
    fn check_able(&self) -> Result<(), ProposeError> {
        match self.metadata_fault().filter(|_| self.leads()) {
            Some(cause) => Err(ProposeError::Unavailable(cause)),
            None => Ok(()),
        }
    }

    pub(crate) async fn read_barrier(&self, within: Duration) -> Result<(), ProposeError> {
        self.check_able()?;
        let mut asking = LeaderCall::new(self, within);
        while !asking.is_over() {
            let here = async |within| self.read_point_here(within).await;
            let answer = asking.attempt(here, || GroupRequest::ReadPoint).await;
            // A read has no side effects, so its outcome is never in doubt.
            asking.unsure = false;
            match answer {
                Some(GroupResponse::ReadPoint { index }) => {
                    if self.wait_history_compared(asking.until).await
                        && self.wait_applied(index, asking.until).await
                    {
                        return Ok(());
                    }
                    asking.cause = "this node lags behind the leader".to_owned();
                }
                Some(_) => return Err(ProposeError::Unknown),
                None => {}
            }
        }
        Err(asking.give_up())
    }
}
