//! Raft's messages over the [`Transport`].

use super::message::{self, Answer, AppendForm, Discovery, Envelope, Refused, Request};
use super::places::Places;
use super::recall::{Recall, Said};
use super::silence::{Heard, Led};
use super::{Lineage, MetaConfig, Transport};
use crate::raft::{RaftId, Types};
use holdfast_types::{ClusterId, NodeId};
use openraft::error::{
    InstallSnapshotError, RPCError, RaftError, RemoteError, SnapshotMismatch, Unreachable,
};
use openraft::network::{Backoff, RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    VoteRequest, VoteResponse,
};
use openraft::{BasicNode, SnapshotSegmentId};
use std::{sync::Arc, time::Duration};
use tokio::sync::watch;

/// How long an unreachable follower is left alone: below an election timeout, so that one that is
/// back does not miss its heartbeats.
const UNREACHABLE_MS: u64 = 200;

/// What every part of the group needs to ask others.
pub(crate) struct Shared {
    pub(crate) config: MetaConfig,
    pub(crate) transport: Arc<dyn Transport>,
    /// The cluster, as the store has it.
    pub(crate) cluster: watch::Sender<Option<ClusterId>>,
    /// Which group of that cluster, as the store has it.
    pub(crate) lineage: watch::Sender<Lineage>,
    /// A later group of the cluster that was heard of.
    pub(crate) later: watch::Sender<Option<Lineage>>,
    /// Whether a member said that this node was removed.
    pub(crate) removed: watch::Sender<bool>,
    /// Drawn at random: tells this process from another one with a copy of its data.
    pub(crate) process: u128,
    /// Where the other process is that is this node, once this one has given way to it.
    pub(crate) first: watch::Sender<Option<String>>,
    /// Where members are that have moved.
    pub(crate) places: Places,
    /// What members have said.
    pub(crate) recall: Recall,
    /// Members that answer Raft's messages.
    pub(crate) heard: Heard,
    /// Whether there is a leader: who only learns knows the last one for ever.
    pub(crate) led: Led,
}

/// Why there is no answer.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct NoAnswer(pub(crate) String, pub(crate) Option<Refused>);

impl NoAnswer {
    /// Whether somebody is there who does not know such questions: an earlier release.
    pub(crate) fn is_not_understood(&self) -> bool {
        matches!(self.1, Some(Refused::Malformed(_)))
    }
}

impl Shared {
    pub(crate) fn new(
        config: MetaConfig,
        transport: Arc<dyn Transport>,
        cluster: Option<ClusterId>,
        lineage: Lineage,
    ) -> Self {
        Self {
            config,
            transport,
            cluster: watch::Sender::new(cluster),
            lineage: watch::Sender::new(lineage),
            later: watch::Sender::new(None),
            removed: watch::Sender::new(false),
            process: uuid::Uuid::new_v4().as_u128(),
            first: watch::Sender::new(None),
            places: Places::default(),
            recall: Recall::default(),
            heard: Heard::default(),
            led: Led::default(),
        }
    }

    /// Asks `to`, which the group lists at `address`, wherever it is now; or whoever is at `address`.
    pub(crate) async fn ask(
        &self,
        to: Option<NodeId>,
        address: &str,
        request: Request,
        within: Duration,
    ) -> Result<Answer, NoAnswer> {
        let cluster = *self.cluster.borrow();
        let envelope = Envelope { from: self.config.node, cluster, request };
        let address = match to {
            Some(node) => self.places.of(node, address),
            None => address.to_owned(),
        };
        let request = self.lineage.borrow().say(message::encode(&envelope));
        let call = self.transport.call(to, &address, request);
        let answered = match tokio::time::timeout(within, call).await {
            Ok(answered) => answered,
            Err(_) => Err(format!("no answer within {} ms", within.as_millis())),
        };
        let bytes = match answered {
            Ok(bytes) => bytes,
            Err(cause) => {
                if let Some(node) = to {
                    self.places.lost(node, &address);
                }
                return Err(NoAnswer(format!("{address}: {cause}"), None));
            }
        };
        let heard = Lineage::hear(&bytes);
        match heard.and_then(|(lineage, answer)| Ok((lineage, message::decode(answer)?))) {
            Ok((lineage, Answer::Discovered(found))) => {
                if cluster.is_some() && found.cluster == cluster {
                    self.hear_of(lineage);
                }
                Ok(Answer::Discovered(Discovery { lineage, ..found }))
            }
            Ok((lineage, Answer::Refused(refused))) => {
                if refused == Refused::Superseded {
                    self.hear_of(lineage);
                }
                if refused == Refused::Removed && !self.removed.send_replace(true) {
                    tracing::error!(
                        node = %self.config.node,
                        "this node was removed from the cluster; to rejoin, it needs an empty data directory"
                    );
                }
                Err(NoAnswer(format!("{address}: {refused}"), Some(refused)))
            }
            Ok((_, answer)) => Ok(answer),
            Err(refused) => Err(NoAnswer(format!("{address}: {refused}"), None)),
        }
    }

