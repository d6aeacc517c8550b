//! Handles requests from other nodes.

use super::bootstrap::{Acceptor, Ballot, InitialMembership, InitialVoter};
use super::inner::{Bootstrap, GroupInner};
use super::level::Trigger;
use super::message::{self, Envelope, GroupRequest, GroupResponse, RefusalReason};
use super::network::ISOLATED;
use super::peer_history::{self, ReportedRaftState};
use super::receive::ChunkOutcome;
use super::{BootstrapMode, Incarnation, MetaConfig};
use crate::FeatureLevel;
use crate::raft::repr::{EntryRepr, LogIdRepr, VoteRepr};
use crate::raft::{Entry, LeaderId, LogId, Proposal, RaftId, Types};
use crate::store::{as_snapshot, key};
use holdfast_types::NodeId;
use openraft::errors::{ClientWriteError, ForwardReason, LinearizableReadError, RaftError};
use openraft::raft::{AppendEntriesRequest, AppendError, VoteRequest};
use openraft::{BasicNode, ChangeMembers, ReadPolicy};
use std::ops::ControlFlow::{self, Break, Continue};
use std::{collections::BTreeMap, time::Duration};
use tokio::time::Instant;

/// How long a leader waits for a proposal or membership change before it reports an unknown
/// outcome. A healthy quorum answers in milliseconds.
pub(super) const LEADER_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of voters and learners, which equals the catalogue's node limit.
const MEMBERS_MAX: usize = 1024;
const RUNS_TWICE: &str = "another process is running with this node's id";

impl GroupInner {
    /// The answer to another node's request.
    pub(crate) async fn handle(&self, supported: FeatureLevel, request: &[u8]) -> Vec<u8> {
        let decoded = Incarnation::strip_from(request);
        let decoded = decoded.and_then(|(theirs, request)| Ok((theirs, message::decode(request)?)));
        let answer = match decoded {
            Ok(_) if *self.stop.borrow() => stopped("it was shut down"),
            Ok(_) if self.shared.first.borrow().is_some() => stopped(RUNS_TWICE),
            Ok((theirs, envelope)) => match self.check(theirs, supported, &envelope) {
                Ok(()) => self.answer(envelope.from, supported, envelope.request).await,
                Err(refused) => GroupResponse::Refused(refused),
            },
            Err(refused) => GroupResponse::Refused(refused),
        };
        self.shared.incarnation.borrow().prepend_to(message::encode(&answer))
    }

    /// Checks that the sender may make this request.
    fn check(
        &self,
        theirs: Incarnation,
        supported: FeatureLevel,
        envelope: &Envelope,
    ) -> Result<(), RefusalReason> {
        let members_only = !envelope.request.is_open_to_all();
        let mine = *self.shared.cluster.borrow();
        if members_only && (mine.is_none() || envelope.cluster != mine) {
            return Err(RefusalReason::OtherCluster(mine));
        }
        // Refuse an outdated release only if its node belongs to this cluster. A node without a
        // cluster must still discover this one, or it could form a second cluster.
        let admitted = self.check_peer(envelope.from, supported);
        if envelope.cluster.is_some() && envelope.cluster == mine {
            admitted.map_err(|outdated| RefusalReason::Stopped(outdated.to_string()))?;
        }
        // Only Raft traffic shows that a newer group has this node as a member. Other requests may
        // come from a trial recovery of a copy, while this group still works.
        if envelope.request.is_raft() {
            self.shared.observe_group(theirs);
        }
        if self.shared.later.borrow().is_some() {
            let cause = "it is leaving a metadata group that was replaced by a recovery";
            return Err(RefusalReason::Stopped(cause.to_owned()));
        }
        if members_only && theirs != *self.shared.incarnation.borrow() {
            return Err(RefusalReason::Superseded);
        }
        // A removed leader may finish replicating its own removal, but may not campaign or join.
        let asks =
            matches!(envelope.request, GroupRequest::Vote { .. } | GroupRequest::Join { .. });
        if asks && self.catalogue.borrow().was_removed(envelope.from) {
            return Err(RefusalReason::Removed);
        }
        Ok(())
    }

