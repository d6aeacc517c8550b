//! openraft's client for another member, which turns its calls into the group's messages.

use super::message::{AppendResultRepr, GroupRequest, GroupResponse};
use super::network::{CallError, ISOLATED, NetworkContext};
use super::peer_history::ReportedRaftState;
use super::timing;
use crate::raft::{LogId, RaftId, Snapshot, SnapshotData, Types, Vote};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory, v2::RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::{BasicNode, OptionalSend};
use std::{sync::Arc, time::Duration};

/// The backoff for an unreachable follower. It is below the election timeout, so that a returning
/// follower gets a heartbeat in time.
const UNREACHABLE_MS: u64 = 200;

/// Makes a [`RaftPeer`] for each other member.
pub(crate) struct Network {
    pub(crate) shared: Arc<NetworkContext>,
    pub(crate) snapshot_chunk_bytes: usize,
}

impl RaftNetworkFactory<Types> for Network {
    type Network = RaftPeer;

    async fn new_client(&mut self, target: RaftId, node: &BasicNode) -> RaftPeer {
        let (shared, address) = (self.shared.clone(), node.addr.clone());
        RaftPeer { shared, target, address, snapshot_chunk_bytes: self.snapshot_chunk_bytes }
    }
}

/// The Raft client for one other member.
pub(crate) struct RaftPeer {
    shared: Arc<NetworkContext>,
    target: RaftId,
    /// The member's listed address.
    address: String,
    snapshot_chunk_bytes: usize,
}

impl RaftPeer {
    async fn ask(
        &self,
        request: GroupRequest,
        within: Duration,
    ) -> Result<GroupResponse, Unreachable<Types>> {
        if self.shared.is_isolated() {
            return Err(Unreachable::new(&CallError(ISOLATED.to_owned(), None)));
        }
        let answer = match request {
            GroupRequest::Vote { .. } => {
                let voter = (self.target.0, self.address.clone());
                self.shared.clone().ask_for_vote(voter, request, within).await
            }
            _ => self.shared.ask(Some(self.target.0), &self.address, request, within).await,
        };
        let answer = answer.map_err(|error| Unreachable::new(&error))?;
        self.shared.responders.note(self.target.0);
        Ok(answer)
    }

    /// Remembers what this member has reported of its log and its vote.
    fn note(&self, last: Option<LogId>, vote: Option<Vote>) {
        self.shared.peer_history.note(self.target.0, ReportedRaftState { last, vote });
    }

    fn unexpected(&self, answer: &GroupResponse) -> Unreachable<Types> {
        Unreachable::from_string(format!("{}: unexpected reply: {answer:?}", self.address))
    }

    /// Sends all chunks of `snapshot`, and returns the member's vote. The member has installed the
    /// snapshot unless that vote is higher than `vote`. After an error, openraft starts again.
    async fn send_chunks(
        &self,
        vote: Vote,
        snapshot: Snapshot,
    ) -> Result<Vote, Unreachable<Types>> {
        let (meta, SnapshotData { id, bytes }) = (snapshot.meta, snapshot.snapshot);
        let mut offset = 0;
        loop {
            let end = bytes.len().min(offset + self.snapshot_chunk_bytes);
            let done = end == bytes.len();
            let request = GroupRequest::Snapshot {
                vote: vote.into(),
                last: meta.last_log_id.map(Into::into),
                membership: (&meta.last_membership).into(),
                id: id.clone(),
                offset: offset as u64,
                data: bytes[offset..end].to_vec(),
                done,
            };
            let within = timing::snapshot_chunk_timeout(if done { end as u64 } else { 0 });
            match self.ask(request, within).await? {
                GroupResponse::Received { vote: theirs } if done || Vote::from(theirs) > vote => {
                    return Ok(theirs.into());
                }
                GroupResponse::Received { .. } => offset = end,
                other => return Err(self.unexpected(&other)),
            }
        }
    }
}

impl RaftNetworkV2<Types> for RaftPeer {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let (prev, all) = (rpc.prev_log_id, rpc.last_log_id());
        let request = GroupRequest::Append {
            vote: rpc.vote.into(),
            prev: prev.map(Into::into),
            entries: rpc.entries.into_iter().map(Into::into).collect(),
            commit: rpc.leader_commit.map(Into::into),
        };
        let stored = match (self.ask(request, option.hard_ttl()).await?, prev) {
            (GroupResponse::Appended(AppendResultRepr::Success), _) => all,
            (GroupResponse::Appended(AppendResultRepr::Partial(upto)), _) => upto.map(Into::into),
            (GroupResponse::Appended(AppendResultRepr::Conflict), Some(log_id)) => {
                return Ok(Err(AppendError::Conflict { log_id, hint: None }));
            }
            (GroupResponse::Appended(AppendResultRepr::HigherVote(vote)), _) => {
                return Ok(Err(AppendError::HigherVote(vote.into())));
            }
            (other, _) => return Err(self.unexpected(&other).into()),
        };
        self.note(stored, None);
        Ok(Ok(stored))
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        tokio::select! {
            theirs = self.send_chunks(vote, snapshot) => Ok(SnapshotResponse::new(theirs?)),
            closed = cancel => Err(closed.into()),
        }
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let last = rpc.last_log_id.map(Into::into);
        let request = GroupRequest::Vote { vote: rpc.vote.into(), last };
        match self.ask(request, option.hard_ttl()).await? {
            GroupResponse::Voted { vote, granted, last } => {
                let (vote, last_log_id) = (vote.into(), last.map(Into::into));
                self.note(last_log_id, Some(vote));
                Ok(VoteResponse { vote, vote_granted: granted, last_log_id })
            }
            other => Err(self.unexpected(&other).into()),
        }
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(Duration::from_millis(UNREACHABLE_MS))))
    }
}