    /// Another node of this cluster speaks for the group of `lineage`.
    pub(crate) fn hear_of(&self, lineage: Lineage) {
        let is_news = |later: &mut Option<Lineage>| {
            let known = later.unwrap_or(*self.lineage.borrow());
            let is_news = lineage > known;
            *later = if is_news { Some(lineage) } else { *later };
            is_news
        };
        if self.later.send_if_modified(is_news) {
            tracing::warn!(
                node = %self.config.node,
                %lineage,
                "the metadata group was recovered on another node; this node is leaving the old \
                 group to join the new one"
            );
        }
    }

    /// This node's store is of that group now.
    pub(crate) fn begin_anew(&self, lineage: Lineage) {
        self.lineage.send_replace(lineage);
        self.later.send_replace(None);
    }
}

/// Makes a [`Peer`] for each other member.
pub(crate) struct Network(pub(crate) Arc<Shared>);

impl RaftNetworkFactory<Types> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: RaftId, node: &BasicNode) -> Peer {
        Peer { shared: self.0.clone(), target, address: node.addr.clone() }
    }
}

/// Another member.
pub(crate) struct Peer {
    shared: Arc<Shared>,
    target: RaftId,
    /// Where the group lists it.
    address: String,
}

type RpcError<E> = RPCError<RaftId, BasicNode, E>;

impl Peer {
    async fn ask<E: std::error::Error>(
        &self,
        request: Request,
        option: &RPCOption,
    ) -> Result<Answer, RpcError<E>> {
        let to = Some(self.target.0);
        match self.shared.ask(to, &self.address, request, option.hard_ttl()).await {
            Ok(answer) => {
                self.shared.heard.note(self.target.0);
                Ok(answer)
            }
            Err(error) => Err(RPCError::Unreachable(Unreachable::new(&error))),
        }
    }

    fn unexpected<E: std::error::Error>(&self, answer: &Answer) -> RpcError<E> {
        let error = NoAnswer(format!("{}: unexpected reply: {answer:?}", self.address), None);
        RPCError::Unreachable(Unreachable::new(&error))
    }
}

impl RaftNetwork<Types> for Peer {
    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<RaftId>, RpcError<RaftError<RaftId>>> {
        let all = rpc.entries.last().map(|entry| entry.log_id).or(rpc.prev_log_id);
        let request = Request::Append {
            vote: rpc.vote.into(),
            prev: rpc.prev_log_id.map(Into::into),
            entries: rpc.entries.into_iter().map(Into::into).collect(),
            commit: rpc.leader_commit.map(Into::into),
        };
        match self.ask(request, &option).await? {
            Answer::Appended(form) => Ok(match form {
                AppendForm::Success => {
                    self.shared.recall.note(self.target.0, Said { last: all, vote: None });
                    AppendEntriesResponse::Success
                }
                AppendForm::Partial(upto) => {
                    let last = upto.map(Into::into);
                    self.shared.recall.note(self.target.0, Said { last, vote: None });
                    AppendEntriesResponse::PartialSuccess(last)
                }
                AppendForm::Conflict => AppendEntriesResponse::Conflict,
                AppendForm::HigherVote(vote) => AppendEntriesResponse::HigherVote(vote.into()),
            }),
            other => Err(self.unexpected(&other)),
        }
    }

    async fn install_snapshot(
        &mut self,
        rpc: InstallSnapshotRequest<Types>,
        option: RPCOption,
    ) -> Result<InstallSnapshotResponse<RaftId>, RpcError<RaftError<RaftId, InstallSnapshotError>>>
    {
        let place = SnapshotSegmentId { id: rpc.meta.snapshot_id.clone(), offset: rpc.offset };
        let request = Request::Snapshot {
            vote: rpc.vote.into(),
            last: rpc.meta.last_log_id.map(Into::into),
            membership: (&rpc.meta.last_membership).into(),
            id: rpc.meta.snapshot_id,
            offset: rpc.offset,
            data: rpc.data,
            done: rpc.done,
        };
        match self.ask(request, &option).await? {
            Answer::Received { vote } => Ok(InstallSnapshotResponse { vote: vote.into() }),
            Answer::Misplaced => {
                let expect = SnapshotSegmentId { id: place.id.clone(), offset: 0 };
                let mismatch = SnapshotMismatch { expect, got: place };
                let error = RaftError::APIError(InstallSnapshotError::SnapshotMismatch(mismatch));
                Err(RPCError::RemoteError(RemoteError::new(self.target, error)))
            }
            other => Err(self.unexpected(&other)),
        }
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<RaftId>,
        option: RPCOption,
    ) -> Result<VoteResponse<RaftId>, RpcError<RaftError<RaftId>>> {
        let last = rpc.last_log_id.map(Into::into);
        let request = Request::Vote { vote: rpc.vote.into(), last };
        match self.ask(request, &option).await? {
            Answer::Voted { vote, granted, last } => {
                let said = Said { last: last.map(Into::into), vote: Some(vote.into()) };
                self.shared.recall.note(self.target.0, said);
                Ok(VoteResponse {
                    vote: vote.into(),
                    vote_granted: granted,
                    last_log_id: last.map(Into::into),
                })
            }
            other => Err(self.unexpected(&other)),
        }
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(Duration::from_millis(UNREACHABLE_MS)))
    }
}