    async fn answer(
        &self,
        from: NodeId,
        supported: FeatureLevel,
        request: GroupRequest,
    ) -> GroupResponse {
        let recalled = |last| peer_history::answer(ReportedRaftState { last, vote: None });
        match request {
            // This node's term rises while it is isolated, and an answer would depose the leader.
            _ if request.is_raft() && self.shared.is_isolated() => stopped(ISOLATED),
            GroupRequest::Succeed => self.succeed(from).await,
            GroupRequest::Append { vote, prev, entries, commit } => {
                let leader_commit = commit.map(Into::into);
                let rpc = match append_request(vote, prev, entries) {
                    Ok(rpc) => AppendEntriesRequest { leader_commit, ..rpc },
                    Err(refused) => return GroupResponse::Refused(refused),
                };
                // A leader stores an entry before it sends it.
                let stored = ReportedRaftState { last: rpc.leader_commit, vote: None };
                self.shared.peer_history.note(from, stored);
                if self.contradicts_applied(&rpc).await
                    && let Some(own) = self.export(String::new())
                {
                    // The leader repeats its request, so a failure here is retried.
                    self.leave_fork(own).await;
                    return stopped("it has applied entries that the leader lacks");
                }
                if self.defers_rejection(rpc.vote) {
                    return stopped("it is comparing its log with the leader's");
                }
                match self.raft.append_entries(rpc).await {
                    Ok(response) => {
                        if !matches!(response, Err(AppendError::HigherVote(_))) {
                            self.shared.leader_contact.note();
                        }
                        GroupResponse::Appended(response.into())
                    }
                    Err(error) => stopped(error),
                }
            }
            GroupRequest::Vote { vote, last } => {
                let rpc = VoteRequest {
                    vote: vote.into(),
                    last_log_id: last.map(|last| candidate_last(last.into())),
                    leadership_transfer_from: self.handed_over_vote(),
                };
                if !self.may_vote_for(rpc.last_log_id) {
                    let cause = "both this voter and the candidate have lost metadata that this voter had acknowledged";
                    return stopped(cause);
                }
                if self.has_other_history(from, rpc.last_log_id).await {
                    self.give_up_lost_entry_of(from).await;
                    return stopped("it has applied entries that the candidate lacks");
                }
                match self.raft.vote(rpc).await {
                    Ok(response) => GroupResponse::Voted {
                        vote: response.vote.into(),
                        granted: response.vote_granted,
                        last: response.last_log_id.map(Into::into),
                    },
                    Err(error) => stopped(error),
                }
            }
            GroupRequest::Snapshot { vote, id, offset, data, done, .. } => {
                let piece =
                    self.receiving.lock().await.receive_chunk(&id, offset, &data, done).await;
                // Use the log position inside the snapshot and ignore the request's, because a
                // restart can read only the former.
                let (bytes, position) = match piece {
                    ChunkOutcome::Kept => return GroupResponse::Received { vote },
                    ChunkOutcome::Misplaced => return GroupResponse::Misplaced,
                    ChunkOutcome::Bad(cause) => {
                        return GroupResponse::Refused(RefusalReason::Malformed(cause));
                    }
                    ChunkOutcome::Complete(bytes, last, membership) => (bytes, (last, membership)),
                };
                let snapshot = as_snapshot(id, bytes, position);
                match self.raft.install_full_snapshot(vote.into(), snapshot).await {
                    Ok(response) => GroupResponse::Received { vote: response.vote.into() },
                    Err(error) => stopped(error),
                }
            }
            GroupRequest::Propose(proposal) => self.propose_here(proposal, LEADER_TIMEOUT).await,
            GroupRequest::ReadPoint => self.read_point_here(LEADER_TIMEOUT).await,
            GroupRequest::Join { .. } if from == self.me() => {
                GroupResponse::Unsure(RUNS_TWICE.to_owned())
            }
            GroupRequest::Join { address } => {
                self.record_address(from, &address);
                self.admit_if_supported(from, supported, address).await
            }
            GroupRequest::Observe { next, version } => {
                self.note_observer(from, version);
                self.serve_observer(next).await
            }
            GroupRequest::Presence => GroupResponse::Presence(self.presence.lock().clone()),
            GroupRequest::LogIdAt { index } => recalled(self.log_id_at(index).await),
            GroupRequest::Support => GroupResponse::Support(self.own_support()),
            GroupRequest::Holders => self.report_holders(),
            GroupRequest::RaiseLevel { without } => {
                self.raise_level_here(Trigger::Operator { without }).await
            }
            GroupRequest::Fetch { index, id, offset } => self.part(index, &id, offset).await,
            // A second process with this node's id learns whether this one is an outdated copy.
            GroupRequest::Recall if from == self.me() => {
                recalled(self.lost_log_id.or(self.rolled_back_from.get().copied()))
            }
            GroupRequest::Recall => peer_history::answer(self.shared.peer_history.of(from)),
            GroupRequest::Process => GroupResponse::Process {
                process: self.shared.process,
                counts: self.is_active_member(),
            },
            GroupRequest::Discover => self.discovery(&*self.bootstrap.lock().await),
            GroupRequest::Prepare { seeds, ballot } => {
                self.vote_on_founding(from, &seeds, |acceptor| self.promise(acceptor, ballot)).await
            }
            GroupRequest::Accept { seeds, ballot, founding } => {
                self.vote_on_founding(from, &seeds, |it| self.accept(it, ballot, founding)).await
            }
        }
    }

