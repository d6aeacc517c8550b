//! The integration with openraft: its type configuration, the stored and wire formats of its
//! values, and the replicated state.

pub(crate) mod repr;
pub(crate) mod snapshot;
pub(crate) mod state;

use crate::Command;
use holdfast_types::NodeId;
use openraft::{BasicNode, type_config::alias};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

pub(crate) use state::{ApplyResult, ReplicatedState};

/// A node id for openraft.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub(crate) struct RaftId(pub(crate) NodeId);

impl fmt::Display for RaftId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// openraft's test suite uses integers as node ids.
#[cfg(test)]
impl From<u64> for RaftId {
    fn from(number: u64) -> Self {
        Self(NodeId::from_u128(u128::from(number)))
    }
}

/// Identifies a proposal across all its retries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct RequestId(pub(crate) u128);

impl RequestId {
    pub(crate) fn random() -> Self {
        Self(uuid::Uuid::new_v4().as_u128())
    }
}

/// The payload of a log entry that changes the catalogue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Proposal {
    /// The idempotency key, by which a retry gets the original result.
    pub(crate) request: RequestId,
    /// The proposer's applied index when it first sent the proposal. No copy of the proposal has a
    /// lower log index. See [`state::ANSWERS_SPAN`].
    pub(crate) since: u64,
    pub(crate) command: Command,
}

impl Proposal {
    /// A proposal with a new idempotency key.
    pub(crate) fn new(since: u64, command: Command) -> Self {
        Self { request: RequestId::random(), since, command }
    }
}

/// openraft logs proposals. A command can hold wrapped keys, so only the request's id is shown.
impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "proposal {:032x}", self.request.0)
    }
}

/// A membership of these voter sets and members. openraft requires an address for each voter, so one
/// that is missing becomes empty.
pub(crate) fn membership(
    configs: Vec<BTreeSet<RaftId>>,
    members: impl IntoIterator<Item = (RaftId, BasicNode)>,
) -> Membership {
    let voters = configs.iter().flatten().map(|id| (*id, BasicNode::default()));
    let nodes: BTreeMap<_, _> = voters.chain(members).collect();
    Membership::new(configs, nodes).unwrap_or_else(|missing| unreachable!("{missing}"))
}

/// For how long no quorum had answered this leader when Raft published `metrics`.
#[expect(
    deprecated,
    reason = "the age of `last_quorum_acked` would blame a hung store on the peers"
)]
pub(crate) fn quorum_silent_ms(metrics: &Metrics) -> Option<u64> {
    metrics.millis_since_quorum_ack
}

/// An encoded snapshot of the replicated state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SnapshotData {
    /// The id is unique, so that a receiver never mixes the chunks of two snapshots.
    pub(crate) id: String,
    pub(crate) bytes: Vec<u8>,
}

openraft::declare_raft_types!(
    /// The type configuration for openraft.
    pub(crate) Types:
        D = Proposal,
        R = ApplyResult,
        NodeId = RaftId,
        Node = BasicNode,
);

pub(crate) type Raft = openraft::Raft<Types, crate::store::StateMachine>;
pub(crate) type Metrics = openraft::RaftMetrics<Types>;
pub(crate) type Entry = alias::EntryOf<Types>;
pub(crate) type LeaderId = alias::LeaderIdOf<Types>;
pub(crate) type LogId = alias::LogIdOf<Types>;
pub(crate) type Vote = alias::VoteOf<Types>;
pub(crate) type Membership = openraft::Membership<RaftId, BasicNode>;
pub(crate) type StoredMembership = alias::StoredMembershipOf<Types>;
pub(crate) type Snapshot = alias::SnapshotOf<Types, SnapshotData>;
pub(crate) type SnapshotMeta = alias::SnapshotMetaOf<Types>;
