//! Internals that are exposed only to fuzz targets (feature `fuzzing`): the stored formats of the
//! group's state, its messages, and the Raft state machine.

use crate::group::message;
use crate::raft::LeaderId;
use crate::raft::{
    ApplyResult, Entry, LogId, Proposal, RaftId, ReplicatedState, RequestId, repr::EntryRepr,
    snapshot,
};
use crate::{Catalogue, Command, CommandOutcome, Rejected};
use holdfast_types::NodeId;
use openraft::EntryPayload;

/// Why a snapshot cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(transparent)]
pub struct BadRaftSnapshot(snapshot::DecodeError);

/// Why a peer's message cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(transparent)]
pub struct BadMessage(message::RefusalReason);

/// The replicated state of one node.
#[derive(Clone, Default)]
pub struct FuzzStateMachine(ReplicatedState);

/// The result of applying a proposal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProposalResult {
    /// The command's result, which is the cached one for a retry.
    Done(Box<Result<CommandOutcome, Rejected>>),
    /// The proposal is too old to be deduplicated, and was not applied.
    Expired,
}

impl FuzzStateMachine {
    /// Decodes a snapshot, or returns why it is invalid.
    pub fn load(snapshot: &[u8]) -> Result<Self, BadRaftSnapshot> {
        snapshot::decode(snapshot).map(Self).map_err(BadRaftSnapshot)
    }

    /// Encodes the state as a snapshot.
    #[must_use]
    pub fn raft_snapshot(&self) -> Vec<u8> {
        snapshot::encode(&self.0)
    }

    /// The catalogue that the applied entries have produced.
    #[must_use]
    pub fn catalogue(&self) -> &Catalogue {
        &self.0.catalogue
    }

    /// Applies a proposal as the entry at `index`. `since` is the proposer's applied index when it
    /// first sent it.
    pub fn apply(
        &mut self,
        index: u64,
        request: u128,
        since: u64,
        command: Command,
    ) -> ProposalResult {
        let leader_id = LeaderId { term: 1, node_id: RaftId(NodeId::from_u128(1)) };
        let proposal = Proposal { request: RequestId(request), since, command };
        let payload = EntryPayload::Normal(proposal);
        match self.0.apply(Entry { log_id: LogId { leader_id, index }, payload }) {
            ApplyResult::Done(result) => ProposalResult::Done(Box::new(result)),
            ApplyResult::Expired => ProposalResult::Expired,
            ApplyResult::Nothing => unreachable!("applying a proposal always yields a result"),
        }
    }
}

/// Decodes a peer's request as a node does, including its log entries. Returns its name and its
/// re-encoded bytes, or the reason for refusing it.
pub fn request(bytes: &[u8]) -> Result<(&'static str, Vec<u8>), BadMessage> {
    let envelope: message::Envelope = message::decode(bytes).map_err(BadMessage)?;
    let again = message::encode(&envelope);
    let name = match envelope.request {
        message::GroupRequest::Append { entries, .. } => {
            let entries: Vec<Entry> = entries.into_iter().map(Entry::from).collect();
            let mut state = ReplicatedState::default();
            for entry in entries {
                let form = EntryRepr::from(entry.clone());
                assert_eq!(
                    EntryRepr::from(Entry::from(form.clone())),
                    form,
                    "a log entry must survive a round trip"
                );
                state.apply(entry);
            }
            "append"
        }
        message::GroupRequest::Vote { .. } => "vote",
        message::GroupRequest::Snapshot { membership, .. } => {
            let _: crate::raft::StoredMembership = membership.into();
            "snapshot"
        }
        message::GroupRequest::Propose(_) => "propose",
        message::GroupRequest::ReadPoint => "read point",
        message::GroupRequest::Join { .. } => "join",
        message::GroupRequest::Discover => "discover",
        message::GroupRequest::Prepare { .. } => "prepare",
        message::GroupRequest::Accept { .. } => "accept",
        message::GroupRequest::Process => "process",
        message::GroupRequest::Fetch { .. } => "fetch",
        message::GroupRequest::Succeed => "succeed",
        message::GroupRequest::Recall => "recall",
        message::GroupRequest::Support => "support",
        message::GroupRequest::Holders => "holders",
        message::GroupRequest::RaiseLevel { .. } => "raise level",
        message::GroupRequest::Observe { .. } => "observe",
        message::GroupRequest::Presence => "presence",
        message::GroupRequest::LogIdAt { .. } => "log id",
    };
    Ok((name, again))
}

/// Decodes a peer's response. Returns its re-encoded bytes, or the reason for refusing it.
pub fn answer(bytes: &[u8]) -> Result<Vec<u8>, BadMessage> {
    let answer: message::GroupResponse = message::decode(bytes).map_err(BadMessage)?;
    Ok(message::encode(&answer))
}