    /// Commits a proposal if this node is the leader.
    pub(crate) async fn propose_here(&self, proposal: Proposal, within: Duration) -> GroupResponse {
        if !self.leads() {
            return GroupResponse::NotLeader(self.leader());
        }
        if self.is_handing_over.load(std::sync::atomic::Ordering::SeqCst) {
            return GroupResponse::NotLeader(None);
        }
        match tokio::time::timeout(within, self.raft.client_write(proposal)).await {
            Ok(Ok(done)) => {
                GroupResponse::Proposed { index: done.log_id.index, applied: done.data }
            }
            Ok(Err(error)) => write_failure(error),
            Err(_) => GroupResponse::Unsure("no quorum of voters answered in time".to_owned()),
        }
    }

    /// Returns the read index for a linearizable read, if this node is the leader.
    pub(crate) async fn read_point_here(&self, within: Duration) -> GroupResponse {
        if !self.leads() {
            return GroupResponse::NotLeader(self.leader());
        }
        match tokio::time::timeout(within, self.raft.get_read_log_id(ReadPolicy::ReadIndex)).await {
            Ok(Ok((point, _))) => GroupResponse::ReadPoint { index: point.index() },
            Ok(Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)))) => {
                GroupResponse::Unsure("too few of the voters answer".to_owned())
            }
            Ok(Err(error)) if error.forward_to_leader().is_some() => deposed(),
            Ok(Err(error)) => GroupResponse::Unsure(error.to_string()),
            Err(_) => GroupResponse::Unsure("no quorum of voters answered in time".to_owned()),
        }
    }

    pub(crate) fn leads(&self) -> bool {
        self.metrics().current_leader == Some(RaftId(self.me()))
    }

    /// Admits a node as a learner, or updates its address.
    pub(crate) async fn admit_learner(&self, node: NodeId, address: String) -> GroupResponse {
        if !self.leads() {
            return GroupResponse::NotLeader(self.leader());
        }
        let change = match plan_admission(&self.members(), node, &address) {
            Continue(change) => change,
            Break(answer) => return answer,
        };
        tracing::info!(%node, address, "a node joins the metadata group");
        match tokio::time::timeout(LEADER_TIMEOUT, self.raft.change_membership(change, true)).await
        {
            Ok(Ok(_)) => GroupResponse::Joined,
            Ok(Err(error)) => write_failure(error),
            Err(_) => GroupResponse::Unsure("no quorum of voters answered in time".to_owned()),
        }
    }

    /// Handles a prepare request, and returns this node's promise with its address and store id.
    pub(crate) fn promise(
        &self,
        acceptor: &mut Acceptor,
        ballot: Ballot,
    ) -> Result<GroupResponse, Ballot> {
        let accepted = acceptor.prepare(ballot)?;
        let address = self.shared.config.advertise.clone();
        let founder = InitialVoter { address, store_id: self.store.store_id() };
        Ok(GroupResponse::Promised { node: self.me(), founder, accepted })
    }

    /// Handles an accept request.
    pub(crate) fn accept(
        &self,
        acceptor: &mut Acceptor,
        ballot: Ballot,
        founding: InitialMembership,
    ) -> Result<GroupResponse, Ballot> {
        acceptor.accept(ballot, founding).map(|()| GroupResponse::Accepted { node: self.me() })
    }

    /// Runs one step of the acceptor, and persists its state before replying (I8).
    pub(crate) async fn vote_on_founding(
        &self,
        proposer: NodeId,
        seeds: &[String],
        step: impl FnOnce(&mut Acceptor) -> Result<GroupResponse, Ballot>,
    ) -> GroupResponse {
        let mut bootstrap = self.bootstrap.lock().await;
        if self.shared.cluster.borrow().is_some() {
            return self.discovery(&bootstrap);
        }
        if let Some(refusal) = bootstrap.refusal(&self.shared.config, seeds) {
            return refusal;
        }
        if proposer != self.me() {
            bootstrap.heard = Some(Instant::now());
        }
        let mut acceptor = bootstrap.acceptor.clone();
        let answer = match step(&mut acceptor) {
            Ok(answer) => answer,
            Err(higher) => return GroupResponse::Preempted(higher),
        };
        let stored = acceptor.clone();
        if let Err(error) = self.store.run(move |store| store.put(key::BALLOT, &stored)).await {
            return stopped(error);
        }
        bootstrap.acceptor = acceptor;
        answer
    }
}

/// The membership change that lists `node` at `address`, or the answer if none is needed or allowed.
fn plan_admission(
    members: &BTreeMap<NodeId, String>,
    node: NodeId,
    address: &str,
) -> ControlFlow<GroupResponse, ChangeMembers<RaftId, BasicNode>> {
    let entry = BTreeMap::from([(RaftId(node), BasicNode { addr: address.to_owned() })]);
    match members.get(&node) {
        Some(held) if held == address => Break(GroupResponse::Joined),
        // Changing the address is safe, because every connection names its intended peer by id.
        Some(_) => Continue(ChangeMembers::SetNodes(entry)),
        None if members.len() < MEMBERS_MAX => Continue(ChangeMembers::AddNodes(entry)),
        None => Break(stopped(format!(
            "the metadata group already has the maximum of {MEMBERS_MAX} members"
        ))),
    }
}

impl Bootstrap {
    /// Why this node, which has no cluster yet, takes no part in forming one among `seeds`.
    fn refusal(&self, config: &MetaConfig, seeds: &[String]) -> Option<GroupResponse> {
        let cause = match &self.seeds {
            _ if config.only_joins => {
                "it holds volumes of an existing cluster and will not form a new one"
            }
            _ if config.bootstrap_mode == BootstrapMode::Never => {
                "it is configured not to form a cluster"
            }
            Some(mine) if mine == seeds => return None,
            Some(mine) => {
                return Some(GroupResponse::Refused(RefusalReason::OtherSeeds(mine.clone())));
            }
            None => "it is starting",
        };
        Some(stopped(cause))
    }
}

pub(super) fn stopped(error: impl std::fmt::Display) -> GroupResponse {
    GroupResponse::Refused(RefusalReason::Stopped(error.to_string()))
}

/// Converts an append without its commit index, and checks that its entries are consecutive.
pub(super) fn append_request(
    vote: VoteRepr,
    prev: Option<LogIdRepr>,
    entries: Vec<EntryRepr>,
) -> Result<AppendEntriesRequest<Types>, RefusalReason> {
    let (vote, prev_log_id) = (vote.into(), prev.map(LogId::from));
    let entries: Vec<Entry> = entries.into_iter().map(Into::into).collect();
    let first = prev_log_id.map_or(0, |prev| prev.index.saturating_add(1));
    let mut indices = entries.iter().map(|entry| entry.log_id.index);
    if (first..).zip(&mut indices).all(|(wanted, index)| wanted == index) {
        Ok(AppendEntriesRequest { vote, prev_log_id, entries, leader_commit: None })
    } else {
        Err(RefusalReason::Malformed("the log entries are not consecutive".to_owned()))
    }
}

/// The end of a candidate's log, for the comparison with a voter's. Each founder writes the same first
/// entry under its own id, so that id must not count against a candidate.
fn candidate_last(last: LogId) -> LogId {
    let highest = LeaderId { term: 0, node_id: RaftId(NodeId::from_u128(u128::MAX)) };
    last.max(LogId { leader_id: highest, index: 0 })
}

/// The response to a write that Raft has not committed.
fn write_failure(error: RaftError<Types, ClientWriteError<Types>>) -> GroupResponse {
    match error.api_error() {
        // No quorum has answered this leader lately, so it has not appended the entry.
        Some(ClientWriteError::ForwardToLeader(it)) if it.reason == ForwardReason::LeaseExpired => {
            GroupResponse::NotLeader(None)
        }
        // The entry may survive in a future leader's log.
        Some(ClientWriteError::ForwardToLeader(_) | ClientWriteError::LogEntryDiscarded(_)) => {
            deposed()
        }
        _ => GroupResponse::Unsure(error.to_string()),
    }
}

fn deposed() -> GroupResponse {
    GroupResponse::Unsure("the leader lost its role before it could answer".to_owned())
}
